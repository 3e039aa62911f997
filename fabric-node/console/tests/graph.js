// The logic of the topology and the traffic map that needs no browser.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { buildGraph } from "../assets/topology/graph.js";
import { contains } from "../assets/topology/prefix.js";
import { labelsOf, selects } from "../assets/topology/selector.js";
import { labelKeys } from "../assets/traffic/groups.js";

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

    it("selectors match as in Kubernetes", () => {
        const labels = labelsOf({ spec: { labels: { app: "web", empty: "" } } });
        const expression = (key, operator, values) => ({ matchExpressions: [{ key, operator, values }] });
        for (const [selector, expected] of [
            [{}, true],
            [{ matchLabels: { app: "web", empty: "" } }, true],
            [{ matchLabels: { app: "web", tier: "" } }, false],
            [expression("app", "In", ["db", "web"]), true],
            [expression("tier", "In", [""]), false],
            [expression("app", "NotIn", ["web"]), false],
            [expression("app", "NotIn", ["db"]), true],
            [expression("tier", "NotIn", ["web"]), true],
            [expression("empty", "Exists"), true],
            [expression("constructor", "Exists"), false],
            [expression("app", "DoesNotExist"), false],
            [expression("tier", "DoesNotExist"), true],
            [{ matchLabels: { app: "web" }, ...expression("tier", "Exists") }, false],
        ]) assert.equal(selects(selector, labels), expected, JSON.stringify(selector));
    });

    it("the default label key divides most endpoints into groups", () => {
        const best = (labels) => labelKeys(Array.from({ length: 20 }, (_, index) => ({ kind: "Endpoint", spec: { labels: labels(index) } })))[0];
        assert.equal(best((index) => ({ env: "prod", id: `${index}`, role: `${index % 3}` })), "role");
        assert.equal(best((index) => ({ aisle: `${index % 2}`, app: `${index}` })), "app");
        assert.equal(best((index) => ({ role: `${index % 3}`, ...(index === 0 && { app: "test" }) })), "role");
        assert.equal(best(() => undefined), undefined);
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
