# shellcheck shell=bash
# Profiles of the row that init.sh has just measured. The argument is its operation, or "idle".
# shellcheck disable=SC2154 # set by init.sh

# Instructions by function. Sampling has a cost of its own, so its shares are scaled to the measurement without it.
profile_symbols() {
    local keys=sym
    if [[ $1 == idle ]]; then
        keys=comm,sym
        perf record -q -o /tmp/perf.data -e cpu-clock -c 100003 -a sleep 60
    else
        # Softirqs run in the thread that sent the packet.
        # shellcheck disable=SC2086 # several options
        perf record -q -o /tmp/perf.data -e cpu-clock -c 10007 -m 4096 "${load[@]}" ${LOAD[$1]} >/dev/null
    fi
    perf report -i /tmp/perf.data --stdio -q -F "sample,$keys" --sort "$keys" | grep -v swapper | sort -rn |
        awk -v cost="$cost" 'NF { total += count[++n] = $1; $1 = ""; name[n] = $0 }
            END { for (i = 1; i <= n && count[i] * 1000 >= total; i++)
                      printf "%9.0f %5.1f %%%s\n", cost * count[i] / total, 100 * count[i] / total, name[i] }'
}

# The memory of the second host's daemon: its resident set, and the maps and programs that it has open.
profile_memory() {
    [[ $setup == fabric || $setup == provider ]] || return 0
    local pid
    for pid in $(ip netns pids h2); do
        [[ $(</proc/"$pid"/comm) != fabric-node ]] || break
    done
    {
        awk '$1 ~ /^Rss(Anon|File|Shmem):/ { print $2, $1 }' "/proc/$pid/status"
        awk '$1 == "memlock:" { bytes = $2 } $1 ~ /^(map|prog)_id:/ && !seen[$0]++ { total[substr($1, 1, length($1) - 4)] += bytes }
            END { for (kind in total) print total[kind] / 1024, kind "s:" }' "/proc/$pid"/fdinfo/*
    } | awk '{ total += $1; printf "%9.1f MiB %s\n", $1 / 1024, $2 } END { printf "%9.1f MiB in total\n", total / 1024 }' | tr -d :
}

# Calls of the kernel's hash table and trie functions per operation, by map. Array lookups are inlined, and do not show.
profile_lookups() {
    local trace=/sys/kernel/tracing function
    [[ $1 != idle ]] || return 0
    if [[ ! -e $trace/events/maps ]]; then
        mount -t tracefs tracefs $trace
        echo 16384 >$trace/buffer_size_kb
        for function in __htab_map_lookup_elem trie_lookup_elem htab_{,lru_}map_{update,delete}_elem; do
            echo "p:maps/$function $function map=map->name:string" >>$trace/kprobe_events
        done
    fi
    echo >$trace/trace
    echo 1 >$trace/events/maps/enable
    "${load[@]}" --count 100 >/dev/null
    echo 0 >$trace/events/maps/enable
    # fabric-load runs the operation once more, before the batch.
    awk '$1 ~ /^fabric-load-/ { calls[$(NF - 2) " " $NF]++ }
        END { for (name in calls) printf "%9.1f %s\n", calls[name] / 101, name }' $trace/trace | sort -rn
}
