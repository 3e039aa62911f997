// Formats values as text.

/** @param {number} value */
export const number = (value) => value.toLocaleString("en");

/** @param {number} value @param {string} noun */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {string} stamp */
export const time = (stamp) => new Date(stamp).toLocaleString([], { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });

/** @param {number} seconds */
export function duration(seconds) {
    const [unit, size] = Object.entries({ day: 86400, hour: 3600, minute: 60 }).find(([, it]) => seconds >= 2 * it) ?? ["second", 1];
    return count(Math.floor(seconds / size), unit);
}

/** The name of an object in traces, as `Router/core`. @param {{kind: string, name: string}} object */
export const objectId = ({ kind, name }) => `${kind}/${name}`;

/** @param {number} value */
export function bytes(value) {
    const units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    const power = Math.floor(Math.log10(value || 1) / 3);
    return `${(value / 1000 ** power).toFixed(power ? 1 : 0)} ${units[power]}`;
}

/** @param {Api.FlowEnd} end */
export function socketAddress({ address, port }) {
    if (!port) return address;
    return address.includes(":") ? `[${address}]:${port}` : `${address}:${port}`;
}

/** The name of its object, or the latest DNS name. @param {Api.FlowEnd} end */
export const endName = ({ name, dns_names }) => name ?? dns_names?.[0];

/** As `tcp/443` or `icmp`. @param {string} protocol @param {number} port */
export const service = (protocol, port) => (["tcp", "udp", "sctp"].includes(protocol) ? `${protocol}/${port}` : protocol);

/** JSON data in YAML's layout, for reading only: strings are not quoted. @type {(value: any) => string} */
export function yaml(value) {
    if (!isBlock(value)) {
        if (Array.isArray(value)) return `[${value.map(yaml).join(", ")}]`;
        return typeof value === "string" && /^.+$/.test(value) ? value : JSON.stringify(value);
    }
    return Object.entries(value).map(([key, item]) => {
        const lead = Array.isArray(value) ? "- " : `${key}:${isBlock(item) ? "\n" : " "}`;
        return (lead + yaml(item)).replaceAll("\n", "\n  ");
    }).join("\n");
}

/** @type {(value: unknown) => boolean} */
function isBlock(value) {
    return Array.isArray(value) ? value.some(isBlock) : value instanceof Object && Object.keys(value).length > 0;
}
