# shellcheck shell=bash
# CPU time in the kernel: that of the whole machine, and that of eBPF programs.
# shellcheck disable=SC2154 # set by bench.sh and the files beside this one

# More frequent samples slow the traffic down.
readonly SAMPLE_NANOSECONDS=200003

# Nanoseconds that all CPUs were busy since boot, without what a hypervisor took.
busy() {
    awk -v hz="$(getconf CLK_TCK)" '$1 == "cpu" { printf "%.0f\n", ($2 + $3 + $4 + $7 + $8) * 1e9 / hz; exit }' /proc/stat
}

# program_times WAY: resumes the way's client of the row ebpf_time for one sample. Prints the nanoseconds per packet in the
# sending and in the receiving host's programs, with their helpers. Both run on the client's CPU.
#
# It samples call stacks, because the kernel's own statistics can only be enabled for all programs of the machine.
program_times() {
    local packets
    packets=$(datagrams_out "${client[$1]}")
    perf record -q -B -N --no-bpf-event -C 0 -e cpu-clock:k -c "$SAMPLE_NANOSECONDS" -g -o "$samples.perf" -- \
        bash -c "kill -CONT ${client_pid[$1]} && sleep $seconds && kill -STOP ${client_pid[$1]}" || return
    packets=$(($(datagrams_out "${client[$1]}") - packets))
    perf script -i "$samples.perf" -F ip,sym | awk -v RS= -v period="$SAMPLE_NANOSECONDS" -v packets="$packets" '
        /bpf_prog_[0-9a-f]+_((stub_)?from_underlay|minimal_receive)/ { receiving++; next }
        /bpf_prog_[0-9a-f]+_((stub_)?from_endpoint|minimal_send|chain|commit|steps|emit)/ { sending++ }
        END { if (!sending || !receiving) exit 1; print sending * period / packets, receiving * period / packets }'
}

datagrams_out() {
    in_namespace "$1" nstat -asz UdpOutDatagrams | awk 'NR == 2 { print $2 }'
}

sending_time() {
    local times
    times=$(program_times fabric) || die "perf found no samples in Fabric's programs"
    echo "${times% *}"
}
