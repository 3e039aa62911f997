#!/usr/bin/env bash
# A fleet on one machine: hosts are network namespaces on one underlay, each with a daemon of its own; workloads are
# namespaces too. `up` is the demo: it ends in 0 only if the domains were reachable inside and closed to each other.
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
for part in say toolchain state net daemon demo outside chain encryption fault vm openstack openstack/{config,servers,nova,image,octavia,ovn,demo} \
    bgp bgp/{config,daemons,demo} kubernetes kubernetes/{chart,config,reference,servers,demo} vlan vlan/demo segment/demo; do
    # shellcheck source=/dev/null
    source "$repo/deploy/lab/$part.sh"
done

usage() {
    cat <<'USAGE'
usage: lab.sh [--id LAB] COMMAND
  up [--hosts 3] [--underlay ipv4|ipv6|routed|cable] [--cluster-version N] [--empty]
                                          install what is missing, build, make 2 to 50 hosts fab1…, show the demo;
                                          without options, also a gateway, a load balancer, a chain and an encrypted domain;
                                          --empty: no demo
  vm                                      boot a QEMU guest with DHCP and DNS, and live-migrate it during a download;
                                          uses the lab if it is up, otherwise a temporary one
  openstack                               boot Nova instances on a provider network and behind Octavia;
                                          uses the lab if it is up, otherwise a temporary one
  openstack up                            start Keystone and Neutron with Fabric's driver; makes a lab if none is up
  openstack nova                          add Nova on fab2 and fab3, with the image busybox and the flavor tiny, or restart its hypervisors
  openstack octavia                       add Octavia with Fabric's provider, or restart it
  openstack ovn                           restart Neutron with ML2/OVN, until openstack/extra.conf is emptied
  openstack cli ARGUMENT…                 run the openstack client, as admin
  openstack exec -- CMD…                  run CMD beside the OpenStack servers, their Python environment on the path
  openstack stop                          SIGKILL Neutron
  openstack start [--api 2] [--workers 1] restart Neutron's API, its periodic workers, or both; 0 stops that part
  bgp                                     spread connections over two gateway nodes and lose one; reach a workload by EVPN;
                                          uses the lab if it is up, otherwise a temporary one
  bgp up [--daemon frr|bird]              add "router" with "remote" behind it, and a routing daemon on each host; with frr,
                                          also "switch1" with "metal1" and "metal2" in VNI 4711; makes a lab if none is up
  bgp exec NAME -- CMD…                   run CMD in one of these namespaces
  bgp cli NAME [ARGUMENT…]                run vtysh or birdc for a host, the router or a switch
  bgp stop|kill|start NAME                SIGTERM, SIGKILL or start its routing daemon
  bgp link HOST up0|up1 down|silent|up    fail a link to the router, with or without loss of carrier, or repair it
  bgp machine [--mac-only] NAME switch1|switch2 VNI ADDRESS/LENGTH…
                                          add a machine behind a switch; --mac-only: the switch announces no IP address
  kubernetes                              apply a Deployment, a Service and a NetworkPolicy, and use them from outside Kubernetes;
                                          uses the lab if it is up, otherwise a temporary one; needs micromamba
  kubernetes up                           start Kubernetes with the nodes fab1 and fab2; makes a lab if none is up
  kubernetes chart                        the same, installed by Helm; in a new lab, the chart also runs the nodes' daemons
  kubernetes bare                         the same without a pod network, in a new lab
  kubernetes reference                    the same with kube-proxy and the plugin ptp in Fabric's place
  kubernetes kubectl ARGUMENT…            run kubectl, as admin; the only image is localhost/busybox:lab
  kubernetes helm ARGUMENT…               run Helm; the chart and its values.yaml are in the lab's folder kubernetes
  kubernetes add|remove HOST              start a further machine, fab4 to fab6, as a node, or destroy it without deleting its Node
  kubernetes stop|kill|start NODE         SIGTERM, SIGKILL or start its fabric-kube controller
  kubernetes reset NODE                   kill its kubelet, containerd and pods without CNI DEL, and start the node again
  vlan                                    reach a workload from a VLAN, stop another machine by policy, and move the workload
                                          during a download; uses the lab if it is up, otherwise a temporary one
  vlan up                                 make each host's eth0 the provider physnet1; makes a lab of two hosts if none is up
  vlan machine NAME VLAN|untagged ADDRESS/LENGTH…
                                          add a machine to the hosts' switch
  vlan tag NAME INTERFACE VLAN            make an interface of a machine or workload send and accept only that tag
  vlan exec NAME -- CMD…                  run CMD in a machine's namespace
  segment                                 record the traffic of an open three-tier application, and allow only that;
                                          uses the lab if it is up, otherwise a temporary one
  exec HOST -- CMD…                       run CMD in the host's namespace, FABRIC_API set, our binaries on the path
  workload NAME -- CMD…                   run CMD in a workload's namespace (red-web-1, …), or in "outside"
  attach HOST DOMAIN/ENDPOINT             make a workload DOMAIN-ENDPOINT on the host, for an endpoint that was applied;
                                          or attach it again
  kill HOST                               SIGKILL the host's daemon; workloads go on
  stop HOST                               SIGTERM the host's daemon and wait until it ended; workloads go on
  off HOST                                the host is gone: daemon, namespace, links
  start HOST [--bin DIR]                  bring it back after kill, stop or off; with other binaries: an upgrade
  cut HOST… | --from A --to B             drop underlay traffic between these and the rest, or one way
  loss PCT                                lose PCT percent of the underlay's packets
  heal                                    end cut and loss
  list [-o json]                          hosts and workloads
  down                                    remove all this lab made
Environment: FABRIC_BIN=DIR uses built binaries; FABRIC_LOG sets the daemons' log level; FABRIC_KEEP=1 keeps a failed lab;
FABRIC_TMPFS=1 keeps the hosts' files in memory even where /run is on a disk.
Each host's files: /run/fabric-lab/LAB/HOST/log, and config.toml (fabric-node needs --config with it, also under exec)
USAGE
}

