// IP prefix matching, for addresses in the API's canonical form.

/** @param {string} prefix An address without a length matches only itself. @param {string} address */
export function contains(prefix, address) {
    const [base, length = "128"] = prefix.split("/");
    return base.includes(":") === address.includes(":") && bits(address).startsWith(bits(base).slice(0, Number(length)));
}

/** @param {string} address */
function bits(address) {
    const [radix, width, total] = address.includes(":") ? [16, 16, 128] : [10, 8, 32];
    const [head, tail = ""] = address.split("::").map((part) =>
        (part.match(/\w+/g) ?? []).map((group) => parseInt(group, radix).toString(2).padStart(width, "0")).join(""));
    return head.padEnd(total - tail.length, "0") + tail;
}
