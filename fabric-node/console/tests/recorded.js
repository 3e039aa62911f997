// The traffic history, proposals, DNS names and address sets.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { box, browserSuite, follow, labels, pageTest, rewrite, see } from "./browser.js";
import { DEADLINE_MS, apply, holdConnection, keepRunning, lab, run } from "./lab.js";

const domain = "tiers";
const [NAME, SERVER, FORWARDER] = ["pay.example.org", "203.0.113.1", "192.0.2.1"];
const MARKUP = "<img src=x><b>";
const object = (kind, name, spec) => ({ kind, domain, name, spec });

/** Runs a client of a database and of an outside name, until its connections are recorded. */
async function recordTraffic(test) {
    const forwarder = spawn("dnsmasq", ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", `--address=/${NAME}/${SERVER}`], { stdio: "ignore" });
    test.after(() => forwarder.kill());
    apply([
        { kind: "Domain", name: domain, spec: { defaultPolicy: "allow", trafficHistory: "14d" } },
        object("Network", "lan", { subnets: ["10.8.0.0/24"], dns: { enabled: true, forwarders: [FORWARDER] } }),
        object("Router", "core", { networks: ["lan"] }),
        object("Gateway", "out", { router: "core", mode: "nat", nodes: ["fab2"], interface: "ext0", nextHops: [SERVER], snatAddresses: ["203.0.113.12"] }),
        ...["api", "db"].map((app, index) => object("Endpoint", app, { network: "lan", addresses: [`10.8.0.1${index}`], labels: { app } })),
    ]);
    lab("attach", "fab2", `${domain}/api`);
    lab("attach", "fab3", `${domain}/db`);
    lab("workload", `${domain}-api`, "--", "dig", "-r", "@10.8.0.1", NAME);
    holdConnection(test, `${domain}-api`, `http://${SERVER}`);
    keepRunning(test, `${domain}-api`, "ping", "10.8.0.11");
    keepRunning(test, `${domain}-db`, "bash", "-c", `while sleep 1; do echo >/dev/udp/${SERVER}/514; done`);
    const signal = AbortSignal.timeout(DEADLINE_MS);
    while (JSON.parse(run("fabricctl", ["policy", "traffic", domain, "-o", "json"])).total < 3) await sleep(500, null, { signal });
}

browserSuite("recorded traffic", () => {
    pageTest("real traffic is named, recorded and proposed", async (page, test) => {
        await recordTraffic(test);
        await page.goto(`#/flows?domain=${domain}&port=80`);
        await see(page, "tbody tr", `${NAME} ${SERVER}:80`);
        await follow(page, "Trace");
        await see(page, "aside h2", `api → ${NAME}`);
        await see(page, ".box.Outside", NAME);
        await page.getByRole("link", { name: "Traffic" }).click();
        await box(page, `DNS/${NAME}`).waitFor();

        const queries = [];
        page.on("request", (request) => queries.push(...request.url().match(/(traffic|proposal)\?.*/g) ?? []));
        await page.getByLabel("Period").selectOption("7d");
        await see(page, ".notice", /Nothing was recorded on .*fab3/);
        assert.deepEqual(await labels(page), { "app=api app=db": "icmp", [`app=api DNS/${NAME}`]: "tcp/80", "app=db Outside": "? udp/514" });
        await page.getByRole("button", { name: "Propose policies" }).click();
        assert.doesNotMatch(await page.innerText("aside pre"), /514/);
        await page.getByLabel("Also allow unconfirmed").check();
        await see(page, "aside pre", /pay.example.org[^]*514/);
        const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("button", { name: "Download" }).click()]);
        const file = await text(await download.createReadStream());
        assert.match(file, /^# Nothing was recorded/m);
        assert.match(run("fabricctl", ["apply", "--dry-run", "--since", "7d", "-f", "-"], file), /allow-api[^]*would deny: 0/);
        await box(page, "app=db").click();
        await page.getByRole("button", { name: "Propose policies" }).click();
        await see(page, "aside pre", "514");
        assert.deepEqual(queries, ["traffic?since=7d", ...[false, true].map((it) => `proposal?by=app&since=7d&include_unconfirmed=${it}`)]);
    });

    pageTest("records outlive their endpoint, and show the current rules", async (page) => {
        run("fabricctl", ["delete", "endpoint", "db", "-d", domain]);
        const egress = [{ action: "deny", to: { addressSets: ["banned"] } }, { action: "allow", to: { dnsNames: ["*.example.net"] } }];
        apply([object("AddressSet", "banned", { cidrs: [`${SERVER}/32`] }), object("SecurityPolicy", "guard", { appliesTo: { matchLabels: { app: "api" } }, egress })]);
        await page.goto(`#/traffic?domain=${domain}&period=all`);
        assert.deepEqual(await labels(page), { "app=api app=db": "icmp", [`app=api DNS/${NAME}`]: "✕ tcp/80", "app=db Outside": "? udp/514" });
        await page.getByRole("button", { name: "1 record, 1 denied now" }).click();
        await see(page, ".flow", "tcp confirmed");
        await follow(page, "guard");
        await see(page, "aside pre", /addressSets: \[banned\][^]*dnsNames: \[\*.example.net\]/);
        await follow(page, "banned");
        await see(page, "aside pre", `${SERVER}/32`);
    });

    pageTest("a missing or partial history is explained, as text", async (page) => {
        await page.goto("#/traffic?domain=shop&period=1h");
        await see(page, ".notice.plain", "Add trafficHistory: 14d");
        await rewrite(page, /\/v1\/.*\/traffic/, ({ connections, gaps: [gap] }) => ({
            connections: connections.map((it) => ({ ...it, destination: { ...it.destination, labels: {}, dns_name: MARKUP } })),
            total: 5000,
            gaps: [{ ...gap, reason: "unreachable", hosts: ["fab9"] }],
        }));
        await rewrite(page, /\/proposal/, (proposal) => ({ ...proposal, yaml: MARKUP, warnings: [MARKUP] }));
        await page.goto(`#/traffic?domain=${domain}&period=24h&selected=proposal`);
        for (const note of ["No answer from fab9", "3 of 5,000 records"]) await see(page, ".notice", note);
        for (const selector of [".box", "aside .notice", "aside pre"]) await see(page, selector, MARKUP);
        await box(page, "Deleted").waitFor();
    });
});
