// Commands in the lab.

import { execFileSync, spawn } from "node:child_process";
import { createInterface } from "node:readline";

export const DEADLINE_MS = 60_000;
export const STATE = `/run/fabric-lab/${process.env.FABRIC_LAB}`;

export const run = (program, args, input) =>
    execFileSync(program, args, { input, encoding: "utf8", stdio: "pipe", timeout: 5 * DEADLINE_MS, maxBuffer: Infinity });

export const lab = (...args) => run("deploy/lab.sh", ["--id", process.env.FABRIC_LAB, ...args]);

export const apply = (objects) => run("fabricctl", ["apply", "-f", "-"], objects.map((it) => JSON.stringify(it)).join("\n---\n"));

/** Runs a command in a workload until the test ends. Tests need this for connections, which expire from conntrack when idle or closed. */
export function keepRunning(test, workload, ...command) {
    const child = spawn("ip", ["netns", "exec", `${process.env.FABRIC_LAB}-${workload}`, ...command], { stdio: ["ignore", "ignore", "inherit"] });
    test.after(() => child.kill());
}

/** Keeps one HTTP connection open until the test ends. It sends a request each second, because the server closes idle connections. */
export const holdConnection = (test, workload, url) =>
    keepRunning(test, workload, "curl", "-q", "-fsS", "--noproxy", "*", "--rate", "1/s", `${url}/[1-1000]`);

/** Starts `fabricctl console` until the test ends. */
export async function startConsole(test, flags = []) {
    const server = spawn("fabricctl", [...flags, "console"], { stdio: ["ignore", "pipe", "inherit"] });
    test.after(() => server.kill());
    for await (const url of createInterface(server.stdout)) return { url, server };
    throw new Error("fabricctl console printed no URL");
}
