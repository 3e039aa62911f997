// Lays a graph out with dagre, and draws it as SVG.

import { svg } from "../dom.js";
import { hasProblem } from "./objects.js";

/** @import { Box, Graph, Link } from "./graph.js" */
/** @typedef {{x: number, y: number}} Point */

const WIDTH = 164;
const HEIGHT = 62;

/** @param {Graph} graph @param {(box: Box) => void} onSelect */
export function picture({ boxes, links }, onSelect) {
    const layout = new dagre.graphlib.Graph().setGraph({ rankdir: "LR", nodesep: 18, ranksep: 56, marginx: 28, marginy: 28 });
    for (const id of boxes.keys()) layout.setNode(id, { width: WIDTH, height: HEIGHT });
    // dagre stacks siblings from the bottom up.
    for (const { left, right } of [...links.values()].reverse()) layout.setEdge(left.id, right.id, {});
    dagre.layout(layout);
    /** @param {Link} link */
    const shape = ({ left, right }) =>
        curve(layout.node(left.id), layout.edge(left.id, right.id).points.slice(1, -1), layout.node(right.id));
    const element = svg("g", {},
        ...drawLinks([...links.values()], shape),
        ...[...boxes.values()].map((box) => drawBox(box, layout.node(box.id), onSelect)));
    return { element, width: layout.graph().width, height: layout.graph().height };
}

/** Traced links are drawn last, on top of the others. @param {Link[]} links @param {(link: Link) => string} shape */
function drawLinks(links, shape) {
    const arrow = { viewBox: "0 0 8 8", refX: 7, refY: 4, markerWidth: 4.5, markerHeight: 4.5, orient: "auto-start-reverse" };
    /** @type {(link: Link, attributes: Record<string, string>) => SVGElement} */
    const draw = (link, attributes) => svg("path", { d: shape(link), class: "link traced", ...attributes });
    return [
        svg("marker", { id: "arrow", ...arrow }, svg("path", { d: "M0 0L8 4L0 8z" })),
        ...links.map((link) => !link.forward && !link.backward && draw(link, { class: `link ${link.left.kind}` })),
        ...links.map((link) => link.forward && draw(link, { "marker-end": "url(#arrow)" })),
        // The offset separates the way into a box from the way out on the same side.
        ...links.map((link) => link.backward && draw(link, { "marker-start": "url(#arrow)", transform: "translate(0 15)" })),
    ];
}

/**
 * Bends only between columns, so that it crosses no box.
 * @param {Point} from @param {Point[]} waypoints Alternately between columns and inside one. @param {Point} to
 */
function curve(from, waypoints, to) {
    const columns = [from, ...waypoints.filter((_, index) => index % 2), to];
    const straight = 9;
    return `M${from.x + WIDTH / 2} ${from.y}` + columns.slice(1).map(({ x, y }, index) => {
        const last = columns[index];
        const [start, middle, end] = [last.x + WIDTH / 2, (last.x + x) / 2, x - WIDTH / 2];
        return `H${start + straight}C${middle} ${last.y} ${middle} ${y} ${end - straight} ${y}H${end}`;
    }).join("");
}

/** @param {Box} box @param {Point} centre @param {(box: Box) => void} onSelect */
function drawBox(box, { x, y }, onSelect) {
    const problem = box.members.some(hasProblem);
    const frame = { width: WIDTH, height: HEIGHT, rx: 8 };
    const attributes = {
        class: `box ${box.kind} ${box.marked ? "marked" : ""}`,
        transform: `translate(${x - WIDTH / 2} ${y - HEIGHT / 2})`,
        "data-key": box.id,
    };
    const button = box.members.length > 0 && {
        role: "button",
        tabindex: 0,
        onclick: () => onSelect(box),
        onkeydown: (/** @type {KeyboardEvent} */ { key }) => ["Enter", " "].includes(key) && onSelect(box),
    };
    return svg("g", { ...attributes, ...button },
        svg("title", {}, `${box.kind} ${box.title}, ${box.detail}${problem ? ", has a problem" : ""}`),
        box.members.length > 1 && svg("rect", { ...frame, x: 5, y: 5 }),
        svg("rect", frame),
        svg("text", { class: "kind", x: 12, y: 17 }, box.kind.replace(/([a-z])([A-Z])/, "$1 $2")),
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
