// The topology view: the picture, with a search and the details of the selected box.

import { get } from "../api.js";
import { fill, html } from "../dom.js";
import { objectId } from "../format.js";
import { currentRoute, remember } from "../route.js";
import { field, notice } from "../widgets.js";
import { buildGraph } from "./graph.js";
import { loadObjects, search } from "./objects.js";
import { objectDetails, objectList } from "./panel.js";
import { picture } from "./picture.js";
import { policiesAndChains } from "./policies.js";
import { Viewport } from "./viewport.js";

/** The number of search results that are taken out of their groups. */
const PINNED_MAX = 8;

/** @type {import("../main.js").View} */
export async function topologyView(domain, signal) {
    // Earlier releases lack this kind.
    const sets = get(["domains", domain, "AddressSet"], signal).catch(() => []);
    const objects = (await loadObjects(domain, signal)).concat(await sets);
    const viewport = new Viewport("Topology");
    const panel = html("aside", { class: "card", tabindex: -1 });

    /** @param {Record<string, string>} changes */
    function update(changes) {
        remember(changes);
        const { query = "", selected = "" } = currentRoute().params;
        const matches = query ? search(objects, query) : [];
        const graph = buildGraph(objects, new Set([selected, ...matches.slice(0, PINNED_MAX).map(objectId)]));
        const matching = new Set(matches);
        for (const box of graph.boxes.values()) box.marked = selected ? box.id === selected : box.members.some((it) => matching.has(it));
        viewport.show(picture(graph, (box) => update({ selected: box.id })));
        fill(panel, ...(selected ? selection(selected, graph) : objectList(query ? matches : objects, selectInPanel)));
        panel.scrollTo(0, 0);
    }

    /** @param {string} id Of an object or a group. @param {import("./graph.js").Graph} graph */
    function selection(id, graph) {
        const members = graph.boxes.get(id)?.members ?? objects.filter((object) => objectId(object) === id);
        const close = html("button", { class: "close", onclick: () => selectInPanel("") }, "Close");
        if (!members.length) return [close, html("h2", {}, id), notice("warn", "This object does not exist.")];
        if (members.length > 1) return [close, ...objectList(members, selectInPanel)];
        const [object] = members;
        return [close, ...objectDetails(object, object.kind === "Endpoint" ? policiesAndChains(objects, object, visit) : [])];
    }

    /** Adds a history entry, so that Back returns to the previous selection. @param {string} selected */
    function visit(selected) {
        history.pushState(null, "");
        selectInPanel(selected);
    }

    /** @param {string} selected */
    function selectInPanel(selected) {
        update({ selected });
        panel.focus();
    }

    update({});
    const searchField = field("Search", "query", {
        type: "search",
        size: 48,
        placeholder: "name, address, host, label or condition",
        oninput: (event) => update({ query: event.target.value.trim(), selected: "" }),
    });
    return [html("div", { class: "toolbar" }, searchField), html("div", { class: "split" }, viewport.element, panel)];
}
