# shellcheck shell=bash
# The VLAN demo: a machine reaches a workload, a policy stops another, and a download survives the workload's move.
# shellcheck disable=SC2154 # repo is set by lab.sh

# Half of the download is more than the socket buffers hold.
readonly VLAN_DEMO_ADDRESS=10.120.0.11 VLAN_DEMO_MIB=200

vlan_demo() {
    temporary_lab='' failed=''
    [[ -e $(state) ]] || temporary_lab=yes
    ! exists campus-web || die "lab '$lab_id' has run this demo already; remove it with: $(script) down"
    [[ -n $temporary_lab ]] || { need_daemon fab1 && need_daemon fab2; }
    vlan_up
    trap 'after_demo "vlan exec desk -- curl $VLAN_DEMO_ADDRESS"' EXIT
    say "applying deploy/lab/vlan/demo.yaml on fab1"
    fabricctl fab1 apply --wait -f "$repo/deploy/lab/vlan/demo.yaml" >&2 || die "the demo's objects were refused"
    vlan_machine desk 120 10.120.0.201/24
    vlan_machine kiosk 120 10.120.0.202/24
    # The workload's eth0 is a bridge, so that it can change from one host's veth to another's.
    make_namespace campus-web
    in_workload campus-web ip link add eth0 address 52:54:00:00:01:20 type bridge mcast_snooping 0
    configure_machine campus-web "$VLAN_DEMO_ADDRESS/24"
    plug_web fab1
    in_workload campus-web ip link set fab1 master eth0
    start_nginx campus-web

    echo "Two machines and a workload on VLAN 120, and a policy that admits only desk:"
    show_page desk "http://$VLAN_DEMO_ADDRESS" 'campus-web sees 10.120.0.201'
    check "kiosk pings desk" -- in_workload kiosk ping -nc 1 -w 10 10.120.0.201
    check "kiosk cannot connect to the workload" -- connection_times_out kiosk "$VLAN_DEMO_ADDRESS"
    fabricctl fab1 flows campus --dropped --port 80 | sed 's/^/  /'
    show_move
    [[ -z $failed ]] || die "the demo did not hold; see the lines marked FAILED"
}

show_move() {
    echo "desk downloads $VLAN_DEMO_MIB MiB, and the workload moves from fab1 to fab2:"
    truncate -s "${VLAN_DEMO_MIB}M" "$(state)/nginx/campus-web/download"
    {
        check "the first half arrives" -- reads_half
        plug_web fab2
        printf 'link set %s\n' 'fab2 master eth0' 'fab1 nomaster' | in_workload campus-web ip -batch -
        check "the workload's first frame moves its endpoint to fab2" -- within 30 web_sends_on fab2
        in_workload campus-web ip link delete fab1
        check "the second half arrives on the same connection" -- reads_half
    } < <(in_workload desk curl -q -fsN --noproxy '*' --max-time 90 "http://$VLAN_DEMO_ADDRESS/download")
}

reads_half() {
    (($(head -c "$((VLAN_DEMO_MIB / 2))M" | wc -c) == VLAN_DEMO_MIB / 2 << 20))
}

# plug_web HOST: creates the interface that the endpoint's binding names, as a hypervisor would.
plug_web() {
    in_workload "$1" ip link add campus-web up type veth peer name "$1" netns "$(namespace campus-web)"
    printf 'link set %s\n' "$1 addrgenmode none" "$1 up" | in_workload campus-web ip -batch -
    within 30 has_web_port "$1" || die "$1 has made no port for the interface campus-web"
    fabricctl "$1" status --wait >/dev/null
}

has_web_port() {
    [[ $(fabricctl "$1" status) == *campus-web* ]]
}

# web_sends_on HOST: the ping stands in for a hypervisor's announcement.
web_sends_on() {
    in_workload campus-web ping -nc 1 -W 0.1 10.120.0.201 || true
    [[ $(fabricctl fab1 get endpoint campus/web -o json | jq -r .status.attachment.name) == "$1" ]]
}
