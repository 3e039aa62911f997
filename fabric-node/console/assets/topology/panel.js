// The contents of the side panel: a list of objects, or the details of one.

import { html } from "../dom.js";
import { objectLink } from "../flows.js";
import { count, number, objectId, time, yaml } from "../format.js";
import { href } from "../route.js";
import { badge, notice, small } from "../widgets.js";
import { hasProblem, summary } from "./objects.js";
import { bgpSections, evpnSections } from "./routing.js";

const ROWS_MAX = 100;

/** Objects with problems come first. @param {Api.Resource[]} objects @param {(id: string) => void} onSelect */
export function objectList(objects, onSelect) {
    const shown = [...objects].sort((a, b) => Number(hasProblem(b)) - Number(hasProblem(a))).slice(0, ROWS_MAX);
    return [
        html("h2", {}, count(objects.length, "object")),
        objects.length > ROWS_MAX && notice("plain", `Showing the first ${ROWS_MAX}. Search to see the others.`),
        ...shown.map((object) => html("button", { class: `item ${object.kind}`, onclick: () => onSelect(objectId(object)) },
            html("strong", {}, object.name), " ", hasProblem(object) && badge("warn", "problem"),
            small(html("span", { class: "kind" }, object.kind), " ", summary(object)))),
    ];
}

/** @param {Api.Resource} object @param {Node[]} related Sections about other objects. */
export function objectDetails({ kind, name, spec: { description, ...spec }, status: fullStatus }, related) {
    const { conditions, author, stamp, quota, bgp, evpn, ...status } = fullStatus;
    const connects = kind === "Endpoint" || kind === "LoadBalancer";
    return [
        html("h2", { class: kind }, html("small", { class: "kind" }, kind), name),
        description && html("p", {}, description),
        ...conditions.map(({ reason, message }) => notice("warn", html("strong", {}, reason), ` ${message}`)),
        html("p", { class: "links" },
            kind === "Endpoint" && html("a", { href: href("trace", { source: name }) }, "Trace from"),
            connects && html("a", { href: href("trace", { destination: name }) }, "Trace to"),
            connects && html("a", { href: href("flows", { endpoint: name }) }, "Flows"),
            connects && html("a", { href: href("drops", { endpoint: name }) }, "Drops"),
            html("a", { href: href("history", { kind, name }) }, "History")),
        quota?.length ? quotaSection(quota) : null,
        ...bgpSections(bgp ?? []),
        ...evpn ? evpnSections(evpn) : [],
        kind === "SecurityPolicy" && addressSetLinks([...spec.ingress ?? [], ...spec.egress ?? []]),
        ...related,
        html("pre", {}, yaml({ spec, status })),
        small(`Written by ${author}, ${time(stamp)}`),
    ];
}

/** @param {Partial<Record<"from" | "to", {addressSets?: string[]}>>[]} rules */
function addressSetLinks(rules) {
    const names = [...new Set(rules.flatMap(({ from, to }) => (from ?? to)?.addressSets ?? []))];
    return names.length > 0 && html("section", {}, html("h3", {}, "Address sets"), ...names.map((name) => html("div", {}, objectLink("AddressSet", name))));
}

/** @param {Api.QuotaUse[]} quota */
function quotaSection(quota) {
    return html("section", {}, html("h3", {}, "Quota"), html("div", { class: "quota" }, ...quota.flatMap(({ resource, used, limit }) => [
        html("span", {}, resource),
        html("meter", { value: used, max: limit, high: 0.9 * limit, "aria-label": resource }),
        html("span", {}, used >= limit && badge("warn", used > limit ? "exceeded" : "full"), ` ${number(used)} of ${number(limit)}`),
    ])));
}
