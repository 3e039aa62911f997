// The health of the paths between nodes, as a table.

import { html } from "./dom.js";
import { notice, small } from "./widgets.js";

const NODES_MAX = 24;
const ENCRYPTION_LABELS = { encrypted: "encrypted", down: "encryption down", "no-key": "no encryption key" };

/** @param {Api.PathMatrix} matrix @param {string} filter Part of the names of the rows. */
export function pathMatrix({ nodes, unreachable }, filter) {
    const reports = new Map(nodes.map(({ name, peers }) => [name, new Map(peers.map((peer) => [peer.name, peer]))]));
    const names = [...reports.keys(), ...unreachable].sort(new Intl.Collator("en", { numeric: true }).compare);
    const faults = countFaults(nodes.filter(({ name }) => name.includes(filter)));
    names.sort((a, b) => (faults.get(b) ?? 0) - (faults.get(a) ?? 0));
    const rows = names.filter((name) => name.includes(filter)).slice(0, NODES_MAX);
    const columns = names.slice(0, NODES_MAX);
    return [
        names.length > NODES_MAX && notice("plain", `Showing ${NODES_MAX} of ${names.length} nodes. Filter to see the others.`),
        html("table", { class: "card matrix" },
            html("tr", {}, html("td", {}, small("from ↓ to →")), ...columns.map((to) => html("th", { scope: "col" }, to))),
            ...rows.map((from) => html("tr", {},
                html("th", { scope: "row" }, from),
                ...columns.map((to) => (from === to ? html("td") : cell(reports.get(from)?.get(to))))))),
        small("Nodes with faults come first. Only nodes that share a domain probe each other."),
    ];
}

/** The number of faulty paths from and to each node. @param {Api.PathMatrix["nodes"]} nodes */
function countFaults(nodes) {
    /** @type {Map<string, number>} */
    const faults = new Map();
    for (const node of nodes) {
        for (const peer of node.peers.filter((it) => it.path === "down" || it.loss_percent || it.state !== "live" || lacksEncryption(it))) {
            for (const { name } of [node, peer]) faults.set(name, (faults.get(name) ?? 0) + 1);
        }
    }
    return faults;
}

/** A WireGuard session outlasts its host by minutes, so the host must also answer probes or heartbeats. @param {Api.Peer} peer */
export const isEncrypted = ({ encryption, path, state }) => encryption === "encrypted" && (path === "unknown" ? state === "live" : path === "up");

/** @param {Api.Peer} peer */
function lacksEncryption({ encryption }) {
    return encryption === "down" || encryption === "no-key";
}

/** @param {Api.Peer | undefined} peer */
function cell(peer) {
    if (!peer) return html("td", { class: "plain" }, "no answer");
    const [tone, ...content] = pathState(peer);
    return html("td", { class: lacksEncryption(peer) ? "bad" : tone },
        ...content,
        peer.encryption && (isEncrypted(peer) || lacksEncryption(peer)) && small(ENCRYPTION_LABELS[peer.encryption]));
}

/** A cell's class and content. @param {Api.Peer} peer @returns {[string, ...import("./dom.js").Child[]]} */
function pathState(peer) {
    if (peer.path === "unknown") return ["plain", "not probed"];
    if (peer.path === "down") return ["bad", "down"];
    return [
        peer.loss_percent ? "warn" : "good",
        peer.rtt_us === null ? "up" : `${(peer.rtt_us / 1000).toFixed(2)} ms`,
        small(peer.loss_percent ? `${peer.loss_percent} % loss` : `MTU ${peer.path_mtu ?? "unknown"}`),
    ];
}
