// Drives the console in headless Chromium.

import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import { chromium } from "playwright-core";
import { DEADLINE_MS, run, startConsole } from "./lab.js";

let browser;

export function browserSuite(name, define) {
    describe(name, () => {
        before(async () => {
            browser = await chromium.launch({ executablePath: run("which", ["chromium"]).trim(), args: ["--disable-gpu", "--disable-quic"] });
        });
        after(() => browser?.close());
        define();
    });
}

/** A test with its own page and server. It also fails on a script error, a CSP violation or a request for another URL. */
export function pageTest(name, body, flags) {
    it(name, async (test) => {
        const { url, server } = await startConsole(test, flags);
        const page = await browser.newPage({ baseURL: url, viewport: { width: 1360, height: 760 } });
        const faults = [];
        page.setDefaultTimeout(DEADLINE_MS);
        page.on("pageerror", (error) => faults.push(error.stack));
        page.on("request", (request) => request.url().startsWith(url) || faults.push(request.url()));
        page.on("console", (message) => /Content Security Policy|Refused to|Error: </.test(message.text()) && faults.push(message.text()));
        try {
            await body(page, test, server);
            assert.deepEqual(faults, []);
        } catch (error) {
            console.error(faults, (await page.innerText("body")).slice(0, 2000));
            throw error;
        } finally {
            await saveScreenshots(page, name.replace(/\W+/g, "-"));
            await page.close();
        }
    });
}

/** Waits until a matching element has the text. */
export const see = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

export const box = (page, id) => page.locator(`.box[data-key="${id}"]`);

export const follow = (page, name) => page.locator("main").getByRole("link", { name }).first().click();

/** The lines of each edge's label, by the edge's ID. */
export async function labels(page) {
    await page.locator(".label").first().waitFor();
    return Object.fromEntries(await page.locator(".label").evaluateAll((all) =>
        all.map((label) => [label.dataset.key, [...label.querySelectorAll("text")].map((line) => line.textContent).join(", ")])));
}

/** Edits the answers to the requests whose URL matches. */
export const rewrite = (page, url, edit) => page.route(url, async (route) => route.fulfill({ json: edit(await (await route.fetch()).json()) }));

/** Answers the requests for connections and drops. */
export const simulateFlows = (page, flows, coverage) => page.route(/\/v1\/.*\/flows/, (route) => {
    const { dropped, limit } = Object.fromEntries(new URL(route.request().url()).searchParams);
    const listed = flows.filter(({ state }) => (state === "dropped") === (dropped === "true"));
    return route.fulfill({ json: { flows: listed.slice(0, limit), more: listed.length > limit, partial: false, unreachable: [], ...coverage } });
});

/** A flow between ends written as `ADDRESS` or `ADDRESS NAME`. */
export function flow(from, to, service, fields) {
    const [protocol, port = 7] = service.split("/");
    const end = (text, number) => ({ address: text.split(" ")[0], name: text.split(" ")[1] ?? null, port: Number(number) });
    const rest = { last_seen: "2026-01-01T00:00:00Z", hosts: ["fab2"], state: "established", sent: null, received: null, rules: [] };
    return { protocol, source: end(from, 40000), destination: end(to, port), ...rest, ...fields };
}

/** Fills fields by their labels, and presses Enter. */
export async function submit(page, fields) {
    for (const [label, value] of Object.entries(fields)) await page.getByLabel(label, { exact: true }).fill(value);
    await page.keyboard.press("Enter");
}

async function saveScreenshots(page, name) {
    const folder = process.env.FABRIC_SCREENSHOTS;
    for (const colorScheme of folder ? ["light", "dark"] : []) {
        await page.emulateMedia({ colorScheme });
        await page.screenshot({ path: `${folder}/${name}-${colorScheme}.png`, caret: "initial" });
    }
}
