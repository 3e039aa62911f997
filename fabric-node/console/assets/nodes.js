// The cluster's nodes, their alarms and the paths between them.

import { get, latestOnly, nullIfForbidden, poll } from "./api.js";
import { html } from "./dom.js";
import { duration, number } from "./format.js";
import { isEncrypted, pathMatrix } from "./matrix.js";
import { badge, field, form, load, notice, partialNotice, placeholder, small, table } from "./widgets.js";

const HEADINGS = ["Name", "Daemon", "Version", "Last contact", "Endpoints", "Certificate", "Alarms"];
const UNKNOWN = "unknown";

/** @type {import("./main.js").View} */
export async function nodesView(_domain, viewSignal) {
    if (!await get(["peers"], viewSignal).catch(nullIfForbidden)) return [placeholder("Nodes need the monitor or admin role.")];
    const [summary, list, paths] = [html("div"), html("section", { class: "scroll" }), html("section", { class: "scroll" })];
    const nextSignal = latestOnly(viewSignal);
    viewSignal.throwIfAborted();
    const filter = form("Filter", [field("Node", "node", { placeholder: "part of a name" })], ({ node }) => {
        const signal = nextSignal();
        // Each part loads by itself, because the list and the paths wait for hosts that are down.
        poll(signal, () => load(summary, signal, async () => overview(await get(["status"], signal), await get(["peers"], signal))));
        poll(signal, () => load(list, signal, async () => nodeList(await get(["nodes"], signal), node)));
        poll(signal, () => load(paths, signal, async () => {
            const matrix = await get(["paths"], signal).catch(nullIfForbidden);
            if (!matrix) return [placeholder("Paths need the admin role.")];
            return [html("h2", {}, "Paths"), partialNotice(matrix), ...pathMatrix(matrix, node)];
        }));
    });
    return [summary, filter, list, paths];
}

/** @param {Api.Status} status @param {Api.Peer[]} peers */
function overview({ node, cluster, domains, alarms, encryption }, peers) {
    /** @param {"attached" | "endpoints"} key */
    const total = (key) => number(domains.reduce((sum, domain) => sum + domain[key], 0));
    const tiles = [
        ["Cluster", cluster.name],
        ["Live nodes", `${peers.filter(({ state }) => state === "live").length + 1} of ${peers.length + 1}`],
        ["Domains", number(domains.length)],
        ...(encryption ? [[`Encrypted peers of ${node.name}`, `${peers.filter(isEncrypted).length} of ${peers.length}`]] : []),
        ["Attached endpoints", `${total("attached")} of ${total("endpoints")}`],
        [`Alarms on ${node.name}`, number(alarms.length)],
    ];
    return [
        html("div", { class: "columns" }, ...tiles.map(([label, value]) => html("div", { class: "card tile" }, small(label), value))),
        ...alarms.map(({ name, message }) => notice("warn", html("strong", {}, name), ` ${message}`)),
    ];
}

/** Nodes that do not answer come first, then those with alarms. @param {Api.NodeSummary[]} nodes @param {string} filter */
function nodeList(nodes, filter) {
    /** @param {Api.NodeSummary} node */
    const rank = ({ alarms }) => (!alarms ? 0 : alarms.length ? 1 : 2);
    const listed = nodes.filter(({ name }) => name.includes(filter)).sort((a, b) => rank(a) - rank(b));
    return [html("h2", {}, "Nodes"), table(HEADINGS, listed.map(row))];
}

/** @param {Api.NodeSummary} node */
function row({ name, anchor, addresses, state, version, last_contact_s: age, endpoints, certificate_left_s: left, alarms }) {
    return [
        [html("strong", {}, name), " ", anchor && badge("plain", "anchor"), small(addresses.join(", "))],
        badge(state === "live" ? "good" : "bad", state),
        version,
        age === null ? UNKNOWN : age ? `${duration(age)} ago` : "now",
        endpoints === null ? UNKNOWN : number(endpoints),
        left === null ? UNKNOWN : left ? `${duration(left)} left` : badge("bad", "expired"),
        alarms === null ? UNKNOWN : alarms.length ? alarms.flatMap((it) => [badge("warn", it.name), small(it.message)]) : "none",
    ];
}
