// The trace view: a form, the steps of the result, and its path on the topology.

import { get, latestOnly } from "../api.js";
import { fill, html } from "../dom.js";
import { endName, objectId, socketAddress, time } from "../format.js";
import { href } from "../route.js";
import { badge, field, form, load, notice, partialNotice, placeholder, small } from "../widgets.js";
import { buildGraph } from "./graph.js";
import { loadObjects } from "./objects.js";
import { tracedGraph } from "./path.js";
import { picture } from "./picture.js";
import { Viewport } from "./viewport.js";

const SUGGESTIONS_MAX = 20;

/** @type {import("../main.js").View} */
export async function traceView(domain, viewSignal) {
    const objects = await loadObjects(domain, viewSignal);
    const viewport = new Viewport("Topology");
    const panel = html("aside", { class: "card", "aria-live": "polite" }, placeholder("Enter a connection to see its path."));
    const draw = (graph = buildGraph(objects, new Set())) =>
        viewport.show(picture(graph, (box) => location.assign(href("topology", { selected: box.id }))));
    const nextSignal = latestOnly(viewSignal);
    draw();
    const request = form("Trace", fields(objects), (values) => {
        const signal = nextSignal();
        draw();
        fill(panel, values.live && placeholder("Waiting for packets…"));
        load(panel, signal, async () => {
            const trace = await get(["domains", domain, "trace"], signal, values);
            return result(trace, (path) => draw(tracedGraph(objects, trace, path)));
        });
    });
    return [request, html("div", { class: "split" }, viewport.element, panel)];
}

/** @param {Api.Resource[]} objects */
function fields(objects) {
    const names = objects.filter(({ kind }) => kind === "Endpoint" || kind === "LoadBalancer").map(({ name }) => name);
    const suggestions = html("datalist", { id: "names" });
    /** @param {{target: HTMLInputElement}} event */
    const suggest = ({ target }) => fill(suggestions,
        ...names.filter((name) => name.includes(target.value)).slice(0, SUGGESTIONS_MAX).map((value) => html("option", { value })));
    const end = { required: true, placeholder: "name or address", list: suggestions.id, oninput: suggest, onfocus: suggest };
    return [
        field("Source", "source", end),
        field("Destination", "destination", end),
        field("Protocol", "protocol", { required: true, placeholder: "tcp/443 or icmp", size: 14 }),
        field("IPv6", "ipv6", { type: "checkbox" }),
        field("Live packets", "live", { type: "checkbox" }),
        suggestions,
    ];
}

/** Shows one path at a time, starting with the first that drops. @param {Api.Trace} trace @param {(path: Api.TracePath) => void} draw */
function result(trace, draw) {
    const { source, destination, paths } = trace;
    const steps = html("div");
    /** @param {Api.TracePath} path */
    const showPath = (path) => {
        fill(steps,
            path.since && notice("plain", "The verdict changed with ", changeLink(path.since)),
            html("ol", { class: "steps" }, ...path.steps.map((step) => stepItem(step, path))));
        draw(path);
    };
    const first = paths.find(({ reason }) => reason) ?? paths[0];
    if (first) showPath(first);
    return [
        html("h2", {}, `${source.name ?? source.address} → ${endName(destination) ?? destination.address} `, verdict(trace),
            small(`${trace.protocol} ${socketAddress(source)} → ${socketAddress(destination)}`)),
        partialNotice(trace),
        ...trace.warnings.map((warning) => notice("warn", warning)),
        paths.length > 1 && html("select", { "aria-label": "Path", onchange: (event) => showPath(paths[event.target.selectedIndex]) },
            ...paths.map((path, index) => html("option", { selected: path === first },
                `Path ${index + 1} of ${paths.length}: ${path.reason ?? path.steps.at(-1)?.object ?? "delivered"}`))),
        steps,
    ];
}

/** @param {Api.Trace} trace */
function verdict({ allowed, paths }) {
    if (allowed) return badge("good", "Allowed");
    if (!paths.length) return badge("warn", "No packets seen");
    return badge("bad", paths.every(({ reason }) => reason) ? "Dropped" : "Partly dropped");
}

/** @param {Api.TraceStep} step @param {Api.TracePath} path */
function stepItem({ stage, host, object, message, rule, change }, { reason }) {
    const drops = stage === "verdict" ? reason !== null : rule?.allows === false;
    return html("li", { class: drops && "Dropped" },
        host && badge("plain", host),
        html("strong", {}, stage.replace("_", " ")), " ",
        object && html("a", { href: href("topology", { selected: object }) }, object),
        html("div", {}, message),
        change && small(changeLink(change)));
}

/** @param {Api.Change} change */
function changeLink(change) {
    const { kind, name, version, action, author, stamp } = change;
    return html("a", { href: href("history", { kind, name, version }) }, `${objectId(change)} ${action} by ${author}, ${time(stamp)}`);
}
