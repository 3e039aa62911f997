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
 * @param {Api.Resource[]} objects @param {Api.Flow[]} flows Records add the keys of deleted endpoints.
 */
export function labelKeys(objects, flows = []) {
    /** @type {Map<string, string[]>} */
    const valuesOf = new Map(flows.flatMap(({ source, destination }) => Object.keys({ ...source.labels, ...destination.labels })).map((key) => [key, []]));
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
    const byId = new Map([...byName.values()].map((group) => [group.id, group]));
    /** The one box with this ID. @type {(id: string, kind: string, caption: string, title: string, detail: string) => Box} */
    function shared(id, kind, caption, title, detail) {
        const group = byId.get(id) ?? { id, kind, caption, title, detail, members: [] };
        byId.set(id, group);
        return group;
    }
    /** @type {Map<string, Box>} */
    const rangeOf = new Map();
    const outside = ranges[ranges.length - 1];
    return ({ address, name, labels, dns_names: [dnsName] = [] }) => {
        const value = labels && Object.hasOwn(labels, key) ? labels[key] : undefined;
        if (value !== undefined) return shared(`${key}=${value}`, "Labelled", key, value || '""', "deleted endpoints");
        if (labels && name) return byName.get(name) ?? shared("Deleted", "Endpoint", unlabelled(key), "(deleted)", "");
        // A load balancer and an endpoint may have the same name, so the address decides first.
        const owner = byAddress.get(address) ?? byName.get(name ?? "");
        if (owner) return owner;
        const range = rangeOf.get(address) ?? ranges.find(({ prefixes }) => prefixes.some((prefix) => contains(prefix, address))) ?? outside;
        rangeOf.set(address, range);
        return range === outside && dnsName ? shared(`DNS/${dnsName}`, "Outside", "DNS name", dnsName, outside.detail) : range;
    };
}

/** @param {string} key */
const unlabelled = (key) => (key ? `Without ${key}` : "Endpoints");

/** The group of each endpoint, by name. Those without the label are grouped by network. @param {Api.Resource[]} endpoints @param {string} key */
function endpointGroups(endpoints, key) {
    /** @type {Map<string, Box>[]} */
    const [byId, byName] = [new Map(), new Map()];
    for (const endpoint of endpoints) {
        const value = labelsOf(endpoint).get(key);
        const [id, caption, title] = value === undefined
            ? [`Network/${endpoint.spec.network}`, unlabelled(key), `in ${endpoint.spec.network}`]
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
