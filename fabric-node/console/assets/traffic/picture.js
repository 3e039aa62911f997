// Lays the traffic map out with dagre, and draws it as SVG.

import { svg } from "../dom.js";
import { number } from "../format.js";
import { HEIGHT, STACK, WIDTH, arrowhead, button, curve, drawBox } from "../topology/picture.js";
import { serviceNames } from "./edges.js";

/** @import { Point } from "../topology/picture.js" */
/** @import { Edge } from "./edges.js" */
/** @typedef {Point & {stack: number}} Place A box's centre, and how far its second frame protrudes. */

const LABEL_WIDTH = 96;
const LINE_HEIGHT = 16;
/** The distance between a box and the label of its edge to itself. */
const LOOP_GAP = 18;

/** @param {Edge[]} edges @param {string} selected The ID of a group or an edge. @param {(id: string) => void} onSelect */
export function trafficPicture(edges, selected, onSelect) {
    const groups = [...new Set(edges.flatMap(({ from, to }) => [from, to]))];
    const layout = new dagre.graphlib.Graph().setGraph({ rankdir: "LR", nodesep: 32, edgesep: 20, ranksep: 72, marginx: 28, marginy: 28 });
    for (const { id } of groups) layout.setNode(id, { width: WIDTH, height: HEIGHT });
    for (const edge of edges) {
        // dagre reserves too little room for a loop's label, so it goes below the box, as part of the node.
        if (edge.from === edge.to) layout.node(edge.from.id).height += LOOP_GAP + labelHeight(edge);
        else layout.setEdge(edge.from.id, edge.to.id, { width: LABEL_WIDTH, height: labelHeight(edge), labelpos: "c" });
    }
    dagre.layout(layout);
    /** @param {{id: string}} group */
    const centre = ({ id }) => ({ x: layout.node(id).x, y: layout.node(id).y - (layout.node(id).height - HEIGHT) / 2 });
    const drawn = edges.map((edge) => {
        const [from, to] = [edge.from, edge.to].map((group) => ({ ...centre(group), stack: group.members.length > 1 ? STACK : 0 }));
        const shape = edge.from === edge.to ? loop(from, labelHeight(edge)) : route(from, layout.edge(edge.from.id, edge.to.id), to);
        return drawEdge(edge, shape, [edge.id, edge.from.id, edge.to.id].includes(selected), () => onSelect(edge.id));
    });
    const element = svg("g", {},
        arrowhead("passed"), arrowhead("unconfirmed"), arrowhead("blocked"),
        ...drawn.toReversed(),
        ...groups.map((group) => drawBox({ ...group, marked: group.id === selected }, centre(group), () => onSelect(group.id))));
    return { element, width: layout.graph().width, height: layout.graph().height };
}

/** @param {Place} from @param {Point & {points: Point[]}} label @param {Place} to */
function route(from, label, to) {
    const waypoints = label.points.slice(1, -1).map((point, index) => ({ ...point, width: index % 2 ? WIDTH : LABEL_WIDTH }));
    /** Spreads the edges over a box's side. @param {Place} box @param {Point} next */
    const port = ({ x, y, stack }, next) => ({ x: x + stack / 2, width: WIDTH + stack, y: y + (HEIGHT / 2 - 8) * Math.tanh((next.y - y) / 70) });
    return { label, path: curve([port(from, waypoints[0]), ...waypoints, port(to, waypoints[waypoints.length - 1])]) };
}

/** @param {Place} box @param {number} height Of the label. */
function loop({ x, y, stack }, height) {
    const [bottom, drop, reach] = [y + HEIGHT / 2 + stack, LOOP_GAP - stack + height / 2, WIDTH / 2 - 16];
    return { label: { x, y: bottom + drop }, path: `M${x + reach} ${bottom}v${drop - 8}q0 8 -8 8H${x - reach + 8}q-8 0 -8 -8V${bottom}` };
}

/** @param {Edge} edge @param {{label: Point, path: string}} shape @param {boolean} marked @param {() => void} onSelect */
function drawEdge(edge, { label, path }, marked, onSelect) {
    const [height, verdict] = [labelHeight(edge), edge.passed.size ? "passed" : edge.unconfirmed.size ? "unconfirmed" : "blocked"];
    const attributes = {
        class: "label",
        transform: `translate(${label.x} ${label.y - height / 2})`,
        "data-key": edge.id,
        "aria-label": `${edge.from.title} to ${edge.to.title}: ${labelLines(edge).join(", ").replaceAll("✕", "blocked").replaceAll("?", "unconfirmed")}`,
    };
    return svg("g", { class: `edge ${verdict} ${edge.blocked.size ? "blocking" : ""} ${marked ? "marked" : ""}` },
        svg("path", { class: "target", d: path, onclick: onSelect }),
        svg("path", { class: "link", d: path, "marker-end": `url(#${verdict})` }),
        svg("g", { ...attributes, ...button(onSelect) },
            svg("rect", { x: -LABEL_WIDTH / 2, width: LABEL_WIDTH, height, rx: 6 }),
            ...labelLines(edge).map((line, index) =>
                svg("text", { class: { "✕": "blocked", "?": "unconfirmed" }[line[0]], y: (index + 1) * LINE_HEIGHT }, line))));
}

/** Up to two lines each for blocked, passed and unconfirmed services. @param {Edge} edge */
function labelLines({ blocked, passed, unconfirmed }) {
    /** @param {string[]} names */
    const brief = (names) => (names.length > 2 ? [names[0], `${number(names.length - 1)} more`] : names);
    return [
        ...brief(serviceNames(blocked)).map((line) => `✕ ${line}`),
        ...brief(serviceNames(passed)),
        ...brief(serviceNames(unconfirmed)).map((line) => `? ${line}`),
    ];
}

/** @param {Edge} edge */
const labelHeight = (edge) => labelLines(edge).length * LINE_HEIGHT + 8;
