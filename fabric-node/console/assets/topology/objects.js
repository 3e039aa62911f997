// A domain's objects: loading, summaries, relations and search.

import { get } from "../api.js";
import { count, objectId } from "../format.js";
import { contains } from "./prefix.js";

/** The kinds in the picture, from left to right. */
export const DRAWN_KINDS = ["Gateway", "Router", "Network", "LoadBalancer", "FloatingIP", "Endpoint"];

/** @type {(domain: string, signal: AbortSignal, kinds?: string[]) => Promise<Api.Resource[]>} */
export async function loadObjects(domain, signal, kinds = ["Domain", "SecurityPolicy", "Chain", ...DRAWN_KINDS]) {
    return (await Promise.all(kinds.map((kind) => get(["domains", domain, kind], signal)))).flat();
}

/** @type {(object: Api.Resource) => string} */
export function summary({ kind, spec, status }) {
    switch (kind) {
        case "Endpoint": return [status.attachment?.name ?? "detached", ...(status.addresses ?? []).slice(0, 1)].join(" · ");
        case "Network": return spec.subnets.join(", ");
        case "Router": return count(spec.networks.length, "network");
        case "Gateway": return status.active ? `${spec.mode} on ${status.active.replaceAll(",", ", ")}` : spec.mode;
        case "LoadBalancer": return spec.addresses.join(", ");
        case "FloatingIP": return spec.address;
        case "AddressSet": return count(spec.cidrs?.length ?? 0, "CIDR");
        default: return "";
    }
}

/** A detached endpoint is normal, and is not counted. @param {Api.Resource} object */
export function hasProblem({ status }) {
    return status.conditions.some(({ reason }) => reason !== "NotAttached") || (status.attachment?.state ?? "live") !== "live";
}

/** The IDs of the objects that it is linked to. @type {(object: Api.Resource, gateways: Api.Resource[]) => string[]} */
export function references({ kind, spec, status }, gateways) {
    /** @param {string} prefix */
    const hasAddressIn = (prefix) => spec.addresses.some((/** @type {string} */ address) => contains(prefix, address));
    switch (kind) {
        case "Endpoint": return [`Network/${spec.network}`];
        case "Router": return spec.networks.map((/** @type {string} */ name) => `Network/${name}`);
        case "Gateway": return [`Router/${spec.router}`];
        case "FloatingIP": return [`Gateway/${spec.gateway}`, ...(spec.endpoint ? [`Endpoint/${spec.endpoint}`] : [])];
        case "LoadBalancer": return [
            ...gateways.filter((gateway) => gateway.spec.addressPool?.some(hasAddressIn)).map(objectId),
            ...(status.backends ?? []).map(({ endpoint }) => `Endpoint/${endpoint}`),
        ];
        default: return [];
    }
}

/** The objects that match every word of the query. @param {Api.Resource[]} objects @param {string} query */
export function search(objects, query) {
    const words = query.toLowerCase().split(/\s+/);
    return objects.filter((object) => {
        const { spec, status } = object;
        const text = [
            objectId(object), summary(object), spec.description, spec.network, spec.mac, status.addresses,
            Object.entries(spec.labels ?? {}).map((label) => label.join("=")),
            status.conditions.map(({ reason }) => reason),
        ].join(" ").toLowerCase();
        return words.every((word) => text.includes(word));
    });
}
