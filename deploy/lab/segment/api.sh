#!/usr/bin/env bash
# The demo's api, which socat runs for each HTTP request. It calls the payment service, and stores the order in Redis.
set -euo pipefail

sed -n '/^\r$/q'
address=$(dig -r +short @10.30.0.1 pay.example.org)
curl -q -fsSk --noproxy '*' --max-time 5 --resolve "pay.example.org:443:$address" https://pay.example.org >/dev/null
stored=$(timeout 5 redis-cli -h 10.30.0.13 set order paid)
printf 'HTTP/1.0 200 OK\r\n\r\npaid at %s, stored %s\n' "$address" "$stored"
