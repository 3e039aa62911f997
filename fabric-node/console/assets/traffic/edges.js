// Merges flows into one edge for each pair of initiating and responding group.

import { service } from "../format.js";

/** @import { Box } from "../topology/graph.js" */
/**
 * @typedef {object} Edge
 * @property {string} id
 * @property {Box} from
 * @property {Box} to
 * @property {Api.Flow[]} flows Blocked ones first.
 * @property {Map<string, number>} passed The number of flows by service.
 * @property {Map<string, number>} blocked The same for those that are denied or dropped.
 * @property {Map<string, number>} unconfirmed The same for allowed records without proof that the server offers the service.
 */

/** @param {Api.Flow} flow */
export const isBlocked = ({ state }) => state === "denied" || state === "dropped";

/** @param {Api.Flow} flow */
export const isUnconfirmed = ({ evidence = "confirmed" }) => evidence !== "confirmed";

/** Edges with blocked flows come first, then the busiest. @param {Api.Flow[]} flows @param {(end: Api.FlowEnd) => Box} groupOf */
export function buildEdges(flows, groupOf) {
    /** @type {Map<string, Edge>} */
    const edges = new Map();
    for (const flow of flows.toSorted((a, b) => Number(isBlocked(b)) - Number(isBlocked(a)))) {
        for (const [source, destination] of hops(flow, groupOf)) {
            const [from, to] = [groupOf(source), groupOf(destination)];
            const id = `${from.id} ${to.id}`;
            /** @type {Edge} */
            const edge = edges.get(id) ?? { id, from, to, flows: [], passed: new Map(), blocked: new Map(), unconfirmed: new Map() };
            const services = isBlocked(flow) ? edge.blocked : isUnconfirmed(flow) ? edge.unconfirmed : edge.passed;
            const name = service(flow.protocol, destination.port);
            services.set(name, (services.get(name) ?? 0) + 1);
            edge.flows.push(flow);
            edges.set(id, edge);
        }
    }
    return [...edges.values()].sort((a, b) =>
        Number(!a.blocked.size) - Number(!b.blocked.size) || b.flows.length - a.flows.length || a.id.localeCompare(b.id));
}

/** The most used first. @param {Map<string, number>} services */
export const serviceNames = (services) =>
    [...services].sort(([a, first], [b, second]) => second - first || a.localeCompare(b, "en", { numeric: true })).map(([name]) => name);

/** A connection through a load balancer has a hop to it, and one from it. @param {Api.Flow} flow @param {(end: Api.FlowEnd) => Box} groupOf */
function hops({ source, destination, original_destination: via }, groupOf) {
    return via && groupOf(via).kind === "LoadBalancer" ? [[source, via], [via, destination]] : [[source, destination]];
}
