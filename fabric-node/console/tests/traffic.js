// The traffic map.

import assert from "node:assert/strict";
import { before } from "node:test";
import { box, browserSuite, flow, follow, labels, pageTest, rewrite, see, simulateFlows } from "./browser.js";
import { STATE, apply, holdConnection, keepRunning, lab, run } from "./lab.js";

const IDENTITY = `${STATE}/editor.pem`;
const [WEB1, WEB2, DB, BACKUP] = ["10.1.0.11 web-1", "10.1.0.12 web-2", "10.1.1.11 db", "10.1.1.12 backup"];
const DROPPED = { state: "dropped", reason: "policy" };

const label = (page, id) => page.locator(`.label[data-key="${id}"]`);

browserSuite("traffic", () => {
    before(() => run("fabricctl", ["user", "create", "ed", "--role", "editor", "--domain", "shop", "--out", IDENTITY]));

    pageTest("real connections and drops are mapped", async (page, test) => {
        holdConnection(test, "shop-db", "http://203.0.113.1");
        await page.goto("#/flows?domain=shop&from=db&port=80");
        await see(page, "tbody tr", "established");
        assert.throws(() => lab("workload", "shop-web-1", "--", "ping", "-c", "3", "-i", "0.1", "-W", "0.1", "10.1.1.11"));
        await page.goto("#/drops?domain=shop&from=web-1&to=db");
        await see(page, "tbody tr", "policy");
        await page.getByRole("link", { name: "Traffic" }).click();
        assert.equal((await labels(page))["app=db Outside"], "tcp/80");
        await label(page, "app=web app=db").click();
        await follow(page, "Trace");
        await see(page, "h2 .badge", "Dropped");
        await page.goBack();
        await see(page, ".flow", /web-1.*db.*icmp policy.*db ingress\[1\]: denied/);
    });

    pageTest("a denied connection counts once", async (page, test) => {
        keepRunning(test, "shop-web-1", "bash", "-c", "while sleep 1; do echo; done >/dev/udp/10.1.1.11/777");
        for (const [view, state] of [["flows", "denied"], ["drops", "policy"]]) {
            await page.goto(`#/${view}?domain=shop&protocol=udp&port=777`);
            await see(page, "tbody .badge", state);
        }
        await page.getByRole("link", { name: "Traffic" }).click();
        await label(page, "app=web app=db").click();
        assert.deepEqual(await page.locator(".flow", { hasText: ":777udp" }).locator(".badge").allTextContents(), ["policy"]);
    });

    pageTest("drops of replies and before NAT belong to their denied connection", async (page) => {
        const via = { address: "203.0.113.34", name: null, port: 80 };
        const denied = flow(WEB1, WEB2, "tcp/80", { state: "denied", original_destination: via });
        await simulateFlows(page, [
            denied,
            flow(WEB1, via.address, "tcp/80", DROPPED),
            flow(WEB2, WEB1, "tcp", { ...DROPPED, source: denied.destination, destination: denied.source }),
            flow(WEB1, WEB2, "icmp/0", { state: "denied" }),
            flow(WEB2, WEB1, "icmp/0", DROPPED),
            flow(WEB1, WEB2, "udp/80", DROPPED),
        ]);
        await page.goto("#/traffic?domain=shop");
        await see(page, "aside .item", "web → web3 flows, 3 denied");
    });

    pageTest("IPv6 probes are not mapped", async (page) => {
        const drop = (from, to, reason, service = "icmpv6") => flow(from, to, service, { state: "dropped", reason });
        await simulateFlows(page, [
            drop("::", "ff02::1:ff00:b", "dad_probe"),
            drop("::", "ff02::16", "multicast"),
            drop("fe80::b web-1", "ff02::2", "policy"),
            drop("fe80::b web-1", "ff02::2", "rogue_server"),
            drop("fe80::b web-1", "ff02::2", "policy", "udp/9"),
            drop("fe80::b web-1", "fe80::c db", "policy"),
        ]);
        await page.goto("#/traffic?domain=shop");
        assert.deepEqual(await labels(page), { "app=web Multicast": "✕ icmpv6, ✕ udp/9", "app=web app=db": "✕ icmpv6" });
        await see(page, "aside .item", "Multicast2 flows");
    });

    pageTest("an editor sees the map", async (page) => {
        await page.goto("#/traffic");
        await box(page, "app=db").click();
        await see(page, "aside .item", "web → db");
    }, ["--api", "https://192.0.2.1", "--identity", IDENTITY]);

    pageTest("every kind of end has a group", async (page) => {
        const via = (address, name) => ({ original_destination: { address, name, port: 80 } });
        await simulateFlows(page, [
            flow("198.51.100.7", WEB1, "tcp/8080", via("203.0.113.33", "web")),
            flow("198.51.100.8", WEB2, "tcp/80", via("203.0.113.34", null)),
            flow(WEB1, WEB2, "icmp"),
            flow(WEB1, DB, "tcp/5432"),
            flow(WEB2, DB, "tcp/5432"),
            flow(WEB2, DB, "tcp/22", DROPPED),
            flow(DB, WEB1, "tcp/80", { state: "denied" }),
            ...[21, 22, 23].map((port) => flow(BACKUP, DB, `tcp/${port}`, DROPPED)),
            flow(WEB1, "10.1.0.1", "udp/53"),
            flow(WEB1, "ff02::fb", "udp/5353", DROPPED),
        ]);
        await page.goto("#/traffic?domain=shop");
        assert.deepEqual(await labels(page), {
            "Outside LoadBalancer/web": "tcp/80",
            "LoadBalancer/web app=web": "tcp/8080",
            "Outside app=web": "tcp/80",
            "app=web app=web": "icmp",
            "app=web app=db": "✕ tcp/22, tcp/5432",
            "app=db app=web": "✕ tcp/80",
            "Network/back app=db": "✕ tcp/21, ✕ 2 more",
            "app=web Internal": "udp/53",
            "app=web Multicast": "✕ udp/5353",
        });
        const dashed = await page.locator(".edge .link").evaluateAll((all) =>
            all.filter((it) => it.computedStyleMap().get("stroke-dasharray").toString() !== "none").length);
        assert.equal(dashed, 3);
        await label(page, "app=web app=db").press("Enter");
        await see(page, "aside h2", "3 flows, 1 denied or dropped");
        await see(page, ".label:focus", "tcp/5432");
        assert.equal(await page.locator(".flow").count(), 3);
    });

    pageTest("the chosen label is kept, and many edges are capped", async (page) => {
        const endpoints = Array.from({ length: 200 }, (_, index) => ({
            kind: "Endpoint", name: `vm-${index}`, status: { conditions: [] },
            spec: { network: "front", labels: { app: `app-${index % 50}`, zone: `zone-${index % 2}` } },
        }));
        const end = (index) => `10.1.0.${index % 200} vm-${index % 200}`;
        await rewrite(page, "v1/domains/shop/Endpoint", () => endpoints);
        const flows = Array.from({ length: 4000 }, (_, index) => flow(end(index), end(index + 1 + Math.floor(index / 1000)), "tcp/443"));
        await simulateFlows(page, flows, { more: true, partial: true, unreachable: ["fab3"] });
        await page.goto("#/traffic?domain=shop");
        await see(page, ".toolbar", "30 of 200 edges");
        await see(page, ".notice", "no answer from fab3.");
        await see(page, ".notice", "latest 4,000");
        await page.getByLabel("Group by label").selectOption("zone");
        await page.reload();
        assert.equal(Object.keys(await labels(page)).length, 4);
        await page.getByLabel("Group by label").selectOption("app");
        await box(page, "app=app-1").press("Enter");
        await see(page, ".toolbar", "8 of 200 edges");
        await label(page, "app=app-1 app=app-5").click();
        await see(page, "aside h2", "app-1 → app-5");
        assert.equal(await page.locator(".edge").count(), 8);
        await page.getByRole("button", { name: "Close" }).click();
        await see(page, ".toolbar", "30 of 200 edges");
    });

    pageTest("a domain without labels is grouped by network", async (page) => {
        await rewrite(page, "v1/domains/shop/Endpoint", (all) => all.map((it) => ({ ...it, spec: { network: it.spec.network } })));
        await simulateFlows(page, [flow(WEB1, DB, "tcp/5432")]);
        await page.goto("#/traffic?domain=shop&label=app&selected=gone");
        assert.deepEqual(await labels(page), { "Network/front Network/back": "tcp/5432" });
    });

    pageTest("an empty domain has no map", async (page) => {
        apply([{ kind: "Domain", name: "vacant", spec: { defaultPolicy: "deny" } }]);
        await page.goto("#/topology?domain=vacant");
        await see(page, ".viewport", "no networks");
        await page.getByRole("link", { name: "Traffic" }).click();
        await see(page, ".placeholder", "No connections or recent drops");
    });
});
