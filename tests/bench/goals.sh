# shellcheck shell=bash
# Reports samples of the form "name value" beside goals of the form "name comparison goal description".
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the caller, or for them

# prepare_rows GROUP 'ROW…' OPTION…: reads the options into the caller's variables, and installs the tools.
prepare_rows() {
    local group=$1 known=$2 row
    shift 2
    while (($#)); do
        case $1 in
            --rows | --json | --markdown | --rounds | --seconds) need_value "$@" ;;
            -h | --help) "${group}_usage" && exit 0 ;;
            *) "${group}_usage" >&2 && usage_error "unknown argument $1" ;;
        esac
        printf -v "${1#--}" %s "$2"
        shift 2
    done
    need_numbers
    for row in ${rows//,/ }; do
        [[ " $known " == *" $row "* ]] || usage_error "--rows takes $known, not $row"
    done
    need_root "$0"
    "$repo/deploy/setup.sh" --for bench
    trap clean_up EXIT
}

# measure_rows GROUP ROW…: runs GROUP_ROW for each wanted row.
measure_rows() {
    local row
    for row in "${@:2}"; do
        wants "$row" || continue
        say "measuring $row"
        "$1_$row"
        stop_servers
        unmake_ways
    done
}

# report_goals SETTINGS-AS-JSON GOAL…: prints the table, and writes the files named by $json and $markdown.
report_goals() {
    goals_json "$@" >"$samples.json"
    goals_cells | awk -F '\t' '{ printf "%-66s %8s %10s  %-8s %s\n", $1, $2, $3, $4, $5 }'
    [[ -z $markdown ]] || goals_cells | sed 's/\t/ | /g; s/.*/| & |/; 1a|---|---|---|---|---|' >"$markdown"
    keep_report "$json"
}

goals_json() {
    jq -Rn --arg kernel "$(uname -r)" --arg goals "$(printf '%s\n' "${@:2}")" --argjson rounds "$rounds" \
        --argjson settings "$1" '
        def median: sort | (.[(length - 1) / 2 | floor] + .[length / 2 | floor]) / 2;
        def verdict: if .goal == null then "-"
            elif (if .comparison == "<=" then .measured <= .goal else .measured >= .goal end) then "met" else "missed" end;
        [inputs | split(" ")] as $all
        | {$kernel, $rounds} + $settings + {
           rows: [$goals | split("\n")[] | split(" ") as $row
              | [$all[] | select(.[0] == $row[0]) | .[1] | tonumber] | select(length > 0)
              | {name: $row[0], what: ($row[3:] | join(" ")), comparison: $row[1],
                 goal: (if $row[2] == "-" then null else $row[2] | tonumber end), measured: median, samples: .}
              | .verdict = verdict]}' <"$samples"
}

goals_cells() {
    jq -r 'def cut: . * 100 | round / 100;
        ["what", "goal", "measured", "verdict", "lowest–highest"],
        (.rows[] | [.what, if .goal then "\(.comparison) \(.goal)" else "-" end, (.measured | cut), .verdict,
                    (.samples | "\(min | cut)–\(max | cut)")]) | @tsv' "$samples.json"
}
