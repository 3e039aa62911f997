# shellcheck shell=bash
# OVN with the kernel datapath and default settings, for init.sh: the network and rules of domain.yaml.
# shellcheck disable=SC2154 # set by init.sh

make_ovn() {
    local n
    make_hosts
    # Open vSwitch 3.1 handles no upcalls if it starts within ten seconds of boot.
    sleep 10
    start_ovn_central
    ovn-nbctl lr-add core
    for n in 1 2; do
        start_ovn_host "$n"
        add_ovn_switch "net$n" "02:00:00:00:0$n:01" "10.10.$n.1/24"
        add_ovn_workload "$n" "02:00:00:00:0$n:1$n" "10.10.$n.1$n"
    done
    add_ovn_rules
    ovn_sync
}

start_ovn_central() {
    local db dir=/run/central
    mkdir $dir
    export OVN_RUNDIR=$dir OVS_RUNDIR=$dir OVN_NB_DB=unix:$dir/nb.sock OVN_SB_DB=unix:$dir/sb.sock
    for db in nb sb; do
        ovsdb-tool create "$dir/$db.db" "/bench/ovn-$db.ovsschema"
        ovsdb-server "$dir/$db.db" --remote="punix:$dir/$db.sock" 2>"$dir/$db.log" &
        within 60 "ovn-${db}ctl" init
    done
    ovn-northd 2>$dir/northd.log &
}

# start_ovn_host N
start_ovn_host() {
    local host=h$1 dir=/run/h$1
    ovsdb-tool create "$dir/conf.db" /bench/vswitch.ovsschema
    on_ovn_host "$host" ovsdb-server "$dir/conf.db" --remote="punix:$dir/db.sock" 2>"$dir/db.log" &
    within 60 on_ovn_host "$host" ovs-vsctl --no-wait init
    on_ovn_host "$host" ovs-vsctl --no-wait set open . \
        external_ids:{system-id="$host",ovn-remote="$OVN_SB_DB",ovn-encap-type=geneve,ovn-encap-ip="192.0.2.$1"}
    on_ovn_host "$host" ovs-vswitchd --pidfile 2>"$dir/vswitchd.log" &
    on_ovn_host "$host" ovn-controller 2>"$dir/controller.log" &
    within 60 on_ovn_host "$host" ovs-vsctl br-exists br-int
}

# on_ovn_host HOST COMMAND…
on_ovn_host() { in_namespace "$1" env {OVS,OVN}_{RUNDIR,SYSCONFDIR}="/run/$1" "${@:2}"; }

ovn_sync() { ovn-nbctl --timeout=60 --wait=hv sync; }

# add_ovn_switch NAME ROUTER-MAC ROUTER-PREFIX
add_ovn_switch() {
    ovn-nbctl ls-add "$1" -- lrp-add core "core-$1" "$2" "$3" -- lsp-add "$1" "$1-core" -- lsp-set-type "$1-core" router \
        -- lsp-set-addresses "$1-core" router -- lsp-set-options "$1-core" "router-port=core-$1"
}

# add_ovn_workload N MAC ADDRESS
add_ovn_workload() {
    ovn-nbctl lsp-add "net$1" "w$1" -- lsp-set-addresses "w$1" "$2 $3" -- lsp-set-port-security "w$1" "$2 $3"
    ip -n "h$1" link add port up mtu "$WORKLOAD_MTU" type veth peer name eth0 netns "w$1" address "$2"
    bring_up "w$1" "$3/24"
    ip -n "w$1" route add default via "10.10.$1.1"
    on_ovn_host "h$1" ovs-vsctl add-port br-int port -- set interface port "external_ids:iface-id=w$1"
}

add_ovn_rules() {
    local protocol
    ovn-nbctl pg-add all w1 w2 -- pg-add client w1 -- pg-add server w2
    ovn-nbctl acl-add all from-lport 1000 'inport == @all && ip' drop
    ovn-nbctl acl-add all to-lport 1000 'outport == @all && ip' drop
    ovn-nbctl acl-add all from-lport 1001 'inport == @all && ip' allow-related
    for protocol in tcp udp; do
        ovn-nbctl acl-add server to-lport 1001 \
            "outport == @server && ip4.src == \$client_ip4 && 5000 <= $protocol.dst <= 5015" allow-related
    done
}

# On the client's switch, so that the client's host translates, as in Fabric.
ovn_balancer() {
    ovn-nbctl lb-add tcp "$VIRTUAL:5011" "$SERVER:5011" tcp
    ovn-nbctl lb-add udp "$VIRTUAL:5012" "$SERVER:5012" udp
    ovn-nbctl lb-add tcp "$VIRTUAL:5013" "$SERVER:5013" tcp
    ovn-nbctl ls-lb-add net1 tcp -- ls-lb-add net1 udp
    ovn_sync
}

# A distributed gateway port on the second host.
ovn_nat() {
    on_ovn_host h2 ovs-vsctl add-br br-ext -- add-port br-ext ext0 -- set open . external_ids:ovn-bridge-mappings=outside:br-ext
    add_ovn_switch ext 02:00:00:00:03:01 "$SNAT/24"
    ovn-nbctl lsp-add ext wire -- lsp-set-type wire localnet -- lsp-set-addresses wire unknown \
        -- lsp-set-options wire network_name=outside -- lrp-set-gateway-chassis core-ext h2 \
        -- lr-route-add core 0.0.0.0/0 "$OUTSIDE" -- lr-nat-add core snat "$SNAT" 10.10.0.0/16
    ovn_sync
}

# Packets that the kernel datapaths have sent up to ovs-vswitchd.
ovn_disturbances() {
    in_namespace h1 ovs-dpctl show | grep -o 'missed:[0-9]*' && in_namespace h2 ovs-dpctl show | grep -o 'missed:[0-9]*'
}
