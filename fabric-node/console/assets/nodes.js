// The cluster's nodes, and the alarms of the node that answers.

import { Forbidden, get, latestOnly, poll } from "./api.js";
import { html } from "./dom.js";
import { count, number } from "./format.js";
import { pathMatrix } from "./matrix.js";
import { badge, field, form, load, notice, partialNotice, placeholder, small, table } from "./widgets.js";

/** @type {import("./main.js").View} */
export async function nodesView(_domain, viewSignal) {
    const refusal = await get(["peers"], viewSignal).catch((error) => error);
    if (refusal instanceof Forbidden) return [placeholder("Nodes and paths need the admin role.")];
    const [summary, paths, list] = [html("div"), html("section", { class: "scroll" }), html("section")];
    const nextSignal = latestOnly(viewSignal);
    viewSignal.throwIfAborted();
    const filter = form("Filter", [field("Node", "node", { placeholder: "part of a name" })], ({ node }) => {
        const signal = nextSignal();
        poll(signal, () => {
            const status = get(["status"], signal);
            return Promise.all([
                load(summary, signal, async () => overview(await status)),
                load(list, signal, async () => nodeList(await status, await get(["peers"], signal), node)),
            ]);
        });
        poll(signal, () => load(paths, signal, async () => {
            const matrix = await get(["paths"], signal);
            return [html("h2", {}, "Paths"), partialNotice(matrix), ...pathMatrix(matrix, node)];
        }));
    });
    return [summary, filter, html("div", { class: "columns" }, paths, list)];
}

/** @param {Api.Status} status */
function overview({ node, cluster, peers, domains, alarms, encryption }) {
    /** @param {"attached" | "endpoints"} key */
    const total = (key) => number(domains.reduce((sum, domain) => sum + domain[key], 0));
    const peerCount = peers.live + peers.suspect + peers.dead;
    const tiles = [
        ["Cluster", cluster.name],
        ["Live nodes", `${peers.live + 1} of ${peerCount + 1}`],
        ["Domains", number(domains.length)],
        ...(encryption ? [[`Encrypted peers of ${node.name}`, `${encryption.encrypted_peers} of ${peerCount}`]] : []),
        ["Attached endpoints", `${total("attached")} of ${total("endpoints")}`],
        [`Alarms on ${node.name}`, number(alarms.length)],
    ];
    return [
        html("div", { class: "columns" }, ...tiles.map(([label, value]) => html("div", { class: "card tile" }, small(label), value))),
        ...alarms.map(({ name, message }) => notice("warn", html("strong", {}, name), ` ${message}`)),
    ];
}

/** @param {Api.Status} status @param {Api.Peer[]} peers @param {string} filter */
function nodeList({ node, cluster }, peers, filter) {
    const rows = [{ ...node, state: "live" }, ...peers]
        .filter(({ name }) => name.includes(filter))
        .sort((a, b) => Number(a.state === "live") - Number(b.state === "live") || a.name.localeCompare(b.name))
        .map(({ name, state, addresses, certificate_left_s: left }) => [
            [html("strong", {}, name), " ", cluster.anchor_names.includes(name) && badge("plain", "anchor")],
            badge(state === "live" ? "good" : "bad", state),
            addresses.join(", "),
            left === 0 ? badge("bad", "expired") : left !== null && `${count(Math.floor(left / 86400), "day")} left`,
        ]);
    return [html("h2", {}, "Nodes"), table(["Name", "Daemon", "Addresses", "Certificate"], rows)];
}
