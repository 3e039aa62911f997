#!/usr/bin/env bash
# Runs fabric-node/console/tests against a lab. Needs root and `deploy/setup.sh --for tests`.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=deploy/lab/say.sh
source deploy/lab/say.sh
readonly TESTS=fabric-node/console/tests
export FABRIC_LAB=t$$-console

lab() { deploy/lab.sh --id "$FABRIC_LAB" "$@"; }

lab up
trap 'undisturbed; lab down' EXIT
lab exec fab1 -- fabricctl apply --wait -f "$TESTS/shop.yaml"
# Nothing is attached on fab1: Chromium aborts its requests when the interfaces of its host change.
lab attach fab2 shop/web-1
lab attach fab3 shop/web-2
lab attach fab3 shop/db

# Inside fab1, a viewer's console reaches the HTTPS API, and the browser reaches nothing but the lab.
# Each step has its own deadline. The timeout only ends a hang: beside the scenarios, the tests take five times as long as alone.
TMPDIR=/run/fabric-lab/$FABRIC_LAB lab exec fab1 -- timeout --verbose --foreground 2400 node --test-reporter tap "$TESTS/main.js" | awk '
    { print }
    /^# (pass|fail|cancelled) / { count[$2] = $3 }
    END { printf "test result: done. %d passed; %d failed; 0 ignored\n", count["pass"], count["fail"] + count["cancelled"] }'
