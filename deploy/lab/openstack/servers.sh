# shellcheck shell=bash
# Starts and stops the OpenStack servers in the namespace "cloud". Each has a directory $cloud/NAME with its log and pid.
# shellcheck disable=SC2154 # cloud and venv are set by openstack.sh, repo by lab.sh

# start_server NAME COMMAND…: in a process group of its own.
start_server() {
    mkdir -p "$cloud/$1"
    setsid nsenter --net="/run/netns/$(namespace cloud)" "${@:2}" </dev/null >>"$cloud/$1/log" 2>&1 9>&- &
    process "$!" >"$cloud/$1/pid" || true
    disown
}

# start_contained NAME COMMAND…: for servers whose children leave the process group. They end with the PID namespace.
start_contained() {
    start_server "$1" unshare --pid --kill-child --mount-proc --uts bash -c '"$@"; exit' - "${@:2}"
}

# stop_server NAME: also kills its worker processes.
stop_server() {
    local pid
    pid=$(daemon_pid "openstack/$1") || return 0
    kill -s KILL -- "-$pid" 2>/dev/null || true
    within 30 group_ended "$pid" || die "$1 (process group $pid) goes on after SIGKILL"
    rm "$(state)/openstack/$1/pid"
}

# stop_servers PATTERN
stop_servers() {
    local dir
    for dir in "$(state)"/openstack/$1/; do
        stop_server "$(basename "$dir")"
    done
}

# Checks every thread: the sockets of a zombie process stay open until its last thread has ended.
group_ended() {
    ! pgrep --lightweight --pgroup "$1" --runstates D,R,S,T >/dev/null
}

# await_server NAME COMMAND…: waits until the command succeeds.
await_server() {
    within 300 ready_or_ended "$@" && ! has_ended "$1" && return
    tail -n 30 "$cloud/$1/log" >&2
    die "$1 did not start; its log is $cloud/$1/log"
}

ready_or_ended() {
    "${@:2}" &>/dev/null || has_ended "$1"
}

has_ended() {
    gone "openstack/$1"
}

serves() {
    in_workload cloud curl -q -fs --noproxy '*' --max-time 5 "$1"
}

# start_wsgi NAME PORT PROCESSES [OPTION…]: under uWSGI, as OpenStack recommends. $wsgi_module replaces the usual module.
start_wsgi() {
    start_server "$1" uwsgi-core --plugin python3 --virtualenv "$venv" --module "${wsgi_module:-$1.wsgi.api}:application" \
        --http-socket "127.0.0.1:$2" --add-header 'Connection: close' --buffer-size 65535 \
        --master --processes "$3" --threads 4 --lazy-apps --need-app --procname-prefix-spaced "$1" "${@:4}"
}

sql() {
    mariadb --no-defaults --socket "$cloud/mariadb/socket" "$@"
}

start_database() {
    local -a options=(--no-defaults --user=root --datadir="$cloud/mariadb/data" --innodb-log-file-size=16M
        --innodb-flush-method=nosync --innodb-flush-log-at-trx-commit=0 --innodb-file-per-table=0 --debug-no-sync)
    mkdir "$cloud/mariadb"
    quietly "$cloud/setup.log" mariadb-install-db "${options[@]}" || die "MariaDB made no data directory"
    start_server mariadb /usr/sbin/mariadbd "${options[@]}" --socket="$cloud/mariadb/socket" --skip-networking \
        --skip-grant-tables --character-set-server=utf8mb3
    await_server mariadb sql -e 'CREATE DATABASE keystone; CREATE DATABASE neutron'
}

# manage PROGRAM ARGUMENT…: a command of the Python environment that has to succeed.
manage() {
    quietly "$cloud/setup.log" in_workload cloud "$venv/bin/$1" "${@:2}" || die "$1 failed"
}

start_keystone() {
    local -a config=(--config-file "$cloud/keystone.conf")
    manage keystone-manage "${config[@]}" db_sync
    manage keystone-manage "${config[@]}" fernet_setup --keystone-user root --keystone-group root
    OS_BOOTSTRAP_PASSWORD=$CLOUD_PASSWORD manage keystone-manage "${config[@]}" bootstrap \
        --bootstrap-region-id lab --bootstrap-public-url "$KEYSTONE_URL"
    OS_KEYSTONE_CONFIG_FILES=$cloud/keystone.conf start_wsgi keystone 5000 1
    await_server keystone serves "$KEYSTONE_URL"
    add_service network "$NEUTRON_URL"
}

# add_service TYPE URL
add_service() {
    openstack_cli service create --name "$1" "$1" >/dev/null
    openstack_cli endpoint create --region lab "$1" public "$2" >/dev/null
}

create_neutron_database() {
    manage neutron-db-manage --config-file "$cloud/neutron.conf" upgrade heads
}

# Builds from a copy, because setuptools writes into the source directory.
install_driver() {
    rm -rf "$cloud/driver" "$cloud/driver-source"
    cp -r "$repo/deploy/openstack" "$cloud/driver-source"
    manage pip install --no-index --no-deps --no-build-isolation --target "$cloud/driver" "$cloud/driver-source"
}

# Neutron does not start with the plugin qos if extra.conf has removed its extension driver.
match_qos_plugin() {
    local qos=qos,
    [[ $(grep -h '^extension_drivers' "$cloud"/{ml2_conf.ini,extra.conf} | tail -n 1) == *qos* ]] || qos=
    sed -Ei "/^service_plugins/ s/(qos,)?trunk/${qos}trunk/" "$cloud/neutron.conf"
}

# start_neutron API-PROCESSES WORKERS: restarts each kind with that many processes. An empty number leaves it as it is.
start_neutron() {
    local -x PYTHONPATH=$cloud/driver OS_NEUTRON_CONFIG_DIR=$cloud OS_NEUTRON_CONFIG_FILES='neutron.conf;ml2_conf.ini;extra.conf'
    local number
    match_qos_plugin
    [[ -z $1 ]] || stop_server neutron
    [[ -z $2 ]] || stop_servers 'neutron-worker-*'
    for ((number = 1; number <= ${2:-0}; number++)); do
        start_server "neutron-worker-$number" "$venv/bin/neutron-periodic-workers"
    done
    if ((${1:-0})); then
        # Neutron would load its policy in the first request, and deny concurrent ones.
        echo "from neutron.wsgi.api import application; from neutron import policy; policy.init()" >"$cloud/preloaded.py"
        wsgi_module=preloaded start_wsgi neutron 9696 "$1" --pythonpath "$cloud"
        await_server neutron serves "$NEUTRON_URL"
    fi
    for ((number = 1; number <= ${2:-0}; number++)); do
        await_server "neutron-worker-$number" has_children "neutron-worker-$number"
    done
}

has_children() {
    pgrep --parent "$(daemon_pid "openstack/$1")"
}

start_nova_mock() {
    start_server nova "$venv/bin/python" "$repo/deploy/lab/openstack/nova_mock.py" \
        "$(host_address cloud)" 8775 "$cloud/metadata-secret" "$cloud/nova-events"
    await_server nova vm_listens cloud 8775
}