need_binaries() {
    [[ -x $1/fabric-node && -x $1/fabricctl ]] || die "there is no fabric-node and fabricctl in '$1'"
}

cargo_release() {
    cargo build --manifest-path "$repo/Cargo.toml" --release --locked "$@"
}

# Prints the folder of the binaries.
build() {
    local target=${CARGO_TARGET_DIR:-$repo/target}
    if [[ -n ${FABRIC_BIN:-} ]]; then
        need_binaries "$FABRIC_BIN"
        realpath "$FABRIC_BIN"
        return
    fi
    "$repo/deploy/setup.sh" >&2
    use_toolchain
    say "building fabric-node and fabricctl (the first time about 15 minutes on two cores)"
    quietly "$(state)/build.log" cargo_release -p fabric-node --bin fabric-node --bin fabricctl || die "the build failed"
    printf '%s/release\n' "$target"
}

# Runs when up ends for whatever reason.
after_up() {
    local status=$?
    ((status != 0)) || return 0
    undisturbed
    if [[ -n ${FABRIC_KEEP:-} ]]; then
        say "up failed; FABRIC_KEEP is set: look at $(state), then run: $(script) down"
    else
        show_logs || true
        say "up failed; removing what it made"
        lab_down
    fi
    exit "$status"
}

show_logs() {
    local log
    for log in "$(state)"/fab*/log; do
        [[ ! -s $log ]] || { printf -- '--- %s\n' "$log" && tail -n 8 "$log"; } >&2
    done
}

lab_up() {
    local count=3 underlay=ipv4 version='' empty='' options=$#
    while (($#)); do
        case $1 in
            --hosts) need_value "$@" && count=$2 && shift 2 ;;
            --underlay) need_value "$@" && underlay=$2 && shift 2 ;;
            --cluster-version) need_value "$@" && version=$2 && shift 2 ;;
            --empty) empty=yes && shift ;;
            *) usage_error "up takes --hosts N, --empty, --cluster-version N and --underlay ipv4|ipv6|routed|cable, not $1" ;;
        esac
    done
    if ! [[ $count =~ ^[1-9][0-9]?$ ]] || ((count < 2 || count > 50)); then
        usage_error "--hosts takes a number from 2 to 50"
    fi
    [[ $underlay =~ ^(ipv4|ipv6|routed|cable)$ ]] ||
        usage_error "--underlay takes ipv4, ipv6, routed (ipv4, a subnet for each host) or cable (ipv4, two hosts)"
    [[ $version =~ ^[0-9]*$ ]] || usage_error "--cluster-version takes a number"
    [[ $underlay != cable ]] || ((count == 2)) || usage_error "a cable joins two hosts: --hosts 2 --underlay cable"
    [[ ! -e $(state) ]] || die "lab '$lab_id' is there already; remove it with: $(script) down"

    make_lab "$count" "$underlay" "$version"
    if [[ -n $empty ]]; then
        write_list
        trap - EXIT
        return
    fi
    apply_demo
    attach_demo
    if ((options == 0)); then
        make_outside
        make_encrypted
    fi
    write_list
    show_demo || die "the demo did not hold; see the lines marked FAILED"
    trap - EXIT
    say "up. Try: $(script) workload red-web-1 -- ping 10.0.0.12; remove it with: $(script) down"
}

# make_lab HOSTS UNDERLAY VERSION|'': a cluster without objects. Sets an EXIT trap that removes it on failure.
make_lab() {
    make_hosts "$1" "$2"
    make_cluster "$1" "$3"
}

