// The traffic view: a domain's connections and drops as a graph of groups.

import { get } from "../api.js";
import { fill, html } from "../dom.js";
import { LIMIT_MAX } from "../flows.js";
import { number } from "../format.js";
import { currentRoute, remember } from "../route.js";
import { loadObjects } from "../topology/objects.js";
import { Viewport } from "../topology/viewport.js";
import { notice, partialNotice, placeholder, small } from "../widgets.js";
import { buildEdges } from "./edges.js";
import { grouping, labelKeys } from "./groups.js";
import { mergeFlows } from "./merge.js";
import { edgeDetails, edgeList, groupName } from "./panel.js";
import { trafficPicture } from "./picture.js";

/** @import { Edge } from "./edges.js" */

/** Bounds the time of the layout, and keeps the picture legible. */
const EDGES_MAX = 30;

/** @type {import("../main.js").View} */
export async function trafficView(domain, signal) {
    /** @type {(dropped: boolean) => Promise<Api.Flows>} */
    const getFlows = (dropped) => get(["domains", domain, "flows"], signal, { dropped: String(dropped), limit: String(LIMIT_MAX) });
    const [objects, ...answers] = await Promise.all([
        loadObjects(domain, signal, ["Endpoint", "Network", "LoadBalancer", "FloatingIP"]), getFlows(false), getFlows(true),
    ]);
    const flows = mergeFlows(answers[0].flows, answers[1].flows);
    const unreachable = [...new Set(answers.flatMap((answer) => answer.unreachable))];
    return [
        partialNotice({ partial: answers.some(({ partial }) => partial), unreachable }),
        answers.some(({ more }) => more) && notice("plain", `The map has only the latest ${number(flows.length)} connections and drops.`),
        ...(flows.length ? map(objects, flows) : [placeholder("No connections or recent drops.")]),
    ];
}

/** @param {Api.Resource[]} objects @param {Api.Flow[]} flows */
function map(objects, flows) {
    const keys = labelKeys(objects);
    const chooser = html("select", { disabled: !keys.length },
        ...keys.toSorted().map((key) => html("option", {}, key)), !keys.length && html("option", { value: "" }, "no labels"));
    chooser.value = keys.find((key) => key === currentRoute().params.label) ?? keys[0] ?? "";
    chooser.addEventListener("change", () => update({ label: chooser.value, selected: "" }));
    const viewport = new Viewport("Traffic map");
    const [panel, legend] = [html("aside", { class: "card", tabindex: -1 }), small()];
    /** @type {Edge[]} */
    let drawn = [];

    /** @param {Record<string, string>} changes */
    function update(changes) {
        remember(changes);
        const { selected = "" } = currentRoute().params;
        const edges = buildEdges(flows, grouping(objects, chooser.value));
        const related = edges.filter(({ id, from, to }) => [id, from.id, to.id].includes(selected));
        drawn = drawnEdges(edges, related, drawn);
        viewport.show(trafficPicture(drawn, selected, (id) => update({ selected: id })));
        fill(legend,
            drawn.length < edges.length && html("strong", {}, `Showing ${drawn.length} of ${number(edges.length)} edges. Select a group to see its own. `),
            "Arrows start at the initiator. ✕ marks denied or dropped traffic; on a dashed edge, nothing passes.");
        fill(panel, ...(related.length ? selection(selected, related) : edgeList("All traffic", edges, selectInPanel)));
        panel.scrollTo(0, 0);
    }

    /** @param {string} id Of an edge or a group. @param {Edge[]} edges */
    function selection(id, edges) {
        const close = html("button", { class: "close", onclick: () => selectInPanel("") }, "Close");
        const group = [edges[0].from, edges[0].to].find((it) => it.id === id);
        return [close, ...(group ? edgeList(groupName(group), edges, selectInPanel) : edgeDetails(edges[0]))];
    }

    /** @param {string} selected */
    function selectInPanel(selected) {
        update({ selected });
        panel.focus();
    }

    update({});
    return [
        html("div", { class: "toolbar" }, html("label", {}, "Group by label", chooser), legend),
        html("div", { class: "split" }, viewport.element, panel),
    ];
}

/**
 * The first edges. A selection keeps the picture if all its edges are in it, and otherwise replaces it.
 * @param {Edge[]} edges @param {Edge[]} related Those of the selection. @param {Edge[]} previous
 */
function drawnEdges(edges, related, previous) {
    const current = related.length && previous.length ? previous : edges.slice(0, EDGES_MAX);
    return related.every(({ id }) => current.some((edge) => edge.id === id)) ? current : related.slice(0, EDGES_MAX);
}
