# shellcheck shell=bash
# Hosts made of a network and a mount namespace. Each has copy-on-write overlays of this machine's /etc, /usr and /var.
# shellcheck source=tests/ansible/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/harness.sh"

export ANSIBLE_SSH_EXECUTABLE=$here/fake-ssh.sh ANSIBLE_SSH_TRANSFER_METHOD=piped ANSIBLE_REMOTE_TMP=/run/ansible
programs=(fabric-node fabricctl fabric-cni fabric-netavark)

on() {
    "$here/fake-ssh.sh" "192.0.2.$1" "$2" </dev/null
}

build_tarball() {
    local bin=$FABRIC_BIN
    # Symbols are a third of a debug build, and every host copies, unpacks and hashes the programs.
    if [[ -z ${FABRIC_LONG:-} ]]; then
        bin=$work/bin
        install -D --strip -t "$bin" "${programs[@]/#/$FABRIC_BIN/}"
    fi
    FABRIC_BIN=$bin "$repo/deploy/package.sh" --no-deb --fast --out "$work" >/dev/null
}

# Runs in the new namespaces, and keeps them alive.
boot_host() {
    local disk=$1 pid_file=$2 systemctl=$3 directory
    for directory in etc usr var; do
        mkdir "$disk/$directory" "$disk/$directory.work"
        mount -t overlay overlay -o "lowerdir=/$directory,upperdir=$disk/$directory,workdir=$disk/$directory.work" "/$directory"
    done
    # Installing raises these machine-wide limits wherever it can see them.
    [[ ! -e /proc/sys/net/ipv4/neigh/default ]]
    mount -t tmpfs tmpfs /run
    mount -t sysfs sysfs /sys
    mount -t bpf bpf /sys/fs/bpf
    rm -rf /etc/fabric /var/{lib,cache}/fabric /usr/{,local/}bin/{fabric-node,fabricctl}
    install "$systemctl" /usr/bin/systemctl
    echo $$ >"$pid_file"
    exec sleep infinity
}

# bare_hosts N…: creates these hosts, or replaces them with empty ones.
bare_hosts() {
    local n pid_file
    for n; do
        pid_file=$work/192.0.2.$n.pid
        if [[ -e $pid_file ]]; then
            on "$n" 'systemctl stop fabric-node && ip link delete eth0'
            kill "$(<"$pid_file")"
            rm "$pid_file"
        fi
        setsid --fork unshare --net --mount bash -euc "$(declare -f boot_host); boot_host \"\$@\"" - \
            "$(mktemp -d -p "$work")" "$pid_file" "$here/fake-systemctl.sh"
        within 60 test -s "$pid_file" || die "host $n did not start"
        ip link add "host$n" master br0 up type veth peer name eth0 address "02:00:00:00:00:0$n" netns "$(<"$pid_file")"
        on "$n" "ip link set lo up && ip link set eth0 up && ip address add 192.0.2.$n/24 dev eth0"
    done
}

# unreachable N COMMAND…: Ansible cannot connect to the host while the command runs.
unreachable() {
    mv "$work/192.0.2.$1".{pid,hidden}
    "${@:2}"
    mv "$work/192.0.2.$1".{hidden,pid}
}