# make_hosts COUNT UNDERLAY
make_hosts() {
    local count=$1 underlay=$2 number
    mkdir -p "$STATE_ROOT"
    mkdir -m 0700 "$(state)"
    trap after_up EXIT
    [[ -z ${FABRIC_TMPFS:-} ]] || mount -t tmpfs -o mode=0700 tmpfs "$(state)"
    printf '%s\n' "$underlay" >"$(state)/underlay"
    build >"$(state)/bin"
    say "making $count hosts on an $underlay underlay"
    make_underlay
    for ((number = 1; number <= count; number++)); do
        write_config "fab$number"
        make_host "fab$number"
    done
}

lab_down() {
    local name host
    stop_demo_servers
    stop_servers '*'
    end_all_routing
    remove_kubernetes
    while read -r host; do
        end_daemon "$host" KILL
    done < <(hosts)
    while read -r name; do
        remove_namespace "$name"
    done < <(cat "$(state)/namespaces" 2>/dev/null)
    while read -r host; do
        remove_encryption "$host"
        unmount_bpffs "$host"
    done < <(hosts)
    ! mountpoint -q "$(state)" || umount --lazy "$(state)"
    rm -rf --one-file-system "$(state)"
    rmdir --ignore-fail-on-non-empty "$STATE_ROOT"
}

lab_list() {
    [[ -f $(state)/list.json ]] || die "lab '$lab_id' is not whole; remove it with: $(script) down"
    case ${*:-} in
        '-o json') cat "$(state)/list.json" ;;
        '' | '-o table')
            jq -r '(.hosts[] | [.name, "", "", (.addresses | join(" "))]),
                   (.workloads[] | [.name, .host, .mac, (.addresses | join(" "))]) | @tsv' "$(state)/list.json" |
                awk -F '\t' '{ printf "%-14s %-6s %-18s %s\n", $1, $2, $3, $4 }'
            ;;
        *) usage_error "list takes -o json or -o table" ;;
    esac
}

lab_attach() {
    local name host list
    if (($# != 2)) || ! [[ $2 =~ ^[a-z0-9-]+/[a-z0-9-]+$ ]]; then
        usage_error "attach takes a host and an endpoint, as in: attach fab1 red/web-9"
    fi
    need_host "$1"
    name=${2/\//-}
    host=$(workloads | awk -v name="$name" '$1 == name { print $4 }')
    if [[ -n $host ]]; then
        [[ $host == "$1" ]] || die "the workload $name is on $host"
        fabricctl "$1" endpoint attach "$2" --netns "$(namespace "$name")"
        return
    fi
    attach "${2%/*}" "${2#*/}" "$1"
    list=$(described "$name" "${2%/*}" "${2#*/}" "$1" | jq --slurpfile list "$(state)/list.json" \
        '.workload as $new | $list[0] | .workloads += [$new]')
    printf '%s\n' "$list" >"$(state)/list.json"
}

# lab_run NAMESPACE -- CMD…
lab_run() {
    local name=$1
    shift
    if [[ ${1:-} != -- ]] || (($# < 2)); then
        usage_error "write -- and a command after the name"
    fi
    shift
    exec nsenter --net="/run/netns/$(namespace "$name")" "$@"
}

lab_exec() {
    need_host "${1:-}"
    exists "$1" || die "$1 is off; bring it back with: $(script) start $1"
    PATH=$(binaries "$1"):$PATH
    FABRIC_API=unix:$(state)/$1/api.sock
    export PATH FABRIC_API
    lab_run "$@"
}

lab_workload() {
    { workloads && { ! exists outside || echo outside; }; } | cut -d ' ' -f 1 | grep -Fxq -- "${1:-}" ||
        die "lab '$lab_id' has no workload '${1:-}'; it has: $(workloads | cut -d ' ' -f 1 | xargs)"
    lab_run "$@"
}

main() {
    local command
    lab_id=lab
    while (($#)); do
        case $1 in
            --id) need_value "$@" && lab_id=$2 && shift 2 ;;
            -h | --help) usage && return 0 ;;
            *) break ;;
        esac
    done
    [[ $lab_id =~ ^[a-z0-9]([a-z0-9-]{0,18}[a-z0-9])?$ ]] ||
        usage_error "--id takes 1 to 20 of a-z, 0-9 and '-', neither first nor last a '-'"
    (($#)) || { usage >&2 && exit 2; }
    command=$1
    shift
    case $command in
        up | vm | openstack | bgp | kubernetes | vlan | segment) ;;
        exec | workload | attach | kill | stop | off | start | cut | loss | heal | list | down) need_root "$0" && need_lab ;;
        *) usage >&2 && usage_error "unknown command $command" ;;
    esac
    need_root "$0"
    case $command in
        start) need_host "${1:-}" && host_start "$@" ;;
        kill | stop | off)
            need_host "${1:-}"
            no_more "$command takes one host" "${@:2}"
            "host_$command" "$1"
            ;;
        cut | loss | heal) "fault_$command" "$@" ;;
        down) no_more "down takes no argument: it removes the whole lab" "$@" && lab_down ;;
        *) "lab_$command" "$@" ;;
    esac
}

main "$@"
