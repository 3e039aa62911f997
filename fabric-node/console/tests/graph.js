// The topology's logic that needs no browser.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { buildGraph } from "../assets/topology/graph.js";
import { contains } from "../assets/topology/prefix.js";

describe("graph", () => {
    it("prefixes match addresses of their family", () => {
        for (const [prefix, address, expected] of [
            ["203.0.113.16/28", "203.0.113.31", true],
            ["203.0.113.16/28", "203.0.113.32", false],
            ["203.0.113.16", "203.0.113.16", true],
            ["2001:db8::100/120", "2001:db8::1ff", true],
            ["2001:db8::100/120", "2001:db8::1:1ff", false],
            ["::/0", "203.0.113.1", false],
        ]) assert.equal(contains(prefix, address), expected, `${prefix} ${address}`);
    });

    it("many networks are grouped, except that of a pinned endpoint", () => {
        const many = (kind, length, spec) =>
            Array.from({ length }, (_, index) => ({ kind, name: `${index}`, spec: spec(index), status: { conditions: [] } }));
        const objects = [
            ...many("Network", 500, () => ({ subnets: [] })),
            ...many("Endpoint", 10_000, (index) => ({ network: `${index % 500}` })),
        ];
        const { boxes, links } = buildGraph(objects, new Set(["Endpoint/9999"]));
        assert.ok(boxes.size < 40);
        assert.equal([...boxes.values()].flatMap(({ members }) => members).length, objects.length);
        assert.ok(links.has("Network/499 Endpoint/9999"));
    });
});
