// Every view, as an admin of a healthy cluster.

import assert from "node:assert/strict";
import { box, browserSuite, flow, follow, pageTest, rewrite, see, simulateFlows, submit } from "./browser.js";
import { apply, holdConnection, keepRunning, lab } from "./lab.js";

/** The names of the boxes on the traced path, in the order of their steps. */
async function tracedBoxes(page) {
    const boxes = await page.locator(".box.marked").evaluateAll((all) =>
        all.map((it) => [".step", ".name"].map((part) => it.querySelector(part).textContent)));
    // The source shares its step with its network, which precedes it in the document.
    return boxes.reverse().sort(([a], [b]) => a - b).map(([, name]) => name);
}

browserSuite("views", () => {
    pageTest("nodes and paths", async (page) => {
        await page.goto("#/nodes");
        await see(page, ".tile", "3 of 3");
        await page.locator(".matrix td", { hasText: " ms" }).nth(5).waitFor();
        await see(page, ".list tr", /fab2.*192\.0\.2\.2.*live\d+\.\d+\.\d+.*now\d+ days left/);
    });

    pageTest("nodes with problems come first", async (page) => {
        const healthy = { state: "live", anchor: false, version: "1.2.3", addresses: [], last_contact_s: 0, certificate_left_s: 7200, endpoints: 0, alarms: [] };
        await page.route("v1/nodes", (route) => route.fulfill({ json: [
            { ...healthy, name: "a", anchor: true },
            { ...healthy, name: "b", endpoints: 1200, alarms: [{ name: "peer-refused", message: "<b>c</b>" }] },
            { ...healthy, name: "c", state: "dead", last_contact_s: 300, certificate_left_s: 0, endpoints: null, alarms: null },
            { ...healthy, name: "d", state: "dead", last_contact_s: null, certificate_left_s: null, endpoints: null, alarms: null },
        ] }));
        await page.goto("#/nodes");
        await see(page, ".list", "1.2.3");
        assert.deepEqual(await page.locator(".list td").allTextContents(), [
            "c ", "dead", "1.2.3", "5 minutes ago", "unknown", "expired", "unknown",
            "d ", "dead", "1.2.3", "unknown", "unknown", "unknown", "unknown",
            "b ", "live", "1.2.3", "now", "1,200", "2 hours left", "peer-refused<b>c</b>",
            "a anchor", "live", "1.2.3", "now", "0", "2 hours left", "none",
        ]);
    });

    pageTest("a session with a silent host does not count as encrypted", async (page) => {
        const peers = [["live", "unknown"], ["dead", "up"], ["dead", "unknown"], ["live", "down"]]
            .map(([state, path]) => ({ name: `${state}-${path}`, state, path, rtt_us: null, path_mtu: 1500, encryption: "encrypted" }));
        const matrix = { nodes: [{ name: "fab1", peers }], partial: true, unreachable: peers.map(({ name }) => name) };
        await page.route("v1/peers", (route) => route.fulfill({ json: peers }));
        await page.route("v1/paths", (route) => route.fulfill({ json: matrix }));
        await page.goto("#/nodes?node=fab1");
        await see(page, ".matrix", "down");
        const cells = await page.locator(".matrix td[class]").allTextContents();
        assert.deepEqual(cells, ["not probed", "upMTU 1500encrypted", "down", "not probedencrypted"]);
        await see(page, ".tile", /Encrypted.*2 of 4/);
    });

    pageTest("topology, search and details", async (page) => {
        await page.goto("");
        await page.getByRole("combobox").selectOption("shop");
        await see(page, ".box", /db.*fab3 · 10\.1\.1\.11/);
        assert.equal(await page.locator(".box").count(), 10);
        assert.equal(await page.locator(".link").count(), 12);
        await submit(page, { Search: "app=web fab3" });
        assert.deepEqual(await page.locator(".box.marked .name").allTextContents(), ["web-2"]);
        await box(page, "Router/core").press("Enter");
        await see(page, "aside h2", "core");
        await see(page, ".box:focus", "core");
        await box(page, "Endpoint/backup").click();
        await page.reload();
        await see(page, "aside .notice", "NotAttached");
    });

    pageTest("BGP and EVPN routes", async (page) => {
        const addStatus = (kind, status) => rewrite(page, `**/v1/domains/shop/${kind}`, (objects) =>
            objects.map((object) => ({ ...object, status: { ...object.status, ...status } })));
        const routes = [{ prefix: "0.0.0.0/0", next_hops: ["via fe80::1 dev <b>up0"] }, { prefix: "10.0.0.0/8", next_hops: [] }];
        await addStatus("Gateway", { active: "fab1,fab2", bgp: [
            { name: "fab1", announced: ["203.0.113.11/32"], standby: [], learned_routes: routes, learned_count: 40 },
            { name: "fab3", announced: [], standby: ["203.0.113.11/32"], learned_routes: [], learned_count: 0 },
        ] });
        await addStatus("Network", { evpn: {
            hosts: [{ name: "fab2", announced: 1, learned: 101, vteps: ["10.255.0.1"] }],
            machines: Array(101).fill({ mac: "02:00:00:00:00:01", vtep: "10.255.0.1", addresses: ["10.1.0.200"] }),
        } });
        await page.goto("#/topology?domain=shop&selected=Gateway/out");
        await see(page, ".box", "nat on fab1, fab2");
        await see(page, "section", /fab1.*2 shortest.*announced203\.0\.113\.11.*40 routes.*dev <b>up0.*unreachable/);
        await see(page, "section", /fab3last resort203\.0\.113\.11.*0 routes/);
        await box(page, "Network/front").click();
        await see(page, "section", "fab2 announces 1 MAC, has learned 101VTEP 10.255.0.1");
        await see(page, "section", /100 of 101.*:01 behind 10\.255\.0\.110\.1\.0\.200/);
    });

    pageTest("pan and zoom", async (page) => {
        await page.goto("#/topology?domain=shop");
        const place = () => box(page, "Router/core").boundingBox();
        const fitted = await place();
        await page.mouse.move(100, 200);
        await page.mouse.down();
        await page.mouse.move(200, 200);
        await page.mouse.up();
        assert.equal(Math.round((await place()).x - fitted.x), 100);
        await page.keyboard.press("+");
        assert.ok((await place()).width > fitted.width);
        await page.getByRole("button", { name: "Fit" }).click();
        assert.deepEqual(await place(), fitted);
    });

    pageTest("allowed trace", async (page) => {
        await page.goto("#/trace?domain=shop");
        await submit(page, { Source: "nobody", Destination: "db", Protocol: "tcp/5432" });
        await see(page, "[role=alert]", "nobody");
        await submit(page, { Source: "web-1" });
        await see(page, "h2 .badge", "Allowed");
        assert.deepEqual(await tracedBoxes(page), ["web-1", "front", "core", "back", "db"]);
        assert.equal(await page.locator(".link.traced").count(), 4);
    });

    pageTest("inbound trace with a path for each backend", async (page) => {
        await page.goto("#/trace?domain=shop&source=203.0.113.1&destination=203.0.113.33&protocol=tcp/80");
        for (const [index, backend] of ["web-1", "web-2"].entries()) {
            await page.getByLabel("Path").selectOption({ index });
            assert.match((await tracedBoxes(page)).join(" "), new RegExp(`^203.0.113.1 .*web .*${backend}$`));
        }
    });

    pageTest("outbound trace", async (page) => {
        await page.goto("#/trace?domain=shop&source=db&destination=203.0.113.1&protocol=tcp/80");
        await see(page, "h2 .badge", "Allowed");
        assert.deepEqual(await tracedBoxes(page), ["db", "back", "core", "out", "203.0.113.1"]);
    });

    pageTest("live trace", async (page, test) => {
        keepRunning(test, "shop-web-1", "ping", "-i", "0.1", "10.1.0.12");
        await page.goto("#/trace?domain=shop&source=web-1&destination=web-2&protocol=icmp&live=true");
        await see(page, ".steps li", /\d+ packets?/);
        assert.deepEqual(await tracedBoxes(page), ["web-1", "front", "web-2"]);
    });

    pageTest("flows appear and are filtered", async (page, test) => {
        await page.goto("#/flows?domain=shop&port=9");
        await see(page, ".placeholder", "No connections");
        await submit(page, { Port: "80", From: "db" });
        holdConnection(test, "shop-db", "http://203.0.113.1");
        await see(page, "tbody tr", /db 10\.1\.1\.11.*as +203\.0\.113\.11.*203\.0\.113\.1:80/);
    });

    pageTest("a drop leads to its trace and to the change", async (page) => {
        await page.goto("#/drops?domain=shop&from=web-1&to=db&reason=policy");
        await see(page, ".placeholder", "No recent drops");
        assert.throws(() => lab("workload", "shop-web-1", "--", "ping", "-c", "3", "-i", "0.1", "-W", "0.1", "10.1.1.11"));
        await see(page, "tbody tr", "db ingress[1]: denied");
        await follow(page, "Trace");
        await follow(page, "SecurityPolicy/db created by");
        await see(page, "ins", "action: deny");
        await page.goBack();
        await see(page, ".box.Dropped", "fab3");
    });

    pageTest("drops are filtered by reason, also beyond the first rows", async (page) => {
        await simulateFlows(page, Array.from({ length: 4001 }, (_, index) =>
            flow("10.1.0.11 web-1", "10.1.1.11 db", "tcp/22", { state: "dropped", reason: index === 3000 ? "mtu" : "policy" })));
        await page.goto("#/drops?domain=shop&reason=pol");
        await see(page, ".notice", "Showing only 200");
        await submit(page, { Reason: "MTU" });
        await page.reload();
        await see(page, ".notice", "latest 4,000 drops");
        assert.deepEqual(await page.locator("tbody .badge").allTextContents(), ["mtu"]);
    });

    pageTest("control characters are escaped", async (page) => {
        const metadata = { sshKeys: ["a\u202eb"], userData: "c\u009bd" };
        await rewrite(page, "**/v1/domains/shop/Endpoint", (objects) =>
            objects.map((object) => ({ ...object, spec: { ...object.spec, metadata, description: "e\u2067f" } })));
        await page.goto("#/topology?domain=shop&selected=Endpoint/backup");
        await see(page, "aside p", "e\\u2067f");
        assert.doesNotMatch(await page.content(), /[\u202e\u009b\u2067]/);
    });

    pageTest("markup stays text in details and diffs", async (page) => {
        const markup = '<img src="x" onerror="alert(1)"><script>alert(2)</script><b>&amp;</b>';
        for (const description of ["plain", markup]) {
            apply([{ kind: "Router", domain: "shop", name: "core", spec: { networks: ["front", "back"], description } }]);
        }
        const injected = page.locator("main :is(img, script, b)");
        await page.goto("#/topology?domain=shop&selected=Router/core");
        await see(page, "aside p", markup);
        assert.equal(await injected.count(), 0);
        await follow(page, "History");
        await page.locator("summary").first().press("Enter");
        assert.equal(await page.locator("del").textContent(), "- description: plain\n");
        assert.equal(await page.locator("ins").textContent(), `+ description: ${markup}\n`);
        assert.equal(await injected.count(), 0);
    });
});
