// The files of deploy/monitoring against the metrics of real daemons.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { STATE, run } from "./lab.js";

const SUFFIXES = { gauge: [""], counter: ["_total"], histogram: ["_bucket", "_sum", "_count"] };

describe("monitoring", () => {
    for (const file of ["alerts.yml", "dashboard.json"]) {
        it(`${file} uses only exported metrics`, () => {
            const text = run("curl", ["-q", "-fs", "--noproxy", "*", "--unix-socket", `${STATE}/fab1/api.sock`, "http://localhost/metrics"]);
            const exported = [...text.matchAll(/^# TYPE (\w+) (\w+)$/gm)].flatMap(([, name, type]) => SUFFIXES[type].map((end) => name + end));
            const used = readFileSync(`deploy/monitoring/${file}`, "utf8").match(/fabric_\w+/g);
            assert.deepEqual(used.filter((name) => !exported.includes(name)), []);
        });
    }
});
