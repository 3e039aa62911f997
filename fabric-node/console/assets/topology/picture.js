// Lays a graph out with dagre, and draws it as SVG.

import { svg } from "../dom.js";
import { hasProblem } from "./objects.js";

/** @import { Box, Graph, Link } from "./graph.js" */
/** @typedef {{x: number, y: number}} Point */

export const WIDTH = 164;
export const HEIGHT = 62;
/** The offset of the second frame, which marks a group. */
export const STACK = 5;

/** @param {Graph} graph @param {(box: Box) => void} onSelect */
export function picture({ boxes, links }, onSelect) {
    if (!boxes.size) return { element: svg("text", { "text-anchor": "middle" }, "This domain has no networks."), width: 1, height: 1 };
    const layout = new dagre.graphlib.Graph().setGraph({ rankdir: "LR", nodesep: 18, ranksep: 56, marginx: 28, marginy: 28 });
    for (const id of boxes.keys()) layout.setNode(id, { width: WIDTH, height: HEIGHT });
    // dagre stacks siblings from the bottom up.
    for (const { left, right } of [...links.values()].reverse()) layout.setEdge(left.id, right.id, {});
    dagre.layout(layout);
    /** The inner points are alternately between columns and inside one. @param {Link} link */
    const shape = ({ left, right }) => {
        /** @type {Point[]} */
        const points = layout.edge(left.id, right.id).points.slice(1, -1);
        return curve([layout.node(left.id), ...points.filter((_, index) => index % 2), layout.node(right.id)]);
    };
    const element = svg("g", {},
        ...drawLinks([...links.values()], shape),
        ...[...boxes.values()].map((box) => drawBox(box, layout.node(box.id), box.members.length > 0 && (() => onSelect(box)))));
    return { element, width: layout.graph().width, height: layout.graph().height };
}

/** Traced links are drawn last, on top of the others. @param {Link[]} links @param {(link: Link) => string} shape */
function drawLinks(links, shape) {
    /** @type {(link: Link, attributes: Record<string, string>) => SVGElement} */
    const draw = (link, attributes) => svg("path", { d: shape(link), class: "link traced", ...attributes });
    return [
        arrowhead("arrow"),
        ...links.map((link) => !link.forward && !link.backward && draw(link, { class: `link ${link.left.kind}` })),
        ...links.map((link) => link.forward && draw(link, { "marker-end": "url(#arrow)" })),
        // The offset separates the way into a box from the way out on the same side.
        ...links.map((link) => link.backward && draw(link, { "marker-start": "url(#arrow)", transform: "translate(0 15)" })),
    ];
}

/** @param {string} id */
export function arrowhead(id) {
    const size = { markerUnits: "userSpaceOnUse", markerWidth: 11, markerHeight: 11 };
    return svg("marker", { id, viewBox: "0 0 8 8", refX: 7, refY: 4, orient: "auto-start-reverse", ...size }, svg("path", { d: "M0 0L8 4L0 8z" }));
}

/** Bends only between columns, so that it crosses no box. @param {(Point & {width?: number})[]} columns A point in each. */
export function curve(columns) {
    const direction = Math.sign(columns[1].x - columns[0].x);
    const straight = 9 * direction;
    /** @param {{width?: number}} column */
    const half = ({ width = WIDTH }) => direction * width / 2;
    return `M${columns[0].x + half(columns[0])} ${columns[0].y}` + columns.slice(1).map((next, index) => {
        const last = columns[index];
        const [start, end] = [last.x + half(last), next.x - half(next)];
        const middle = (start + end) / 2;
        return `H${start + straight}C${middle} ${last.y} ${middle} ${next.y} ${end - straight} ${next.y}H${end}`;
    }).join("");
}

/** The attributes that make a shape a button. @param {() => void} onSelect */
export const button = (onSelect) => ({
    role: "button",
    tabindex: 0,
    onclick: onSelect,
    onkeydown: (/** @type {KeyboardEvent} */ { key }) => ["Enter", " "].includes(key) && onSelect(),
});

/** @param {Box} box @param {Point} centre @param {false | (() => void)} onSelect */
export function drawBox(box, { x, y }, onSelect) {
    const problem = box.members.some(hasProblem);
    const frame = { width: WIDTH, height: HEIGHT, rx: 8 };
    const attributes = {
        class: `box ${box.kind} ${box.marked ? "marked" : ""}`,
        transform: `translate(${x - WIDTH / 2} ${y - HEIGHT / 2})`,
        "data-key": box.id,
    };
    return svg("g", { ...attributes, ...(onSelect && button(onSelect)) },
        svg("title", {}, `${box.caption ?? box.kind} ${box.title}, ${box.detail}${problem ? ", has a problem" : ""}`),
        box.members.length > 1 && svg("rect", { ...frame, x: STACK, y: STACK }),
        svg("rect", frame),
        svg("text", { class: "kind", x: 12, y: 17 }, shorten(box.caption ?? box.kind.replace(/([a-z])([A-Z])/, "$1 $2"), 19)),
        svg("text", { class: "name", x: 12, y: 35 }, shorten(box.title, 18)),
        svg("text", { class: "detail", x: 12, y: 51 }, shorten(box.detail, 25)),
        problem && disc("problem", WIDTH, "!"),
        box.step !== undefined && disc("step", 0, String(box.step)));
}

/** @param {string} style @param {number} x @param {string} text */
function disc(style, x, text) {
    return svg("g", { class: `disc ${style}` }, svg("circle", { cx: x, r: 10 }), svg("text", { x, y: 4 }, text));
}

/** Keeps both ends, because names tend to differ in their suffix. @param {string} text @param {number} length */
function shorten(text, length) {
    return text.length > length ? `${text.slice(0, length - 7)}…${text.slice(-6)}` : text;
}
