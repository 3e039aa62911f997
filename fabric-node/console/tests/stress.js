// Large answers and failures. This suite stops a host, so it runs last.

import assert from "node:assert/strict";
import { box, browserSuite, follow, pageTest, see, submit } from "./browser.js";
import { apply, keepRunning, lab } from "./lab.js";

const ENDPOINTS = process.env.FABRIC_LONG ? 10_000 : 1000;

function largeDomain(domain) {
    const networks = ["a", "b", "c", "d"];
    return [
        { kind: "Domain", name: domain, spec: { defaultPolicy: "allow" } },
        { kind: "Router", domain, name: "core", spec: { networks } },
        ...networks.map((name, index) => ({ kind: "Network", domain, name, spec: { subnets: [`fd0${index}::/64`] } })),
        ...Array.from({ length: ENDPOINTS }, (_, index) => ({ kind: "Endpoint", domain, name: `vm-${index}`, spec: { network: networks[index % 4] } })),
    ];
}

browserSuite("stress", () => {
    pageTest("a large domain is grouped", async (page) => {
        apply(largeDomain("large"));
        const last = `vm-${ENDPOINTS - 1}`;
        await page.goto("#/history?domain=large");
        await see(page, ".notice", "Older changes");
        await page.goto("#/topology?domain=large");
        await box(page, "Endpoints:Network/a").click();
        await see(page, "aside h2", `${(ENDPOINTS / 4).toLocaleString("en")} objects`);
        assert.ok(await page.locator("*").count() < 1000);
        await submit(page, { Search: last });
        await box(page, `Endpoint/${last}`).click();
        await follow(page, "Trace from");
        await submit(page, { Destination: "vm-500", Protocol: "icmp" });
        await see(page, ".box.marked", last);
    });

    pageTest("many flows are capped", async (page, test) => {
        keepRunning(test, "shop-web-1", "bash", "-c", "while sleep 1; do for port in {1000..1300}; do echo >/dev/udp/10.1.0.12/$port; done; done");
        await page.goto("#/flows?domain=shop");
        await see(page, ".notice", "Showing only 200");
    });

    pageTest("a simulated large cluster shows its faulty path and alarm", async (page) => {
        const peers = Array.from({ length: 100 }, (_, index) => ({ name: `host-${index}`, state: "live", path: "up", rtt_us: 90, path_mtu: 1500 }));
        const nodes = peers.map(({ name }) => ({ name, peers: structuredClone(peers) }));
        nodes[98].peers[77].path = "down";
        Object.assign(nodes[96].peers[95], { path: "unknown", encryption: "no-key" });
        await page.route("v1/paths", (route) => route.fulfill({ json: { nodes, partial: false, unreachable: [] } }));
        await page.route("v1/status", (route) => route.fulfill({ path: "fabric-node/tests/golden/status.json" }));
        await page.goto("#/nodes");
        await see(page, ".notice", "peer-refused");
        await see(page, ".notice", "24 of 100");
        await see(page, ".matrix tr", /^host-98.*down/);
        await see(page, ".matrix tr", /^host-96.*not probed.*no encryption key/);
    });

    pageTest("a stopped host is named", async (page) => {
        lab("stop", "fab3");
        for (const route of ["flows?domain=shop", "trace?domain=shop&source=web-1&destination=db&protocol=tcp/5432", "nodes"]) {
            await page.goto("about:blank");
            await page.goto(`#/${route}`);
            await see(page, ".notice", /no answer from.*fab3/);
        }
        await see(page, ".matrix tr", /^fab3.*no answer/);
    });

    pageTest("a powered-off host is listed without waiting for the paths", async (page) => {
        lab("off", "fab3");
        await page.route("v1/paths", () => {});
        await page.goto("#/nodes");
        await see(page, ".list tr", /^fab3.*(suspect|dead).* agounknown\d+ days leftunknown$/);
        await see(page, ".tile", /Encrypted.*1 of 2/);
    });

    pageTest("a stopped server is reported", async (page, _test, server) => {
        await page.goto("#/flows?domain=shop&host=fab2&port=9");
        await see(page, ".placeholder", "No connections");
        server.kill();
        await see(page, "[role=alert]", "still running");
    });
});
