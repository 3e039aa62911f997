# shellcheck shell=bash
# Counts test results and prints the summary.
# shellcheck disable=SC2154 # logs is set by run.sh

passed=0 failed=0 skipped=0
declare -a broken=() took=()
# The stages that do not run, by reason.
declare -A skipped_stages=()

# skip NAME REASON: a stage that does not run counts as one skipped test.
skip() {
    skipped_stages[$2]+=" $1"
    skipped=$((skipped + 1))
}

# stage NAME COMMAND…: counts the tests that the command reports, or the command itself as one.
stage() {
    local name=$1 log="$logs/${1//\//-}.log" status=0 counts began=$SECONDS
    shift
    say "== $name"
    "$@" 2>&1 | tee "$log" || status=$?
    took+=("$((SECONDS - began)) s  $name")
    counts=$(tr -d '\r' <"$log" | sed -n 's/.*test result: [A-Za-z]*\. \([0-9]*\) passed; \([0-9]*\) failed; \([0-9]*\) ignored.*/\1 \2 \3/p' |
        awk '{ p += $1; f += $2; s += $3 } END { print p + 0, f + 0, s + 0 }')
    add "$name" "$status" "$counts"
}

# add NAME STATUS "PASSED FAILED IGNORED"
add() {
    local name=$1 status=$2 p f i
    read -r p f i <<<"$3"
    if ((status == 0 && p + f + i == 0)) && [[ -z ${suites[$name]:-} ]]; then
        p=1
    elif ((status != 0 && f == 0)); then
        f=1
    fi
    ((passed += p, failed += f, skipped += i)) || true
    if ((f)); then broken+=("$name"); fi
}

# What the failed tests said, once more: the logs are long, and only their end is looked at.
failures() {
    local name log
    for name in "${broken[@]}"; do
        log=$logs/${name//\//-}.log
        say "== what failed in $name"
        if grep -q '^failures:\|^FAILED  ' "$log"; then
            # Rust tests report between two `failures:` lines, and Python tests indent their details below `FAILED`.
            tr -d '\r' <"$log" | awk '/^failures:/ { shown = !shown } /^[^ ]/ { check = /^FAILED  / } shown || check' | tail -n 100
        else
            # A lab's script follows its error with the daemons' logs.
            { grep -a -m 10 'FAILED\|error:' "$log" || true; } && tail -n 20 "$log"
        fi
    done
}

summary() {
    local reason
    say "done with FABRIC_SEED=$FABRIC_SEED; stage times:"
    printf '  %9s\n' "${took[@]}"
    failures
    ((${#broken[@]} == 0)) || printf 'FAILED: %s\n' "${broken[@]}"
    for reason in "${!skipped_stages[@]}"; do echo "skipped, $reason:${skipped_stages[$reason]}"; done
    echo "$passed passed, $failed failed, $skipped skipped"
    ((failed == 0))
}
