# shellcheck shell=bash
# Runs CPU-bound stages in turn beside the other tests, which often wait.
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
    while [[ ! -s $logs/$1.status ]] && kill -0 "$background"; do sleep 1; done
    cat "$logs/$1.output" && [[ $(<"$logs/$1.status") == 0 ]]
}

stop_background() {
    [[ -n $background && ! -e $logs/${BACKGROUND[-1]}.status ]] || return 0
    kill -- "-$background" 2>/dev/null || true
    wait "$background" || true
}
