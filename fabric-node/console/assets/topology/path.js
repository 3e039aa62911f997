// Marks one path of a trace in the graph.

import { buildGraph, connect } from "./graph.js";

/** @import { Box, Graph } from "./graph.js" */

/** @param {Api.Resource[]} objects @param {Api.Trace} trace @param {Api.TracePath} path */
export function tracedGraph(objects, trace, path) {
    const pinned = [`Endpoint/${trace.destination.name}`, ...path.steps.flatMap(({ object }) => object ?? [])];
    const graph = buildGraph(objects, new Set(pinned));
    /** @type {Box | undefined} */
    let previous;
    for (const [index, step] of path.steps.entries()) {
        for (const box of boxesOfStep(graph, trace, path, step)) {
            if (!box || box === previous) continue;
            graph.boxes.set(box.id, box);
            box.marked = true;
            box.step ??= index + 1;
            if (previous) {
                const link = connect(graph, previous, box);
                link[link.left === previous ? "forward" : "backward"] = true;
            }
            previous = box;
        }
    }
    return graph;
}

/**
 * A drop and an outside address get a box of their own. Policies, chains and tunnels have none.
 * @type {(graph: Graph, trace: Api.Trace, path: Api.TracePath, step: Api.TraceStep) => (Box | undefined)[]}
 */
function boxesOfStep({ boxes }, { source, destination }, { reason }, { stage, object, host }) {
    const box = boxes.get(object ?? "");
    /** @type {(kind: string, title: string, detail?: string) => Box} */
    const extra = (kind, title, detail = "") => ({ id: stage, kind, title, detail, members: [] });
    if (stage === "source") {
        return object ? [box, boxes.get(`Network/${box?.members[0].spec.network}`)] : [extra("Outside", source.address)];
    }
    if (stage !== "verdict") return [box];
    if (reason) return [box, extra("Dropped", reason, host ? `on ${host}` : "")];
    const name = destination.dns_names?.[0];
    return box?.kind === "Gateway" ? [box, extra("Outside", name ?? destination.address, name && destination.address)] : [box];
}
