# shellcheck shell=bash
# VLANs on a lab. The underlay's bridge is the site's switch, and each host's eth0 is the provider physnet1.
# The bridge passes tags unchanged and learns for all VLANs together, so each machine tags and filters its own frames.
# shellcheck disable=SC2154 # repo is set by lab.sh

readonly PROVIDERS=$'[providers]\nphysnet1 = "eth0"'

lab_vlan() {
    local command=${1:-demo}
    (($# == 0)) || shift
    case $command in
        demo | up) no_more "vlan $command takes no argument" "$@" ;;
        exec | machine | tag) need_lab ;;
        *) usage_error "vlan takes up, exec, machine, tag or nothing, not $command" ;;
    esac
    "vlan_$command" "$@"
}

need_switch() {
    [[ $(<"$(state)/underlay") == ipv? ]] || die "vlan needs a lab with the underlay ipv4 or ipv6"
}

vlan_up() {
    local host
    if [[ ! -e $(state) ]]; then
        extra_config=$PROVIDERS make_lab 2 ipv4 ''
        write_list
        trap - EXIT
    fi
    need_switch
    for host in $(hosts); do
        ! grep -Fxq '[providers]' "$(state)/$host/config.toml" || continue
        printf '%s\n' "$PROVIDERS" >>"$(state)/$host/config.toml"
        daemon_pid "$host" >/dev/null || continue
        say "restarting the daemon of $host with the provider physnet1"
        end_daemon "$host" TERM
        start_daemon "$host"
    done
}

vlan_exec() {
    need_running "${1:-}"
    lab_run "$@"
}

need_vlan_id() {
    if ! [[ $1 =~ ^[1-9][0-9]{0,3}$ ]] || (($1 > 4094)); then
        usage_error "a VLAN is a number from 1 to 4094, not '$1'"
    fi
}

# vlan_machine NAME VLAN|untagged ADDRESS/LENGTH…
vlan_machine() {
    [[ $* =~ ^[a-z][a-z0-9-]{0,14}\ [a-z0-9]+(\ [0-9a-f.:]+/[0-9]+)*$ ]] ||
        usage_error "vlan machine takes a name, a VLAN or 'untagged', and addresses with their prefix lengths"
    [[ $2 == untagged ]] || need_vlan_id "$2"
    need_switch
    make_namespace "$1"
    in_workload underlay ip link add name "$1" up master br0 type veth peer name eth0 netns "$(namespace "$1")"
    [[ $2 == untagged ]] || vlan_tag "$1" eth0 "$2"
    configure_machine "$1" "${@:3}"
}

# vlan_tag NAME INTERFACE VLAN
vlan_tag() {
    local object
    (($# == 3)) || usage_error "vlan tag takes a namespace, an interface and a VLAN"
    need_running "$1"
    need_vlan_id "$3"
    object=$(state)/vlan$3.o
    hash clang || die "tagging needs clang; install it with: $repo/deploy/setup.sh"
    [[ -e $object ]] ||
        clang -O2 -target bpf -I "/usr/include/$(uname -m)-linux-gnu" -DVLAN="$3" -c "$repo/deploy/lab/vlan/tag.c" -o "$object"
    # tc mounts a bpffs, which `ip netns exec` keeps out of the machine's mount namespace.
    ip netns exec "$(namespace "$1")" tc -batch - <<TC
qdisc add dev $2 clsact
filter add dev $2 ingress bpf direct-action object-file $object section ingress
filter add dev $2 egress bpf direct-action object-file $object section egress
TC
}
