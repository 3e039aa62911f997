# shellcheck shell=bash
# Runs some stages in the background, while the others wait for timers and the kernel. They report last.
# shellcheck disable=SC2154 # logs and selected are set by run.sh

# These use about one CPU at most.
readonly -a SIDE_STAGES=(membership/mesh kernels ansible bgp/traffic vlan/traffic demo guide console reference packages/image)
# These have no deadline in real time, so they can take whatever CPU time is left.
readonly -a IDLE_STAGES=("${LINTS[@]:1}" doc overlay datapath-common fabric-kube clippy)

# The priority of each background stage, and the process group of each priority.
declare -A background=() groups=()

plan_background() {
    local name
    for name in "${selected[@]}"; do
        if is_among "$name" "${SIDE_STAGES[@]}" && ! is_among release "${selected[@]}"; then
            background[$name]=normal
        elif is_among "${name%/*}" "${IDLE_STAGES[@]}"; then
            background[$name]=idle
        fi
    done
}

start_background() {
    local priority name script
    local -a names
    script="$(declare -p tier logs suites filter kernel_flags && declare -f); run_group \"\$@\""
    for priority in normal idle; do
        names=()
        for name in "${selected[@]}"; do [[ ${background[$name]:-} != "$priority" ]] || names+=("$name"); done
        ((${#names[@]})) || continue
        # A session of its own, because Linux divides CPU time among sessions first, and each daemon of a lab has one.
        setsid bash -euo pipefail -c "$script" background "$priority" "${names[@]}" </dev/null &
        groups[$priority]=$!
    done
}

# run_group normal|idle STAGE…
run_group() {
    local name status began
    if [[ $1 == idle ]]; then
        chrt --idle --pid 0 $$
        [[ ! -w /proc/self/autogroup ]] || echo 19 >/proc/self/autogroup || true
    fi
    for name in "${@:2}"; do
        status=0 began=$SECONDS
        run_stage "$name" &>"$logs/${name//\//-}.output" || status=$?
        echo "$status $((SECONDS - began))" >"$logs/${name//\//-}.status"
    done
}

# await_background STAGE: prints its output and returns its exit code.
await_background() {
    local files=$logs/${1//\//-} status seconds
    while [[ ! -s $files.status ]] && kill -0 "${groups[${background[$1]}]}"; do sleep 1; done
    cat "$files.output" && read -r status seconds <"$files.status" || return
    say "$1 took $seconds s in the background"
    return "$status"
}

stop_background() {
    local group
    for group in $(jobs -pr); do kill -- "-$group" 2>/dev/null || true; done
    wait
}
