# shellcheck shell=bash
# The OpenStack demo: two projects with the same subnet, each with a QEMU guest behind a floating IP.
# The script takes Nova's place: it binds each port, creates its tap and starts QEMU.
# shellcheck disable=SC2154 # cloud is set by openstack.sh

readonly -A DEMO_HOST=([red]=fab1 [blue]=fab2)
readonly -A DEMO_INSTANCE=([red]=00000000-0000-4000-8000-00000000000a [blue]=00000000-0000-4000-8000-00000000000b)

openstack_demo() {
    local project kernel rule
    local -A floating_ip
    vm=$cloud/guests temporary_lab=
    [[ -e $(state) ]] || temporary_lab=yes
    [[ ! -e $vm ]] || die "lab '$lab_id' has run this demo already; remove it with: $(script) down"
    [[ -e $cloud ]] || openstack_up
    trap after_openstack_demo EXIT
    kernel=$(vm_kernel)
    mkdir "$vm"
    vm_image "$kernel" metadata_guest_program

    echo "The admin creates the external network and two projects:"
    shown_as admin network create --external --provider-network-type flat --provider-physical-network public public
    shown_as admin subnet create --network public --subnet-range 203.0.113.0/24 --no-dhcp \
        --allocation-pool start=203.0.113.100,end=203.0.113.199 public
    for project in red blue; do demo_project "$project"; done
    for project in red blue; do demo_network "$project"; done
    for project in red blue; do demo_guest "$project"; done

    echo "Red deletes its rule:"
    rule=$(openstack_cli --os-cloud red security group rule list web --ingress -f value -c ID)
    shown_as red security group rule delete "$rule"
    vm_expect "outside no longer reaches red's guest" connection_times_out outside "${floating_ip[red]}"
    vm_expect "it still reaches blue's guest" serves_instance_id blue
}

after_openstack_demo() {
    local status=$?
    undisturbed
    set +e
    jobs -p | xargs -r kill 2>/dev/null
    wait
    ((status == 0)) || { show_logs; grep -hE ' (WARNING|ERROR) networking_fabric' "$cloud"/neutron*/log | tail -n 20 >&2; }
    if [[ -n $temporary_lab ]] && { ((status == 0)) || [[ -z ${FABRIC_KEEP:-} ]]; }; then
        lab_down
    else
        say "OpenStack keeps running. Try: $(script) openstack cli port list; remove it with: $(script) down"
    fi
    exit "$status"
}

# The guest serves the instance ID that it reads from the metadata service.
metadata_guest_program() {
    cat <<SCRIPT
mkdir /www
until wget -q -O /www/index.html http://$METADATA_ADDRESS/latest/meta-data/instance-id; do sleep 1; done
echo "metadata: \$(cat /www/index.html)"
httpd -f -h /www
SCRIPT
}

# shown_as USER ARGUMENT…: prints and runs an openstack command.
shown_as() {
    printf '  %-6s openstack %s\n' "$1\$" "${*:2}"
    openstack_cli --os-cloud "$@" >/dev/null || die "the command failed"
}

demo_project() {
    shown_as admin project create "$1"
    shown_as admin user create --password "$CLOUD_PASSWORD" "$1"
    shown_as admin role add --project "$1" --user "$1" member
    cloud_entry "$1" >>"$cloud/clouds.yaml"
}

demo_network() {
    echo "${1^} builds its network:"
    shown_as "$1" network create lan
    shown_as "$1" subnet create --network lan --subnet-range 10.0.0.0/24 lan
    shown_as "$1" security group create web
    shown_as "$1" security group rule create --protocol tcp --dst-port 80 web
    shown_as "$1" port create --network lan --fixed-ip ip-address=10.0.0.10 --security-group web "$1-web"
    shown_as "$1" router create --external-gateway public edge
    shown_as "$1" router add subnet edge lan
    shown_as "$1" floating ip create --port "$1-web" public
}

demo_guest() {
    local host=${DEMO_HOST[$1]} port vm_tap vm_mac
    echo "In Nova's place, the admin binds $1's port, and QEMU starts on $host:"
    shown_as admin port set --host "$host" --device-owner compute:nova --device "${DEMO_INSTANCE[$1]}" "$1-web"
    port=$(openstack_cli port show "$1-web" -f json)
    # shellcheck disable=SC2034 # read by vm_qemu
    vm_tap=tap$(jq -r '.id[:11]' <<<"$port") vm_mac=$(jq -r .mac_address <<<"$port")
    ip -n "$(namespace "$host")" tuntap add "$vm_tap" mode tap
    ip -n "$(namespace "$host")" link set "$vm_tap" up
    vm_expect "Neutron told Nova that the port is plugged" grep -q "${DEMO_INSTANCE[$1]}.*network-vif-plugged" "$cloud/nova-events"
    vm_qemu "$host"
    vm_expect "the guest got 10.0.0.10 by DHCP, and its instance ID from the metadata service" guest_booted "$1"
    floating_ip[$1]=$(openstack_cli --os-cloud "$1" floating ip list -f value -c 'Floating IP Address')
    vm_expect "outside fetches that ID from the guest at http://${floating_ip[$1]}" serves_instance_id "$1"
}

guest_booted() {
    grep -sB 9 "^metadata: ${DEMO_INSTANCE[$1]}" "$vm/console" | grep -q '^lease: 10.0.0.10/24'
}

serves_instance_id() {
    fetches outside "http://${floating_ip[$1]}" "${DEMO_INSTANCE[$1]}"
}
