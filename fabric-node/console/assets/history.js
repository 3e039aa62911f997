// A domain's changes, each with its difference from the previous version.

import { get, latestOnly } from "./api.js";
import { html } from "./dom.js";
import { objectId, time, yaml } from "./format.js";
import { currentRoute } from "./route.js";
import { badge, field, form, load, notice, placeholder, small } from "./widgets.js";

/** The largest `limit` that the API accepts. */
const LIMIT = "1000";
const TONES = /** @type {const} */ ({ created: "good", configured: "plain", deleted: "bad" });

/** @type {import("./main.js").View} */
export async function historyView(domain, viewSignal) {
    const results = html("div");
    const nextSignal = latestOnly(viewSignal);
    const filters = form("Filter", [field("Kind", "kind"), field("Name", "name")], (values) => {
        const signal = nextSignal();
        /** @type {(filter: Record<string, string>) => Promise<Api.History>} */
        const fetchHistory = (filter) => get(["domains", domain, "history"], signal, { ...filter, limit: LIMIT });
        load(results, signal, async () => {
            const { entries, more } = await fetchHistory(values);
            const rows = entries.map((entry) => row(entry, (body) =>
                load(body, signal, async () => changes(entry, await fetchHistory({ kind: entry.kind, name: entry.name })))));
            return [
                more && notice("plain", "Older changes are not shown. Filter to see them."),
                rows.length ? html("div", { class: "card" }, ...rows) : placeholder("No changes."),
            ];
        });
    });
    return [filters, results];
}

/** @param {Api.HistoryEntry} entry @param {(body: Element) => unknown} onOpen */
function row(entry, onOpen) {
    const body = html("div");
    const open = entry.version === currentRoute().params.version;
    return html("details", { class: "change", open, ontoggle: (event) => event.target.open && onOpen(body) },
        html("summary", {},
            html("time", { datetime: entry.stamp }, time(entry.stamp)),
            html("span", {}, badge(TONES[entry.action], entry.action)),
            html("strong", {}, objectId(entry), " ", entry.state === "sibling" && badge("warn", "conflict")),
            html("span", {}, entry.author),
            small(html("code", {}, entry.version))),
        body);
}

/** @param {Api.HistoryEntry} entry @param {Api.History} history Of the entry's object. */
function changes(entry, { entries }) {
    if (!entry.spec && entry.action !== "deleted") return [notice("warn", "A later release wrote this version.")];
    if (entry.action === "created") return [diff(null, entry.spec)];
    const position = entries.findIndex(({ version }) => version === entry.version);
    // A version that is not replaced is concurrent with the entry, and not its predecessor.
    const previous = position >= 0 && entries.slice(position + 1).find(({ state }) => state === "replaced");
    if (!previous) return [notice("warn", "This node does not have the previous version."), diff(entry.spec, entry.spec)];
    return [
        entry.gap && notice("warn", "This node lacks versions in between, so the difference may include other changes."),
        diff(previous.spec, entry.spec),
    ];
}

/** @param {object | null} before @param {object | null} after */
function diff(before, after) {
    const [from, to] = [before, after].map((spec) => (spec ? yaml(spec).split("\n") : []));
    return html("pre", {}, ...Diff.diffArrays(from, to).map(({ added, removed, value }) => {
        /** @param {string} sign */
        const lines = (sign) => value.map((line) => `${sign} ${line}\n`).join("");
        if (added) return html("ins", { class: "good" }, lines("+"));
        return removed ? html("del", { class: "bad" }, lines("-")) : lines(" ");
    }));
}
