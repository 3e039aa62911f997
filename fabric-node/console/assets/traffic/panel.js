// The contents of the traffic map's side panel: a list of edges, or the flows of one.

import { html } from "../dom.js";
import { endCell, ruleLines, stateCell, traceLink } from "../flows.js";
import { count, number, time } from "../format.js";
import { badge, notice, small } from "../widgets.js";
import { isBlocked, isUnconfirmed, serviceNames } from "./edges.js";

/** @import { Edge } from "./edges.js" */

const ROWS_MAX = 100;
const SERVICES_MAX = 8;

/** @param {string} title @param {Edge[]} edges @param {(id: string) => void} onSelect */
export function edgeList(title, edges, onSelect) {
    return [
        html("h2", {}, title, small(count(edges.length, "edge"))),
        capNotice(edges),
        ...edges.slice(0, ROWS_MAX).map((edge) => html("button", { class: "item", onclick: () => onSelect(edge.id) },
            html("strong", {}, edgeTitle(edge)), small(flowCount(edge)), services(edge))),
    ];
}

/** @param {Edge} edge */
export function edgeDetails(edge) {
    return [
        html("h2", {}, edgeTitle(edge), small(flowCount(edge))),
        services(edge),
        capNotice(edge.flows),
        ...edge.flows.slice(0, ROWS_MAX).map((flow) => html("div", { class: "flow" },
            traceLink(flow),
            html("div", {}, ...endCell(flow.source, "as", flow.translated_source)),
            html("div", {}, "→ ", ...endCell(flow.destination, "via", flow.original_destination)),
            html("div", {}, `${flow.protocol} `, ...(evidenceCell(flow) || stateCell(flow)), ...ruleLines(flow)))),
    ];
}

/** @param {Api.Flow} flow */
const evidenceCell = (flow) =>
    flow.evidence && [badge(isUnconfirmed(flow) ? "warn" : "good", flow.evidence), small(`last recorded ${time(flow.last_seen)}`)];

/** @param {Edge} edge */
const edgeTitle = ({ from, to }) => `${groupName(from)} → ${groupName(to)}`;

/** @param {import("../topology/graph.js").Box} group */
export const groupName = ({ kind, caption, title }) =>
    ({ Endpoint: `${caption} ${title}`, LoadBalancer: `${title} (load balancer)` })[kind] ?? title;

/** @param {unknown[]} rows */
const capNotice = (rows) => rows.length > ROWS_MAX && notice("plain", `Showing the first ${ROWS_MAX}.`);

/** @param {Edge} edge */
function flowCount({ flows }) {
    const blocked = flows.filter(isBlocked).length;
    const [noun, verdict] = flows[0].evidence ? ["record", "denied now"] : ["flow", "denied or dropped"];
    return `${count(flows.length, noun)}${blocked ? `, ${number(blocked)} ${verdict}` : ""}`;
}

/** @param {Edge} edge */
function services({ blocked, passed, unconfirmed }) {
    /** @param {string[]} names */
    const brief = (names) => (names.length > SERVICES_MAX ? [...names.slice(0, SERVICES_MAX), `${number(names.length - SERVICES_MAX)} more`] : names);
    return html("span", { class: "services" },
        ...brief(serviceNames(blocked)).map((name) => badge("bad", `✕ ${name}`)),
        ...brief(serviceNames(passed)).map((name) => badge("plain", name)),
        ...brief(serviceNames(unconfirmed)).map((name) => badge("warn", `? ${name}`)));
}
