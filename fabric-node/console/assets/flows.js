// A domain's live connections and recent drops.

import { get, latestOnly, poll } from "./api.js";
import { html } from "./dom.js";
import { bytes, count, endName, number, objectId, service, socketAddress } from "./format.js";
import { href } from "./route.js";
import { badge, field, form, load, notice, partialNotice, placeholder, small, table } from "./widgets.js";

/** The largest `limit` that the API accepts. */
export const LIMIT_MAX = 4000;
const ROWS_MAX = 200;
const HEADINGS = ["Last seen", "Source", "Destination", "Protocol", "State", "Rules", "Sent", "Received", "Hosts", "Path"];

/** @type {import("./main.js").View} */
export const flowsView = async (domain, signal) => liveTable(domain, signal, false);

/** @type {import("./main.js").View} */
export const dropsView = async (domain, signal) => liveTable(domain, signal, true);

/** @param {string} domain @param {AbortSignal} viewSignal @param {boolean} dropped */
function liveTable(domain, viewSignal, dropped) {
    const headings = HEADINGS.map((heading) => (dropped && heading === "State" ? "Reason" : heading));
    const results = html("div", { class: "scroll" });
    const pause = html("input", { type: "checkbox" });
    const nextSignal = latestOnly(viewSignal);
    const filters = form("Filter", filterFields(dropped), ({ reason, ...values }) => {
        const signal = nextSignal();
        // The API has no filter by reason.
        const query = { ...values, dropped: String(dropped), limit: String(reason ? LIMIT_MAX : ROWS_MAX) };
        pause.checked = false;
        poll(signal, () => pause.checked || load(results, signal, async () => {
            /** @type {Api.Flows} */
            const answer = await get(["domains", domain, "flows"], signal, query);
            const matches = answer.flows.filter((flow) => !reason || flow.reason?.includes(reason.toLowerCase()));
            const rows = matches.slice(0, ROWS_MAX).map(row);
            const isCapped = reason ? matches.length > ROWS_MAX : answer.more;
            return [
                partialNotice(answer),
                isCapped && notice("plain", `Showing only ${rows.length} entries. Filter to see the others.`),
                reason && answer.more && notice("plain", `Searched only the latest ${number(answer.flows.length)} drops. Add a filter to search older ones.`),
                rows.length ? table(headings, rows) : placeholder(dropped ? "No recent drops." : "No connections."),
            ];
        }));
    });
    return [html("div", { class: "toolbar" }, filters, html("label", {}, "Pause", pause)), results];
}

/** @param {boolean} dropped */
function filterFields(dropped) {
    const end = { placeholder: "name, address or prefix" };
    return [
        field("Either end", "endpoint", end),
        field("From", "from", end),
        field("To", "to", end),
        field("Protocol", "protocol", { size: 6 }),
        field("Port", "port", { size: 6, inputmode: "numeric" }),
        field("Host", "host", { size: 10 }),
        dropped && field("Reason", "reason", { size: 14, placeholder: "part of a name" }),
    ];
}

/** @param {Api.Flow} flow */
function row(flow) {
    return [
        new Date(flow.last_seen).toLocaleTimeString([], { hourCycle: "h23" }),
        endCell(flow.source, "as", flow.translated_source),
        endCell(flow.destination, "via", flow.original_destination),
        flow.protocol,
        stateCell(flow),
        ruleLines(flow),
        ...[flow.sent, flow.received].map((it) => (it ? [bytes(it.bytes), small(count(it.packets, "packet"))] : "–")),
        flow.hosts.join(", "),
        traceLink(flow),
    ];
}

/** The state, or the reason of a drop and the chain step that decided it. @param {Api.Flow} flow */
export function stateCell({ state, reason, step }) {
    const tone = reason || state === "denied" ? "bad" : state === "established" ? "good" : "plain";
    return [
        badge(tone, reason ?? state),
        step && small(`${step.name} in `, objectLink("Chain", step.chain), ` steps[${step.index}]`),
        step?.blocked_name && small("blocked ", html("bdi", {}, step.blocked_name)),
    ];
}

/** @param {Api.Flow} flow */
export function ruleLines({ rules }) {
    return rules.map(({ direction, allows, rejects, policy, index }) => small(
        policy ? objectLink("SecurityPolicy", policy) : "default",
        policy ? ` ${direction}[${index}]` : ` ${direction}`,
        allows ? ": allowed" : rejects ? ": rejected" : ": denied"));
}

/** @param {string} kind @param {string} name */
export function objectLink(kind, name) {
    const selected = objectId({ kind, name });
    return html("a", { href: href("topology", { selected }), "data-key": selected }, name);
}

/** @param {Api.FlowEnd} end @param {string} preposition @param {Api.FlowEnd} [translation] */
export function endCell(end, preposition, translation) {
    return [
        endName(end) && html("strong", {}, endName(end), " "),
        socketAddress(end),
        translation && small(`${preposition} ${endName(translation) ?? ""} ${socketAddress(translation)}`),
    ];
}

/** @param {Api.Flow} flow */
export function traceLink({ protocol, source, destination, original_destination: target = destination }) {
    const url = href("trace", { source: source.address, destination: target.address, protocol: service(protocol, target.port) });
    return html("a", { href: url, "data-key": `${source.port}${url}` }, "Trace");
}
