#!/usr/bin/env bash
# Validates the OpenAPI document, and compares a lab's API with it. Needs root and `deploy/setup.sh --for tests`.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
id=t$$-openapi venv=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/openapi
lab() { "$here/../../deploy/lab.sh" --id "$id" "$@"; }

/usr/bin/python3 -m venv "$venv"
"$venv/bin/pip" install --quiet -r "$here/requirements.txt"
lab up --hosts 2
cd "/run/fabric-lab/$id"
# Some operations need the socket, which schemathesis cannot use.
ip netns exec "$id-fab1" socat TCP-LISTEN:80,bind=127.0.0.1,fork UNIX:fab1/api.sock &
trap 'kill $!; lab down' EXIT
export no_proxy=127.0.0.1
lab exec fab1 -- curl -fsS --retry 5 --retry-connrefused -O http://127.0.0.1/v1/openapi.json
"$venv/bin/openapi-spec-validator" openapi.json
lab exec fab1 -- "$venv/bin/schemathesis" --config-file "$here/schemathesis.toml" run openapi.json --url http://127.0.0.1 \
    --seed 1 --max-examples 10 --phases examples,coverage,fuzzing
