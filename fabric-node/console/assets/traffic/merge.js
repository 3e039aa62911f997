// Merges connections and drops into the flows that the map counts.

import { contains } from "../topology/prefix.js";

/** All routers, MLDv2 routers and solicited nodes. */
const PROBE_GROUPS = ["ff02::2", "ff02::16", "ff02::1:ff00:0/104"];
const PROBE_REASONS = ["multicast", "dad_probe", "policy"];

/** A denied connection replaces the policy drops of its packets, and takes their reason. @param {Api.Flow[]} connections @param {Api.Flow[]} drops */
export function mergeFlows(connections, drops) {
    const dropped = new Set(drops.filter(({ reason }) => reason === "policy").flatMap(tuples));
    const denied = new Set(connections.filter(({ state }) => state === "denied").flatMap(tuples));
    return [
        ...connections.map((flow) => (flow.state === "denied" && isAmong(flow, dropped) ? { ...flow, reason: "policy" } : flow)),
        ...drops.filter((drop) => !(drop.reason === "policy" && isAmong(drop, denied)) && !isIpv6Probe(drop)),
    ];
}

/** @param {Api.Flow} flow @param {Set<string>} keys */
const isAmong = (flow, keys) => tuples(flow).some((key) => keys.has(key));

/** Keys that match a flow's packets in both directions, before and after NAT. @param {Api.Flow} flow */
function tuples({ protocol, source, destination, translated_source = source, original_destination = destination }) {
    // The ID of an echo is the source port in both directions.
    return [source, translated_source].flatMap((from) => [destination, original_destination].map((to) =>
        [from, to].map(({ name, address, port }) => [protocol, name, address, protocol.startsWith("icmp") ? from.port : port]).sort().join()));
}

/** Router solicitations, DAD and MLD, which a guest sends even in a network without IPv6. @param {Api.Flow} drop */
function isIpv6Probe({ protocol, source, destination, reason = "" }) {
    return protocol === "icmpv6" && PROBE_REASONS.includes(reason) && PROBE_GROUPS.some((group) => contains(group, destination.address)) &&
        (source.address === "::" || contains("fe80::/10", source.address));
}
