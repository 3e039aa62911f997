# shellcheck shell=bash
# Compiles with idle CPU time while the tests wait. No test runs in the background.
# shellcheck disable=SC2154 # logs and selected are set by run.sh

declare -a background_stages=()
background=

start_background() {
    local name status
    for name in release clippy; do
        ! is_among "$name" "${selected[@]}" || background_stages+=("$name")
    done
    # Job control gives the job a process group that stop_background can end.
    set -m
    {
        chrt --idle --pid 0 "$BASHPID"
        for name in "${background_stages[@]}"; do
            status=0
            "run_$name" &>"$logs/$name.output" || status=$?
            echo "$status" >"$logs/$name.status"
        done
    } </dev/null &
    background=$!
    set +m
}

# await_background STAGE: prints its output and returns its exit code.
await_background() {
    while [[ ! -s $logs/$1.status ]] && kill -0 "$background"; do sleep 1; done
    cat "$logs/$1.output" && [[ $(<"$logs/$1.status") == 0 ]]
}

stop_background() {
    [[ -n $background && ! -e $logs/clippy.status ]] || return 0
    kill -- "-$background" 2>/dev/null || true
    wait "$background" || true
}
