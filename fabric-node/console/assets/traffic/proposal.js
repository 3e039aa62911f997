// The side panel with the policies that would allow the recorded traffic.

import { get, latestOnly } from "../api.js";
import { fill, html } from "../dom.js";
import { count } from "../format.js";
import { load, notice, small } from "../widgets.js";
import { gapNotice, gapText } from "./period.js";

/** @param {string} domain @param {AbortSignal} periodSignal @param {{by: string, since: string}} query */
export function proposalPanel(domain, periodSignal, query) {
    const unconfirmed = html("input", { type: "checkbox", onchange: show });
    const result = html("div");
    const nextSignal = latestOnly(periodSignal);

    function show() {
        const signal = nextSignal();
        const params = { ...query, include_unconfirmed: String(unconfirmed.checked) };
        fill(result);
        load(result, signal, async () => details(domain, await get(["domains", domain, "proposal"], signal, params)));
    }

    show();
    return html("div", { class: "proposal" },
        html("h2", {}, `Proposed policies by ${query.by}`, small("Nothing is applied. Review the file, and pass it to fabricctl apply.")),
        html("label", {}, "Also allow unconfirmed traffic", unconfirmed),
        result);
}

/** @param {string} domain @param {Api.Proposal} proposal */
function details(domain, { yaml, records, warnings, review: { gaps } }) {
    const origin = `Proposed from ${count(records, "record")}`;
    // The file's reviewer needs the warnings too.
    const comments = [origin, ...gaps.map((gap) => gapText(gap, String)), ...warnings].join("\n").replace(/^/gm, "# ");
    const onclick = () => download(`${domain}-policy.yaml`, `${comments}\n${yaml}`);
    return [
        html("h3", {}, origin, html("button", { class: "primary", onclick }, "Download")),
        gapNotice(gaps),
        ...warnings.map((warning) => notice("warn", warning)),
        html("pre", {}, yaml),
    ];
}

/** @param {string} name @param {string} text */
function download(name, text) {
    const href = URL.createObjectURL(new Blob([text], { type: "application/yaml" }));
    html("a", { href, download: name }).click();
    URL.revokeObjectURL(href);
}
