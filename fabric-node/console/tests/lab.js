// Commands in the lab.

import { execFileSync, spawn } from "node:child_process";
import { createInterface } from "node:readline";

export const DEADLINE_MS = 60_000;
export const STATE = `/run/fabric-lab/${process.env.FABRIC_LAB}`;

export const run = (program, args, input) =>
    execFileSync(program, args, { input, encoding: "utf8", stdio: "pipe", timeout: 5 * DEADLINE_MS, maxBuffer: Infinity });

export const lab = (...args) => run("deploy/lab.sh", ["--id", process.env.FABRIC_LAB, ...args]);

export const apply = (objects) => run("fabricctl", ["apply", "-f", "-"], objects.map((it) => JSON.stringify(it)).join("\n---\n"));

export const curl = (workload, url) => lab("workload", workload, "--", "curl", "-q", "-fs", "--noproxy", "*", "--max-time", "30", url);

/** Starts `fabricctl console` until the test ends. */
export async function startConsole(test, flags = []) {
    const server = spawn("fabricctl", [...flags, "console"], { stdio: ["ignore", "pipe", "inherit"] });
    test.after(() => server.kill());
    for await (const url of createInterface(server.stdout)) return { url, server };
    throw new Error("fabricctl console printed no URL");
}
