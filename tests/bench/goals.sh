# shellcheck shell=bash
# Reports samples of the form "name value" beside goals of the form "name comparison goal description".
# shellcheck disable=SC2154 # set by bench.sh and the caller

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
