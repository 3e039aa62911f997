# shellcheck shell=bash
# FRR and BIRD in the lab's namespaces. routing/NAME has the configuration and the sockets, and a folder for each process.

# write_routing_config NAME frr|bird: from standard input.
write_routing_config() {
    mkdir -p "$(state)/routing/$1"
    cat >"$(state)/routing/$1/$2.conf"
}

# start_routing NAME: starts the processes that do not run.
start_routing() {
    local dir program
    local -a options
    dir=$(state)/routing/$1
    if [[ -f $dir/bird.conf ]]; then
        start_routing_process "$1" bird.ctl /usr/sbin/bird -d -c "$dir/bird.conf" -s "$dir/bird.ctl"
        return
    fi
    for program in zebra bfdd bgpd; do
        # Only root can enter the lab's folder, and FRR insists on the group frrvty.
        options=(-u root -g frrvty -P 0 -f /dev/null --vty_socket "$dir" -z "$dir/zserv.api" -i "$dir/$program.pid" --log stdout)
        [[ $program != bfdd ]] || options+=(--bfdctl "$dir/bfdd.sock")
        # By default zebra changes an IPv6 route by deleting and adding it, and the router drops the packets in between.
        [[ $1/$program != router/zebra ]] || options+=(--v6-rr-semantics)
        start_routing_process "$1" "$program.vty" "/usr/lib/frr/$program" "${options[@]}"
    done
    touch "$dir/vtysh.conf"
    routing_cli "$1" -f "$dir/frr.conf" >"$dir/vtysh.log" 2>&1 || die "FRR on $1 refused its configuration: $(<"$dir/vtysh.log")"
}

# is_listening NAME SOCKET: the socket's file exists before its server accepts connections.
is_listening() { [[ -n $(ss --net "$(namespace "$1")" -Hx state listening src "$2") ]]; }

# start_routing_process NAME SOCKET PROGRAM ARGUMENT…: returns when it listens on its control socket.
start_routing_process() {
    local process=routing/$1/${3##*/} socket dir
    socket=$(state)/routing/$1/$2 dir=$(state)/$process
    ! daemon_pid "$process" >/dev/null || return 0
    mkdir -p "$dir"
    rm -f "$socket"
    # BFD must not wait behind other processes. FRR's systemd unit raises the priority too.
    setsid nice -n -10 nsenter --net="/run/netns/$(namespace "$1")" "${@:3}" </dev/null >>"$dir/log" 2>&1 9>&- &
    process "$!" >"$dir/pid" || true
    disown
    within 30 is_listening "$1" "$socket" || die "${3##*/} did not start on $1: $(tail -n 5 "$dir/log")"
}

# end_routing NAME SIGNAL
end_routing() {
    local program pid
    for program in bird bgpd bfdd zebra; do
        read -r pid _ 2>/dev/null <"$(state)/routing/$1/$program/pid" || continue
        end_daemon "routing/$1/$program" "$2"
        # FRR leaves its log buffers behind when it is killed.
        rm -rf "/var/tmp/frr/$program.$pid"
    done
}

end_all_routing() {
    local dir
    for dir in "$(state)"/routing/*; do
        end_routing "${dir##*/}" KILL
    done
}

# routing_cli NAME ARGUMENT…: vtysh or birdc.
routing_cli() {
    local dir
    dir=$(state)/routing/$1
    if [[ -f $dir/bird.conf ]]; then
        /usr/sbin/birdc -s "$dir/bird.ctl" "${@:2}"
    else
        VTYSH_HISTFILE=/dev/null vtysh --vty_socket "$dir" --config_dir "$dir" "${@:2}"
    fi
}
