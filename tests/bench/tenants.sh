# shellcheck shell=bash
# tests/bench.sh tenants: whether a tenant waits for its domain's size, for the host's other ports or for another tenant.
# tenants.py takes the samples, except those of migrations.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly TENANT_GOALS=(
    'add_ms - - CNI ADD in a domain of 10 endpoints, ms'
    'endpoints <= 1.5 CNI ADD in a domain of 20,000 endpoints / of 10'
    'interfaces <= 1.5 CNI ADD with 500 interfaces on the host / with 5'
    'own_interfaces <= 1.5 the same if they are all in the network of the container'
    'add_alone_ms - - CNI ADD alone, p99, ms'
    'add_routes <= 3 CNI ADD beside router edits / alone, p99'
    'add_labels <= 3 CNI ADD beside 5,000 endpoints per apply / alone, p99'
    'add_rules <= 3 CNI ADD beside 20,000 rules per apply / alone, p99'
    'add_flood <= 3 CNI ADD beside an API flood / alone, p99'
    'edit_alone_ms - - policy edit alone, p99, ms'
    'edit_routes <= 3 policy edit beside router edits / alone, p99'
    'edit_labels <= 3 policy edit beside 5,000 endpoints per apply / alone, p99'
    'edit_rules <= 3 policy edit beside 20,000 rules per apply / alone, p99'
    'edit_flood <= 3 policy edit beside an API flood / alone, p99'
    'pause_ms - - pause of a migration with 100 connections, ms'
    'pause <= 5 pause of a migration with 100,000 connections / with 100'
    'migration_lost <= 0 connections lost in all rounds'
)
readonly TENANT_ROWS=(endpoints interfaces neighbour migration)

tenants_usage() {
    cat <<'USAGE'
usage: tests/bench.sh tenants [--rounds 3] [--rows ROW,…] [--json FILE] [--markdown FILE]
Measures how container starts, policy edits and migrations depend on sizes and on another tenant's work, and prints the
median of the rounds beside each goal.
--rows  only these: endpoints, interfaces, neighbour, migration
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

tenants() {
    local json='' markdown='' rows=''
    rounds=3
    prepare_rows tenants "${TENANT_ROWS[*]}" "$@"
    trap workloads_clean_up EXIT
    measure_rows tenants "${TENANT_ROWS[@]}"
    report_goals '{}' "${TENANT_GOALS[@]}"
}

tenants_endpoints() { tenants_sample endpoints; }
tenants_interfaces() { tenants_sample interfaces; }
tenants_neighbour() { tenants_sample neighbour; }

tenants_sample() {
    lab up --hosts 2 --empty >&2
    FABRIC_LAB=$id PYTHONPATH=$repo/tests python3 -B "$repo/tests/bench/tenants.py" "$1" "$rounds" >>"$samples"
}

tenants_migration() {
    local host size
    build_tools
    for size in 100 100000; do
        lab up --hosts 3 --empty >&2
        for host in fab1 fab2 fab3; do
            # An endpoint may use a quarter of the table.
            sed -i '/^\[datapath\]/a connections = 524288' "/run/fabric-lab/$id/$host/config.toml"
            lab stop "$host" >&2
            lab start "$host" >&2
        done
        "$load_tool" workloads migration --size "$size" --lab "$id" --rounds "$rounds" >"$samples.$size"
        lab down >&2
    done
    paste "$samples".{100,100000} |
        awk '$1 == "migration_ms" { print "pause_ms", $2; print "pause", $4 / $2; next } { print $1, $2 + $4 }' >>"$samples"
}
