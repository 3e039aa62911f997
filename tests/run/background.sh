# shellcheck shell=bash
# Runs CPU-bound stages beside the crates' suites, which mostly wait. They end before the scenarios start.
# shellcheck disable=SC2154 # logs is set by run.sh

readonly -a BACKGROUND=(kernels ansible clippy)
background=

start_background() {
    local name status
    # Job control gives the job a process group that stop_background can end.
    set -m
    for name in "${BACKGROUND[@]}"; do
        status=0
        "run_$name" &>"$logs/$name.output" || status=$?
        echo "$status" >"$logs/$name.status"
    done </dev/null &
    background=$!
    set +m
}

runs_in_background() {
    [[ -n $background && " ${BACKGROUND[*]} " == *" $1 "* ]]
}

# await_background STAGE: prints its output and returns its exit code.
await_background() {
    tail --pid "$background" --follow /dev/null
    cat "$logs/$1.output" && [[ $(<"$logs/$1.status") == 0 ]]
}

stop_background() {
    [[ -n $background && ! -e $logs/${BACKGROUND[-1]}.status ]] || return 0
    kill -- "-$background" 2>/dev/null || true
    wait "$background" || true
}
