// The server's guards, and the console of a viewer and of a monitor.

import assert from "node:assert/strict";
import { before, it } from "node:test";
import { browserSuite, pageTest, see } from "./browser.js";
import { STATE, run, startConsole } from "./lab.js";

const IDENTITY = `${STATE}/viewer.pem`;
const MONITOR = `${STATE}/monitor.pem`;

browserSuite("access", () => {
    before(() => run("fabricctl", ["user", "create", "vera", "--role", "viewer", "--domain", "shop", "--out", IDENTITY]));
    before(() => run("fabricctl", ["user", "create", "mona", "--role", "monitor", "--out", MONITOR]));

    it("only GET with the secret is served", async (test) => {
        const { url } = await startConsole(test);
        const status = async (path, method) => (await fetch(new URL(path, url), { method })).status;
        const wrongSecret = url.replace(/.\/$/, (end) => (end === "a/" ? "b/" : "a/"));
        assert.match((await fetch(url)).headers.get("content-security-policy"), /default-src 'self'/);
        for (const path of ["/", "/main.js", "/v1/status", wrongSecret, `${wrongSecret}v1/status`]) {
            assert.equal(await status(path, "GET"), 403, path);
        }
        const object = "v1/domains/shop/endpoints/backup";
        for (const method of ["POST", "PUT", "PATCH", "DELETE"]) assert.equal(await status(object, method), 405, method);
        assert.equal(await status(object, "GET"), 200);
    });

    pageTest("the header names the caller, if the node can tell", async (page) => {
        await page.goto("");
        await see(page, "header", "Signed in as root (admin)");
        await page.route("v1/whoami", (route) => route.fulfill({ status: 404 }));
        await page.reload();
        await see(page, "header", /NodesRead-only, through fab1/);
    });

    pageTest("a viewer sees only its domain", async (page) => {
        for (const [route, selector, text] of [
            ["", ".box", "web-1"],
            ["", "header", "Signed in as vera (viewer)"],
            ["#/trace?source=web-1&destination=db&protocol=tcp/5432", "h2 .badge", "Allowed"],
            ["#/flows?port=9", ".placeholder", "No connections"],
            ["#/traffic", ".box", "db"],
            ["#/topology?selected=Endpoint/db", "aside .item", "priority 1000"],
            ["#/history", "summary", "Router/core"],
            ["#/topology?domain=red", "[role=alert]", "vera"],
            ["#/nodes", ".placeholder", "admin role"],
        ]) {
            await page.goto(route);
            await see(page, selector, text);
        }
        assert.deepEqual(await page.locator("header option").allTextContents(), ["shop"]);
    }, ["--api", "https://192.0.2.1", "--identity", IDENTITY]);

    pageTest("a monitor sees the nodes", async (page) => {
        await page.goto("#/nodes");
        await see(page, "header", "Signed in as mona (monitor)");
        await see(page, ".list tr", "fab2");
        await see(page, ".placeholder", "Paths need the admin role");
    }, ["--api", "https://192.0.2.1", "--identity", MONITOR]);
});
