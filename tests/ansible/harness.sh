# shellcheck shell=bash
# Shared by the Ansible tests: isolation, the inventory, running playbooks and assertions.
# Host N is HostN.example.com at 192.0.2.N. Each test defines `on N SHELL-COMMAND`.

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=deploy/lab/say.sh
source "$repo/deploy/lab/say.sh"
here=$repo/tests/ansible
venv=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/python
ansible=$venv/bin
export LC_ALL=C.UTF-8 PYTHONDONTWRITEBYTECODE=1 ANSIBLE_CONFIG=$repo/deploy/ansible/ansible.cfg ANSIBLE_NOCOLOR=1

# Calls the script's `prepare`, then runs the script again in new network, mount and PID namespaces, and returns only there.
# When that run ends, the kernel removes all of its processes, mounts and links.
isolate() {
    if [[ -z ${FABRIC_TEST_DIR:-} ]]; then
        need_root "$0"
        [[ -x ${FABRIC_BIN:-}/fabric-node ]] || die "set FABRIC_BIN to the directory of fabric-node and fabricctl"
        work=$(mktemp -d)
        trap 'undisturbed; [[ -z ${inner:-} ]] || kill -KILL "$inner"; retry 3 rm -rf "$work"' EXIT
        prepare
        FABRIC_TEST_DIR=$work setpriv --pdeathsig KILL unshare --net --pid --mount-proc --kill-child "$0" &
        local status=0
        inner=$!
        wait "$inner" || status=$?
        inner=
        exit "$status"
    fi
    work=$FABRIC_TEST_DIR
    export ANSIBLE_HOME=$work/ansible ANSIBLE_SSH_CONTROL_PATH_DIR=$work/control
    ip link set lo up
    ip link add br0 address 02:00:00:00:00:fe up type bridge
}

# inventory COUNT VARIABLE=VALUE…
inventory() {
    local n
    {
        echo '[fabric]'
        for n in $(seq "$1"); do
            echo "Host$n.example.com number=$n ansible_host=192.0.2.$n fabric_advertise=192.0.2.$n"
        done
        printf '%s\n' '[fabric:vars]' ansible_user=root ansible_python_interpreter=/usr/bin/python3 \
            fabric_health_timeout=180s "${@:2}"
    } >"$work/inventory"
}

fail() {
    tail -n 80 "$work/output" >&2 || true
    die "$@"
}

# try_play PLAYBOOK ARGUMENT…: the playbook is in deploy/ansible or in this directory.
try_play() {
    local playbook=$repo/deploy/ansible/$1.yml
    [[ -e $playbook ]] || playbook=$here/$1.yml
    say "  ansible-playbook $*"
    timeout 3600 "$ansible/ansible-playbook" -i "$work/inventory" "$playbook" "${@:2}" </dev/null >"$work/output" 2>&1
}

play() {
    try_play "$@" || fail "the playbook failed"
}

# play_fails PATTERN PLAYBOOK ARGUMENT…
play_fails() {
    ! try_play "${@:2}" || fail "the playbook should have failed"
    printed "$1"
}

# printed PATTERN: ignores how Ansible wraps lines.
printed() {
    [[ $(tr -s ' \n' ' ' <"$work/output") =~ $1 ]] || fail "the output lacks: $1"
}

unchanged() {
    printed changed=0
    ! grep -q ' changed=[1-9]' "$work/output" || fail "the playbook reported changes"
}

# expect N SHELL-COMMAND
expect() {
    on "$@" >"$work/answer" 2>&1 || fail "failed on host $1: $2: $(<"$work/answer")"
}

eventually() {
    within "${deadline:-120}" on "$@" >/dev/null 2>&1 || expect "$@"
}

# reports N FABRICCTL-ARGUMENTS JQ-CONDITION: waits for the condition.
reports() {
    within 120 matches "$@" || fail "host $1 does not report $3: $(on "$1" "fabricctl $2")"
}

matches() {
    on "$1" "fabricctl $2 -o json" | jq -e "$3" >/dev/null
}

# pings FROM TO: between the workloads of workloads.yml.
pings() {
    eventually "$1" "ip netns exec web ping -n -c 1 -W 2 10.0.0.1$2"
}

# without_loss COMMAND…: every ping from workload 1 to workload 2 is answered while the command runs.
without_loss() {
    local replies highest
    on 1 'ip netns exec web ping -n -i 0.05 10.0.0.12 >/run/ping.log 2>&1 & echo $! >/run/ping.pid'
    eventually 1 'grep -q ttl= /run/ping.log'
    "$@"
    # Waiting for more replies turns a loss at the very end into a gap in the sequence numbers.
    replies=$(on 1 'grep -c ttl= /run/ping.log')
    eventually 1 "[ \$(grep -c ttl= /run/ping.log) -gt $replies ]"
    on 1 'xargs kill </run/ping.pid; cat /run/ping.log' | sed -n 's/.*icmp_seq=\([0-9]*\) ttl=.*/\1/p' | sort -nu >"$work/replies"
    replies=$(wc -l <"$work/replies") highest=$(tail -n 1 "$work/replies")
    say "  $replies of $highest pings were answered"
    ((replies == highest)) || fail "packets were lost"
}
