#!/usr/bin/env bash
# Replaces systemctl on the hosts of hosts.sh, for fabric-node, fabric-kube and FRR. guests.sh tests the
# daemon's unit under the real systemd.
set -eu

# The daemon holds the lock until it has exited.
running() {
    ! flock --nonblock /run/daemon.lock true
}

start() {
    [[ -e /var/lib/fabric/node.json ]] && ! running || return 0
    exec 9>/run/daemon.lock
    flock 9
    setsid fabric-node run </dev/null >>/run/daemon.log 2>&1 &
    echo $! >/run/daemon.pid
    exec 9>&-
    until fabricctl status >/dev/null 2>&1; do
        if ! running || ((SECONDS > 180)); then
            tail /run/daemon.log >&2
            exit 1
        fi
        sleep 0.1
    done
}

stop() {
    ! running || kill "$(</run/daemon.pid)"
    flock --timeout 60 /run/daemon.lock true
}

# Neutron's units are only logged.
if [[ ${2:-} == neutron-* ]]; then
    echo "$*" >>/run/units.log
    printf 'LoadState=loaded\nActiveState=active\n'
    exit
fi

if [[ ${2:-} == fabric-kube ]]; then
    unit=/usr/lib/systemd/system/fabric-kube.service
    case $1 in
        show) printf 'LoadState=loaded\nActiveState=%s\n' "$(flock --nonblock /run/kube.lock echo inactive || echo active)" ;;
        is-enabled) cat /run/kube.enabled ;;
        enable) echo enabled >/run/kube.enabled ;;
        disable) rm /run/kube.enabled ;;
        stop) flock --nonblock /run/kube.lock true || { kill "$(</run/kube.pid)" && flock --timeout 60 /run/kube.lock true; } ;;
        restart) "$0" stop "$2" && "$0" start "$2" ;;
        start)
            mapfile -t settings < <(sed -n 's/^Environment=//p' $unit && grep '^[A-Z]' "$(sed -n 's/^EnvironmentFile=//p' $unit)")
            exec 9>/run/kube.lock
            flock 9
            setsid setpriv --bounding-set -all --no-new-privs env "${settings[@]}" "$(sed -n 's/^ExecStart=//p' $unit)" \
                </dev/null >>/run/kube.log 2>&1 &
            echo $! >/run/kube.pid
            ;;
    esac
    exit
fi

if [[ ${2:-} == frr ]]; then
    case $1 in
        show) printf 'LoadState=loaded\nActiveState=%s\n' "$([[ -e /run/frr/watchfrr.pid ]] && echo active || echo inactive)" ;;
        is-enabled) cat /run/frr.enabled ;;
        enable) echo enabled >/run/frr.enabled ;;
        *) setsid /usr/lib/frr/frrinit.sh "$1" </dev/null >>/run/frr.log 2>&1 ;;
    esac
    exit
fi

case $1 in
    show) printf 'LoadState=loaded\nActiveState=%s\n' "$(running && echo active || echo inactive)" ;;
    is-enabled) cat /run/daemon.enabled ;;
    enable) echo enabled >/run/daemon.enabled ;;
    disable) rm /run/daemon.enabled ;;
    start | stop) "$1" ;;
    restart) stop && start ;;
    try-restart) ! running || { stop && start; } ;;
    daemon-reload) ;;
    *) echo "fake systemctl: unsupported: $*" >&2 && exit 1 ;;
esac
