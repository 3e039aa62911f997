// Assigns the ends of flows to groups, by a label of their endpoints.

import { count, objectId } from "../format.js";
import { summary } from "../topology/objects.js";
import { contains } from "../topology/prefix.js";
import { labelsOf } from "../topology/selector.js";

/** @import { Box } from "../topology/graph.js" */

const APPLICATION_KEYS = ["app", "app.kubernetes.io/name", "k8s-app"];
const MULTICAST = ["224.0.0.0/4", "255.255.255.255", "ff00::/8"];
const LOCAL = ["169.254.0.0/16", "0.0.0.0", "fe80::/10", "::"];

/**
 * The endpoints' label keys, the most useful first. A key is useful if many endpoints have it and it names their
 * application, and of little use if its values are all equal or all different.
 * @param {Api.Resource[]} objects
 */
export function labelKeys(objects) {
    /** @type {Map<string, string[]>} */
    const valuesOf = new Map();
    for (const [key, value] of objects.filter(({ kind }) => kind === "Endpoint").flatMap((it) => [...labelsOf(it)])) {
        if (!valuesOf.has(key)) valuesOf.set(key, []);
        valuesOf.get(key)?.push(value);
    }
    return [...valuesOf].map(([key, values]) => {
        const divides = ![1, values.length].includes(new Set(values).size);
        return { key, score: values.length * (divides ? 4 : 1) * (APPLICATION_KEYS.includes(key) ? 6 : 1) };
    }).sort((a, b) => b.score - a.score || a.key.localeCompare(b.key)).map(({ key }) => key);
}

/** Returns a function that finds the group of a flow's end. @type {(objects: Api.Resource[], key: string) => (end: Api.FlowEnd) => Box} */
export function grouping(objects, key) {
    /** @param {string} kind */
    const all = (kind) => objects.filter((it) => it.kind === kind);
    const byName = endpointGroups(all("Endpoint"), key);
    /** @type {Map<string, Box | undefined>} */
    const byAddress = new Map(all("FloatingIP").map(({ spec }) => [spec.address, byName.get(spec.endpoint)]));
    for (const balancer of all("LoadBalancer")) {
        const group = { id: objectId(balancer), kind: balancer.kind, title: balancer.name, detail: summary(balancer), members: [balancer] };
        for (const address of balancer.spec.addresses) byAddress.set(address, group);
    }
    const ranges = addressGroups(all("Network").flatMap(({ spec }) => spec.subnets));
    return ({ address, name }) => {
        // A load balancer and an endpoint may have the same name, so the address decides first.
        const group = byAddress.get(address) ?? byName.get(name ?? "") ??
            ranges.find(({ prefixes }) => prefixes.some((prefix) => contains(prefix, address))) ?? ranges[ranges.length - 1];
        byAddress.set(address, group);
        return group;
    };
}

/** The group of each endpoint, by name. Those without the label are grouped by network. @param {Api.Resource[]} endpoints @param {string} key */
function endpointGroups(endpoints, key) {
    /** @type {Map<string, Box>[]} */
    const [byId, byName] = [new Map(), new Map()];
    for (const endpoint of endpoints) {
        const value = labelsOf(endpoint).get(key);
        const [id, caption, title] = value === undefined
            ? [`Network/${endpoint.spec.network}`, key ? `Without ${key}` : "Endpoints", `in ${endpoint.spec.network}`]
            : [`${key}=${value}`, key, value || '""'];
        const group = byId.get(id) ?? { id, kind: value === undefined ? "Endpoint" : "Labelled", caption, title, detail: "", members: [] };
        group.detail = count(group.members.push(endpoint), "endpoint");
        byId.set(id, group);
        byName.set(endpoint.name, group);
    }
    return byName;
}

/** The groups of addresses that no object has. The last one takes the rest. @type {(subnets: string[]) => (Box & {prefixes: string[]})[]} */
function addressGroups(subnets) {
    return [
        { title: "Multicast", detail: "and broadcast", prefixes: MULTICAST },
        { title: "Internal", detail: "router, DNS or unused", prefixes: [...subnets, ...LOCAL] },
        { title: "Outside", detail: "not in this domain", prefixes: [] },
    ].map((range) => ({ ...range, id: range.title, kind: "Outside", caption: "Addresses", members: [] }));
}
