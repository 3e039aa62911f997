// The page's header, and the choice of a view by the URL. Start here.

import { get, latestOnly, nullIfForbidden } from "./api.js";
import { fill, html } from "./dom.js";
import { dropsView, flowsView } from "./flows.js";
import { historyView } from "./history.js";
import { nodesView } from "./nodes.js";
import { currentRoute, href, remember } from "./route.js";
import { topologyView } from "./topology/browse.js";
import { traceView } from "./topology/trace.js";
import { trafficView } from "./traffic/map.js";
import { load, placeholder, small } from "./widgets.js";

/**
 * The signal is aborted when the user leaves the view.
 * @typedef {(domain: string, signal: AbortSignal) => Promise<import("./dom.js").Child[]>} View
 */

const VIEWS = [
    { name: "topology", title: "Topology", render: topologyView },
    { name: "trace", title: "Trace", render: traceView },
    { name: "traffic", title: "Traffic", render: trafficView },
    { name: "flows", title: "Flows", render: flowsView },
    { name: "drops", title: "Drops", render: dropsView },
    { name: "history", title: "History", render: historyView },
    { name: "nodes", title: "Nodes", render: nodesView },
];

const header = html("header");
const main = html("main");
const nextSignal = latestOnly();

function show() {
    const signal = nextSignal();
    const view = VIEWS.find(({ name }) => name === currentRoute().view) ?? VIEWS[0];
    document.title = `${view.title} · Fabric`;
    fill(main);
    load(main, signal, async () => {
        /** @type {[Api.Resource[] | null, {name: string}, Api.Caller | null]} */
        const [domains, node, caller] = await Promise.all([
            get(["domains"], signal).catch(nullIfForbidden),
            get(["node"], signal),
            // Releases before 0.4 lack this route.
            get(["whoami"], signal).catch(() => null),
        ]);
        signal.throwIfAborted();
        const names = domains?.map(({ name }) => name) ?? [];
        const domain = currentRoute().params.domain || names[0];
        remember({ domain });
        showHeader(view.name, names, node.name, caller);
        if (!domain && view.render !== nodesView) return [placeholder("There are no domains that you can read.")];
        return view.render(domain, signal);
    });
}

/** @param {string} view @param {string[]} domains @param {string} node @param {Api.Caller | null} caller */
function showHeader(view, domains, node, caller) {
    const chooser = html("select", { "data-key": "domain" }, ...domains.map((name) => html("option", {}, name)));
    chooser.value = currentRoute().params.domain;
    chooser.addEventListener("change", () => location.assign(href(view, { domain: chooser.value })));
    fill(header,
        html("h1", {}, html("img", { src: "icon.svg", alt: "" }), "Fabric"),
        html("label", {}, "Domain", chooser),
        html("nav", {}, ...VIEWS.map(({ name, title }) =>
            html("a", { href: href(name), "data-key": name, "aria-current": name === view && "page" }, title))),
        html("div", {},
            caller && small("Signed in as ", html("strong", {}, caller.name), ` (${caller.role})`),
            small(`Read-only, through ${node}`)),
        html("button", { onclick: show, "data-key": "refresh" }, "Refresh"));
}

document.body.append(header, main);
addEventListener("hashchange", show);
show();
