// The traffic view: a domain's live or recorded connections as a graph of groups.

import { latestOnly } from "../api.js";
import { fill, html } from "../dom.js";
import { number } from "../format.js";
import { currentRoute, remember } from "../route.js";
import { loadObjects } from "../topology/objects.js";
import { Viewport } from "../topology/viewport.js";
import { load, small } from "../widgets.js";
import { buildEdges } from "./edges.js";
import { grouping, labelKeys } from "./groups.js";
import { edgeDetails, edgeList, groupName } from "./panel.js";
import { liveTraffic, pastTraffic } from "./period.js";
import { trafficPicture } from "./picture.js";
import { proposalPanel } from "./proposal.js";

/** @import { Edge } from "./edges.js" */

/** Bounds the time of the layout, and keeps the picture legible. */
const EDGES_MAX = 30;
const PERIODS = { "": "Live", "1h": "Last hour", "24h": "Last 24 hours", "7d": "Last 7 days", all: "All that is kept" };
const LIVE_LEGEND = "✕ marks denied or dropped traffic; on a dashed edge, nothing passes.";
const PAST_LEGEND = "✕ marks traffic that would be denied now; ? and dotted edges mark unconfirmed traffic.";
/** Selects the proposal instead of a group or an edge. */
const PROPOSAL = "proposal";

/** @type {import("../main.js").View} */
export async function trafficView(domain, viewSignal) {
    const period = html("select", { onchange: show }, ...Object.entries(PERIODS).map(([value, title]) =>
        html("option", { value, selected: value === currentRoute().params.period }, title)));
    const [controls, results] = [html("div", { class: "contents" }), html("div", { class: "contents" })];
    const nextSignal = latestOnly(viewSignal);

    function show() {
        const [signal, isPast, since] = [nextSignal(), period.value !== "", period.value === "all" ? "" : period.value];
        remember({ period: period.value });
        fill(controls);
        fill(results);
        load(results, signal, async () => {
            const [objects, { flows, notices }] = await Promise.all([
                loadObjects(domain, signal, ["Endpoint", "Network", "LoadBalancer", "FloatingIP"]),
                isPast ? pastTraffic(domain, signal, since) : liveTraffic(domain, signal),
            ]);
            return [...notices, flows.length > 0 && map(objects, flows, controls, isPast && ((by) => proposalPanel(domain, signal, { by, since })))];
        });
    }

    show();
    return [html("div", { class: "toolbar traffic" }, html("label", {}, "Period", period), controls), results];
}

/**
 * @param {Api.Resource[]} objects @param {Api.Flow[]} flows @param {Element} controls Receives the map's part of the toolbar.
 * @param {false | ((label: string) => Element)} propose False for live traffic.
 */
function map(objects, flows, controls, propose) {
    const keys = labelKeys(objects, flows);
    const chooser = html("select", { disabled: !keys.length },
        ...keys.toSorted().map((key) => html("option", {}, key)), !keys.length && html("option", { value: "" }, "no labels"));
    chooser.value = keys.find((key) => key === currentRoute().params.label) ?? keys[0] ?? "";
    /** Kept while the user looks at edges, because its query is expensive. @type {Element | undefined} */
    let proposal;
    chooser.addEventListener("change", () => {
        proposal = undefined;
        update({ label: chooser.value, selected: currentRoute().params.selected === PROPOSAL ? PROPOSAL : "" });
    });
    const viewport = new Viewport("Traffic map");
    const [panel, legend] = [html("aside", { class: "card", tabindex: -1 }), small()];
    const close = html("button", { class: "close", onclick: () => selectInPanel("") }, "Close");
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
            "Arrows start at the initiator. ", propose ? PAST_LEGEND : LIVE_LEGEND);
        if (propose && selected === PROPOSAL) fill(panel, close, proposal ??= propose(chooser.value));
        else fill(panel, ...(related.length ? selection(selected, related) : edgeList("All traffic", edges, selectInPanel)));
        panel.scrollTo(0, 0);
    }

    /** @param {string} id Of an edge or a group. @param {Edge[]} edges */
    function selection(id, edges) {
        const group = [edges[0].from, edges[0].to].find((it) => it.id === id);
        return [close, ...(group ? edgeList(groupName(group), edges, selectInPanel) : edgeDetails(edges[0]))];
    }

    /** @param {string} selected */
    function selectInPanel(selected) {
        update({ selected });
        panel.focus();
    }

    update({});
    fill(controls,
        html("label", {}, "Group by label", chooser),
        propose && html("button", { disabled: !keys.length, onclick: () => selectInPanel(PROPOSAL) }, "Propose policies"),
        legend);
    return html("div", { class: "split" }, viewport.element, panel);
}

/**
 * The first edges. A selection keeps the picture if all its edges are in it, and otherwise replaces it.
 * @param {Edge[]} edges @param {Edge[]} related Those of the selection. @param {Edge[]} previous
 */
function drawnEdges(edges, related, previous) {
    const current = related.length && previous.length ? previous : edges.slice(0, EDGES_MAX);
    return related.every(({ id }) => current.some((edge) => edge.id === id)) ? current : related.slice(0, EDGES_MAX);
}
