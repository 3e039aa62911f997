// Policies, chains and quotas in the panels, and chain steps in the table of drops.

import assert from "node:assert/strict";
import { before } from "node:test";
import { browserSuite, flow, follow, pageTest, rewrite, see, simulateFlows } from "./browser.js";
import { apply } from "./lab.js";

const domain = "rules";
const policy = (name, spec) => ({ kind: "SecurityPolicy", domain, name, spec: { appliesTo: {}, ingress: [{ action: "allow" }], ...spec } });
const chain = (name, spec) =>
    ({ kind: "Chain", domain, name, spec: { appliesTo: {}, steps: [{ function: "builtin/dscp-mark", config: { dscp: 8 } }], ...spec } });
const stored = (object) => ({ ...object, status: { conditions: [], author: "root@fab1", stamp: "2026-01-01T00:00:00Z" } });
const add = (page, object) => rewrite(page, `v1/domains/${domain}/${object.kind}`, (all) => [...all, stored(object)]);
const names = (page, section) => page.getByRole("region", { name: section }).locator(".item strong").allTextContents();

browserSuite("policies", () => {
    before(() => apply([
        { kind: "Domain", name: domain, spec: { defaultPolicy: "deny" } },
        { kind: "Network", domain, name: "lan", spec: { subnets: ["10.7.0.0/24"] } },
        { kind: "Endpoint", domain, name: "web", spec: { network: "lan", labels: { app: "web" } } },
        policy("a-low", { priority: 0 }),
        policy("p9", { appliesTo: { matchLabels: { app: "web" } } }),
        policy("p10", { appliesTo: { matchExpressions: [{ key: "tier", operator: "NotIn", values: ["test"] }] } }),
        policy("z-high", { priority: 2000 }),
        policy("other", { appliesTo: { matchLabels: { app: "db" } } }),
        chain("mark", { direction: "egress" }),
        chain("audit"),
        chain("unused", { appliesTo: { matchExpressions: [{ key: "app", operator: "DoesNotExist" }] } }),
    ]));

    pageTest("an endpoint lists its policies and chains in order", async (page) => {
        await add(page, policy("guard", { priority: 1, protected: true }));
        await add(page, chain("watch", { protected: true }));
        await page.goto(`#/topology?domain=${domain}&selected=Endpoint/web`);
        await page.getByRole("button", { name: "z-high" }).click();
        await see(page, "aside pre", "priority: 2000");
        await page.goBack();
        await see(page, "aside .item", /1\. guard protected/);
        await see(page, "aside .item", /1\. watch protected/);
        assert.deepEqual(await names(page, "Security policies"), ["guard", "z-high", "p10", "p9", "a-low"]);
        assert.deepEqual(await names(page, "Chains"), ["watch", "audit", "mark"]);
    });

    pageTest("chains do not run on an appliance", async (page) => {
        await add(page, chain("firewall", { steps: [{ appliance: { instances: [{ in: "web", out: "web" }] } }] }));
        await page.goto(`#/topology?domain=${domain}&selected=Endpoint/web`);
        await see(page, "aside .notice", "appliance's port");
    });

    pageTest("5000 policies are paged and filtered", async (page) => {
        const many = Array.from({ length: 5000 }, (_, priority) => stored(policy(`rule-${priority}`, { priority })));
        await rewrite(page, `v1/domains/${domain}/SecurityPolicy`, () => many);
        await page.goto(`#/topology?domain=${domain}&selected=Endpoint/web`);
        await page.getByRole("button", { name: "4,990 left" }).click();
        assert.equal((await names(page, "Security policies")).length, 110);
        assert.ok(await page.locator("*").count() < 1000);
        await page.getByLabel("Filter by name").fill("rule-12");
        await see(page, "aside .item", "3,701. rule-1299");
    });

    pageTest("a rule that rejects, with exceptions", async (page) => {
        await add(page, policy("private", { egress: [{ action: "reject", to: { cidrs: ["10.0.0.0/8"], except: ["10.7.0.0/24", "10.8.0.0/24"] } }] }));
        await simulateFlows(page, [flow("10.7.0.2 web", "10.9.0.1", "tcp/22", {
            state: "dropped", reason: "policy", rules: [{ direction: "egress", allows: false, policy: "private", index: 0 }],
        })]);
        await page.goto(`#/drops?domain=${domain}`);
        await see(page, "tbody tr", "private egress[0]: denied");
        await follow(page, "private");
        await see(page, "aside pre", /- action: reject\n {6}to:\n {8}cidrs: \[10.0.0.0\/8\]\n {8}except: \[10.7.0.0\/24, 10.8.0.0\/24\]/);
    });

    pageTest("a domain shows its quota", async (page) => {
        await page.goto(`#/topology?domain=${domain}&selected=Domain/${domain}`);
        await see(page, "aside h2", domain);
        assert.equal(await page.locator(".quota").count(), 0);
        const quota = [["endpoints", 3, 500], ["networks", 4, 4], ["rules", 1200, 1000], ["floatingIPs", 0, 0]]
            .map(([resource, used, limit]) => ({ resource, used, limit }));
        await rewrite(page, `v1/domains/${domain}/Domain`, (all) => all.map((it) => ({ ...it, status: { ...it.status, quota } })));
        await page.reload();
        await see(page, ".quota", /endpoints 3 of 500networksfull 4 of 4rulesexceeded 1,200 of 1,000/);
    });

    pageTest("a drop by a function names its step, as text", async (page) => {
        const markup = '<img src="x" onerror="alert(1)"><b>&amp;</b>';
        await simulateFlows(page, ["ads.example.com", markup, "long".repeat(60), null].map((name) => flow("10.7.0.2 web", "10.7.0.1", "udp/53", {
            state: "dropped", reason: "function", step: { chain: "audit", index: 0, name: "builtin/dns-filter", blocked_name: name },
        })));
        await page.goto(`#/drops?domain=${domain}`);
        await follow(page, "audit");
        await see(page, "aside h2", "audit");
        await page.goBack();
        await see(page, "tbody tr", "builtin/dns-filter in audit steps[0]blocked ads.example.com");
        assert.deepEqual(await page.locator("bdi").allTextContents(), ["ads.example.com", markup, "long".repeat(60)]);
        assert.equal(await page.locator("main :is(img, b)").count(), 0);
    });
});
