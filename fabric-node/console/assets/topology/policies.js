// The part of an endpoint's panel that lists its policies and chains.

import { fill, html } from "../dom.js";
import { count, number, objectId } from "../format.js";
import { badge, notice, small } from "../widgets.js";
import { applying, priority } from "./selector.js";

const ROWS_AT_FIRST = 10;
const ROWS_PER_CLICK = 100;

/**
 * Policies come first, because all of them are evaluated before any chain runs.
 * @param {Api.Resource[]} objects @param {Api.Resource} endpoint @param {(id: string) => void} onSelect
 */
export function policiesAndChains(objects, endpoint, onSelect) {
    const chains = applying(objects, "Chain", endpoint);
    const exempt = chains.length > 0 && isAppliancePort(objects, endpoint);
    return [
        section("Security policies", applying(objects, "SecurityPolicy", endpoint), onSelect),
        section("Chains", chains, onSelect, exempt && notice("plain", "They do not run here: this endpoint is an appliance's port.")),
    ];
}

/** @param {string} title @param {Api.Resource[]} objects @param {(id: string) => void} onSelect @param {import("../dom.js").Child} [remark] */
function section(title, objects, onSelect, remark) {
    const rows = html("div");
    const ranked = [...objects.entries()];
    /** @param {string} query @param {number} limit */
    function show(query, limit) {
        const matches = ranked.filter(([, { name }]) => name.includes(query));
        const more = { "data-key": "more", onclick: () => show(query, limit + ROWS_PER_CLICK) };
        fill(rows,
            ...matches.slice(0, limit).map(([index, object]) => item(index + 1, object, onSelect)),
            matches.length > limit && html("button", more, `Show more (${number(matches.length - limit)} left)`),
            !matches.length && small(query ? "No name matches." : "None selects this endpoint."));
    }
    show("", ROWS_AT_FIRST);
    return html("section", { "aria-label": title },
        html("h3", {}, title, objects.length > 1 && small(`${number(objects.length)}, in evaluation order`)),
        remark,
        objects.length > ROWS_AT_FIRST && html("input", {
            type: "search",
            placeholder: "part of a name",
            "aria-label": "Filter by name",
            oninput: (event) => show(event.target.value.trim().toLowerCase(), ROWS_AT_FIRST),
        }),
        rows);
}

/** @param {number} rank @param {Api.Resource} object @param {(id: string) => void} onSelect */
function item(rank, object, onSelect) {
    const { ingress = [], egress = [], direction = "both", steps } = object.spec;
    const detail = object.kind === "Chain"
        ? `${direction === "both" ? "both directions" : direction} · ${count(steps.length, "step")}`
        : `priority ${priority(object)} · ${count(ingress.length, "ingress rule")} · ${count(egress.length, "egress rule")}`;
    return html("button", { class: "item", onclick: () => onSelect(objectId(object)) },
        `${number(rank)}. `, html("strong", {}, object.name), " ", object.spec.protected && badge("warn", "protected"), small(detail));
}

/** @param {Api.Resource[]} objects @param {Api.Resource} endpoint */
function isAppliancePort(objects, { name }) {
    return objects.flatMap(({ spec }) => spec.steps ?? [])
        .flatMap(({ appliance }) => appliance?.instances ?? [])
        .some((instance) => instance.in === name || instance.out === name);
}
