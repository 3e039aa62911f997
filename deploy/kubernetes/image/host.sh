#!/bin/sh
# The Helm chart's init container.
# usage: host.sh prepare ipv4|ipv6, or host.sh cleanup CNI-FILE
set -eu

# A runtime may be running the old file.
install_plugin() {
    cp "$1" /host/cni/bin/.fabric.tmp
    sync /host/cni/bin/.fabric.tmp
    mv /host/cni/bin/.fabric.tmp "/host/cni/bin/${1##*/}"
}

# The fourth hexadecimal digit of a route's flags has RTF_ADDRCONF.
has_advertised_route() {
    awk -v name="$1" '$10 == name && $9 ~ /^...[4-7c-f]/ { found = 1 } END { exit !found }' /proc/net/ipv6_route
}

enable_ipv6_forwarding() {
    cd /proc/sys/net/ipv6/conf
    grep -qx 0 all/forwarding || return 0
    # A forwarding interface drops the routes from router advertisements, unless accept_ra is 2.
    for interface in *; do
        case $interface in all | default | lo | fab*) continue ;; esac
        if grep -qx 1 "$interface/accept_ra" && has_advertised_route "$interface"; then
            echo 2 >"$interface/accept_ra"
        fi
    done
    echo 1 >all/forwarding
}

prepare() {
    install_plugin /usr/lib/cni/fabric-cni
    install_plugin /usr/bin/fabric-kube
    for plugin in loopback portmap; do
        [ -e /host/cni/bin/$plugin ] || install_plugin /usr/lib/cni/$plugin
    done
    [ ! -d /var/lib/fabric ] || chmod 700 /var/lib/fabric
    /usr/lib/fabric/raise-limits
    echo 1 >/proc/sys/net/ipv4/ip_forward
    [ "$1" = ipv4 ] || enable_ipv6_forwarding
}

cleanup() {
    cd /host/cni
    rm -f "net.d/$1" net.d/fabric.kubeconfig net.d/fabric.original bin/fabric-kube bin/fabric-cni
    [ -e /var/lib/fabric/kubernetes-cluster ] || return 0
    [ ! -e /var/lib/fabric/node.json ] || fabric-node reset --yes
    rm /var/lib/fabric/kubernetes-cluster
}

"$@"
