# shellcheck shell=bash
# The demo of a chain: one apply blocks an HTTPS name of the outside web server on every host.
# shellcheck disable=SC2154 # repo is set by lab.sh

show_chain() {
    local name host
    if (($(cluster_version) < 6)); then
        say "skipping the chain: it needs cluster version 6"
        return
    fi
    echo "One HTTPS name blocked on every host:"
    check "green-job-1 fetches https://ads.example" -- within 30 https green-job-1 ads.example
    check "fabricctl apply -f deploy/examples/chain.yaml" -- fabricctl fab1 apply --wait -f "$repo/deploy/examples/chain.yaml"
    while read -r name _ _ host; do
        check "$name on $host: https://ads.example is reset, https://www.example loads" -- filtered "$name"
    done < <(workloads green)
}

# https WORKLOAD NAME
https() {
    in_workload "$1" curl -q -fksS --noproxy '*' --max-time 5 --connect-to ::203.0.113.1: "https://$2"
}

filtered() {
    within 30 https "$1" www.example && [[ $(https "$1" ads.example 2>&1) == *reset* ]]
}
