// The parts of a gateway's and a network's panel that show BGP and EVPN routes.

import { html } from "../dom.js";
import { count, number } from "../format.js";
import { badge, small } from "../widgets.js";

const ROWS_MAX = 100;

/** @param {Api.BgpNode[]} nodes */
export function bgpSections(nodes) {
    return nodes.map(({ name, announced, standby, learned_routes: routes, learned_count: learned }) =>
        section(`Routes of ${name}`, [
            ...announced.length ? [row([badge("good", "announced")], announced)] : [],
            ...standby.length ? [row([badge("warn", "last resort")], standby)] : [],
            row([badge(learned ? "plain" : "bad", `learned ${count(learned, "route")}`)], []),
            ...routes.map((route) => row([route.prefix], route.next_hops.length ? route.next_hops : ["unreachable"])),
        ], routes.length > 0 && routes.length < learned && `showing the ${routes.length} shortest`));
}

/** @param {Api.Evpn} evpn */
export function evpnSections({ hosts, machines }) {
    return [
        section("EVPN hosts", hosts.map(({ name, announced, learned, vteps }) => row(
            [html("strong", {}, name), ` announces ${count(announced, "MAC")}, has learned ${number(learned)}`],
            vteps.map((vtep) => `VTEP ${vtep}`)))),
        section("External machines", machines.slice(0, ROWS_MAX).map(({ mac, vtep, addresses }) =>
            row([html("strong", {}, mac), ` behind ${vtep}`], addresses)),
        machines.length > ROWS_MAX && `${ROWS_MAX} of ${number(machines.length)}`),
    ];
}

/** @param {string} title @param {Node[]} rows @param {string | false} remark */
function section(title, rows, remark = false) {
    return html("section", { "aria-label": title }, html("h3", {}, title, remark && small(remark)), ...rows, !rows.length && small("None."));
}

/** @param {import("../dom.js").Child[]} heading @param {string[]} details */
function row(heading, details) {
    const rest = details.length > ROWS_MAX ? [`and ${number(details.length - ROWS_MAX)} more`] : [];
    return html("div", { class: "item" }, ...heading, small([...details.slice(0, ROWS_MAX), ...rest].join(", ")));
}
