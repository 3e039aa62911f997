# shellcheck shell=bash
# The demo of a gateway and a load balancer. The namespace "outside" is the next hop, a web server and a client.
# shellcheck disable=SC2154 # repo is set by lab.sh

make_outside() {
    local host
    if (($(cluster_version) + 0 < 5)); then
        say "skipping the gateway and the load balancer: they need cluster version 5"
        return
    fi
    hash nginx curl openssl || die "the demo needs nginx, curl and openssl; install them with: $repo/deploy/setup.sh"
    say "applying deploy/examples/outside.yaml on fab1"
    make_outside_segment
    start_nginx outside
    fabricctl fab1 apply --wait -f "$repo/deploy/examples/outside.yaml" >&2 || die "the gateway's objects were refused"
    attach green job-1 fab1
    for host in fab2 fab3; do
        attach green "web-${host#fab}" "$host"
        start_nginx "green-web-${host#fab}"
    done
}

make_outside_segment() {
    local host
    make_namespace outside
    # Without an address of its own, a bridge changes its MAC address when a port goes.
    in_workload outside ip link add br0 address 02:00:00:00:0e:01 up type bridge
    in_workload outside ip address add 203.0.113.1/24 dev br0
    for host in $(hosts); do
        plug_outside "$host"
    done
}

cluster_version() {
    fabricctl fab1 cluster upgrade -o json | jq '.agreed // 0'
}

plug_outside() {
    in_workload outside ip link add "$1" up master br0 type veth peer name ext0 netns "$(namespace "$1")"
    ip -n "$(namespace "$1")" link set ext0 up
}

# start_nginx NAME [DIRECTIVE]: serves a page with that name and the client's address, and the file `download` of its folder,
# over HTTP and HTTPS.
start_nginx() {
    local dir
    dir=$(state)/nginx/$1
    mkdir -p "$dir"
    openssl req -x509 -newkey ed25519 -nodes -subj "/CN=$1" -keyout "$dir/key" -out "$dir/certificate" 2>"$dir/log" ||
        die "openssl made no certificate: $(<"$dir/log")"
    cat >"$dir/nginx.conf" <<CONF
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    $(printf '%s_temp_path temp; ' client_body proxy fastcgi scgi uwsgi)
    ssl_certificate certificate;
    ssl_certificate_key key;
    server {
        listen 80;
        listen 443 ssl;
        location / { return 200 "$1 sees \$remote_addr\n"; }
        location = /download { root .; }
        ${2:-}
    }
}
CONF
    start_demo_server nginx "$1" nginx -p "$dir" -c nginx.conf
}

# start_demo_server nginx|segment NAME COMMAND…: runs it in the namespace NAME until the lab is removed.
start_demo_server() {
    local dir
    dir=$(state)/$1/$2
    mkdir -p "$dir"
    setsid nsenter --net="/run/netns/$(namespace "$2")" "${@:3}" </dev/null >"$dir/log" 2>&1 9>&- &
    process "$!" >"$dir/pid" || die "the server of $2 did not start: $(<"$dir/log")"
    disown
}

stop_demo_servers() {
    local dir
    for dir in "$(state)"/{nginx,segment}/*; do
        end_daemon "${dir#"$(state)"/}" KILL
    done
}

# fetches NAME URL PAGE
fetches() {
    [[ $(in_workload "$1" curl -q -fs --noproxy '*' --max-time 1 "$2") == "$3" ]]
}

# connection_times_out NAME ADDRESS
connection_times_out() {
    local status=0 timed_out=28
    in_workload "$1" curl -q -s --noproxy '*' --connect-timeout 3 "http://$2" || status=$?
    ((status == timed_out))
}

show_page() {
    check "$1 fetches $2: \"$3\"" -- within 30 fetches "$@"
}

show_outside() {
    echo "Out through a NAT gateway, and in through a load balancer:"
    show_page green-web-3 http://203.0.113.1 'outside sees 203.0.113.10'
    show_page outside http://203.0.113.20 'green-web-2 sees 203.0.113.1'
    show_page outside http://203.0.113.20 'green-web-3 sees 203.0.113.1'
}
