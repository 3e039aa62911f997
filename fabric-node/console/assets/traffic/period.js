// Loads the flows of a period: the live connections and drops, or the records of the traffic history.

import { get } from "../api.js";
import { html } from "../dom.js";
import { LIMIT_MAX } from "../flows.js";
import { count, number, time } from "../format.js";
import { notice, partialNotice, placeholder } from "../widgets.js";
import { mergeFlows } from "./merge.js";

/** @typedef {{flows: Api.Flow[], notices: import("../dom.js").Child[]}} Traffic */

const GAP_REASONS = { unreachable: "No answer from", not_recorded: "Nothing was recorded on", overflow: "Some records exceeded the limits on" };
/** More are folded, so that they leave room for the map. */
const GAPS_MAX = 3;

/** @type {(domain: string, signal: AbortSignal) => Promise<Traffic>} */
export async function liveTraffic(domain, signal) {
    /** @type {Api.Flows[]} */
    const answers = await Promise.all(["false", "true"].map((dropped) =>
        get(["domains", domain, "flows"], signal, { dropped, limit: String(LIMIT_MAX) })));
    const flows = mergeFlows(answers[0].flows, answers[1].flows);
    const unreachable = [...new Set(answers.flatMap((answer) => answer.unreachable))];
    const notices = [
        partialNotice({ partial: answers.some(({ partial }) => partial), unreachable }),
        answers.some(({ more }) => more) && notice("plain", `The map has only the latest ${number(flows.length)} connections and drops.`),
        !flows.length && placeholder("No connections or recent drops."),
    ];
    return { flows, notices };
}

/** Every host sends its whole history, so this must not be polled. @type {(domain: string, signal: AbortSignal, since: string) => Promise<Traffic>} */
export async function pastTraffic(domain, signal, since) {
    /** @type {Api.Resource[]} */
    const [object] = await get(["domains", domain, "Domain"], signal);
    if (object && !object.spec.trafficHistory) {
        const hint = notice("plain", "This domain keeps no traffic history. Add ", html("code", {}, "trafficHistory: 14d"), " to its spec to record one.");
        return { flows: [], notices: [hint] };
    }
    /** @type {Api.PastTraffic} */
    const { connections, total, gaps } = await get(["domains", domain, "traffic"], signal, { since });
    const notices = [
        gapNotice(gaps),
        total > connections.length && notice("plain", `The map has only ${number(connections.length)} of ${number(total)} records.`),
        !total && placeholder("No connections were recorded in this period."),
    ];
    return { flows: connections.map(asFlow), notices };
}

/** @param {Api.HistoryGap[]} gaps */
export const gapNotice = (gaps) => gaps.length > 0 && html("details", { class: "notice warn", open: gaps.length <= GAPS_MAX },
    html("summary", {}, `The history has ${count(gaps.length, "gap")}`),
    ...gaps.map((gap) => html("div", {}, gapText(gap, time))));

/** @param {Api.HistoryGap} gap @param {(stamp: string) => string} format */
export const gapText = ({ reason, hosts, from, to }, format) => `${GAP_REASONS[reason]} ${hosts.join(", ")}: ${format(from)} to ${format(to)}`;

/** A record counts as denied if the current rules would deny it. @type {(record: Api.PastConnection) => Api.Flow} */
function asFlow({ source, destination, port, ...record }) {
    return {
        ...record,
        source: { ...source, port: 0 },
        destination: { ...destination, port: record.protocol.startsWith("icmp") ? 0 : port, dns_names: destination.dns_name ? [destination.dns_name] : [] },
        state: record.rules.every(({ allows }) => allows) ? "allowed" : "denied",
        hosts: [],
        sent: null,
        received: null,
    };
}
