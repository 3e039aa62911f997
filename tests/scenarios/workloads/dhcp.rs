//! DHCPv4, DHCPv6 and router advertisements, with dhclient, udhcpc and dhcpcd. All domains deny by default.

use anyhow::{Result, ensure};
use fabric_tests::capture::Capture;
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::sandbox::{Sandbox, contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Tenant, back, ingress, lan, object, router};
use fabric_tests::vm::{Vm, reaches};

use super::{CLIENT, FAR, SERVER, dnsmasq, output};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("dhcp_configures_dhclient", dhclient),
        step("dhcp_configures_dhcpcd", dhcpcd),
        step("dhcp_configures_udhcpc_and_renews_after_a_move", renewal),
        step("dhcp_without_a_router_offers_no_route", no_router),
        step("dhcp_serves_only_enabled_networks_and_the_endpoints_mac", unserved),
        step("dhcp_moves_a_guest_to_its_changed_address", changed_address),
        step("dhcp_without_a_default_route_still_routes_the_domain", no_default_route),
        step("dhcp_server_of_the_tenant_works_without_port_security", own_server),
    ]
}

const ALL_OPTIONS: &str =
    "mtu: 1400, dns: {enabled: true}, dhcp: {enabled: true, ntpServers: [10.1.0.123, 'fd01::123'],
    nextServer: 10.1.0.69, bootFile: 'tftp://boot.test/ipxe'}";

/// Runs after the client's stock script.
const HOOK: &str = "{ env; cat /etc/resolv.conf; echo \"host $(hostname)\"; echo \"done $reason\"; } >>/run/log\n";

const DHCLIENT_CONF: &str = "
option rfc3442-classless-static-routes code 121 = array of unsigned integer 8;
option dhcp6.ntp code 56 = string;
also request interface-mtu, domain-search, ntp-servers, rfc3442-classless-static-routes, tftp-server-name, bootfile-name,
    dhcp6.fqdn, dhcp6.ntp, dhcp6.bootfile-url;
";

const DHCPCD_CONF: &str = "
duid
nodelay
noarp
slaac private
option domain_name_servers, domain_name, domain_search, host_name, classless_static_routes, interface_mtu, ntp_servers
option rapid_commit
require dhcp_server_identifier
";

const UDHCPC_SCRIPT: &str = "#!/bin/sh
[ $1 != bound ] || ip address replace $ip/$mask dev eth0
env
echo done $1 $ip
";

fn routed<'a>(lab: &'a Lab, domain: &'a str) -> Result<Tenant<'a>> {
    Tenant::create(
        lab,
        domain,
        "deny",
        &[
            lan(ALL_OPTIONS),
            back(),
            router(""),
            CLIENT.endpoint(""),
            FAR.endpoint(""),
        ],
    )
}

fn start_dhclient(vm: &Vm<'_>, family: u8) -> Result<Sandbox> {
    let files = [
        ("dhcp/dhclient.conf", DHCLIENT_CONF),
        ("dhcp/dhclient-exit-hooks", HOOK),
    ];
    Sandbox::start(&vm.netns.name, &files, &format!("dhclient -{family} -d eth0"))
}

/// The client renews on [`Sandbox::resume`].
fn start_udhcpc(vm: &Vm<'_>, flags: &str) -> Result<Sandbox> {
    let script = format!("busybox udhcpc -f -i eth0 -s /etc/hook {flags} & read line; kill -USR1 $!; wait");
    Sandbox::start(&vm.netns.name, &[("hook", UDHCPC_SCRIPT)], &script)
}

/// Checks on the wire that udhcpc's unicast renewal is answered, and returns its log. The log cannot show that:
/// udhcpc sends from a temporary socket, loses a reply that arrives before it closes that socket, and then broadcasts.
fn renew(vm: &Vm<'_>, client: &Sandbox) -> Result<String> {
    let capture = Capture::start(&vm.netns.name, "eth0")?;
    client.resume()?;
    let log = client.logs(&["done renew 10.1.0.12\n"])?;
    eventually("a reply to every request", || {
        let [unicast, requests, replies] = [
            "dst host 10.1.0.1 and udp dst port 67",
            "udp dst port 67",
            "udp src port 67",
        ]
        .map(|it| capture.so_far(it));
        let (requests, replies) = (requests?, replies?);
        ensure!(
            !unicast?.is_empty() && requests.len() == replies.len(),
            "{requests:?} {replies:?}"
        );
        Ok(())
    })?;
    Ok(log)
}

fn shows(vm: &Vm<'_>, arguments: &str, texts: &[&str]) -> Result<()> {
    eventually(format!("ip {arguments}"), || {
        contains(&output(&vm.netns, "ip", arguments)?, texts)
    })
}

/// The guest has no SLAAC address, and reaches another network once a rule allows it.
fn is_configured(tenant: Tenant<'_>, vm: &Vm<'_>) -> Result<()> {
    shows(vm, "address", &["10.1.0.12/24", "fd01::c/128"])?;
    shows(vm, "-4 route", &["default via 10.1.0.1 "])?;
    shows(vm, "-6 route", &["fd01::/64 dev eth0", "default via fe80::1 "])?;
    // The kernel sets the advertised MTU on the interface, and dhcpcd on its routes.
    let mtu = output(&vm.netns, "cat", "/proc/sys/net/ipv6/conf/eth0/mtu")?
        + &output(&vm.netns, "ip", "-6 route show default")?;
    contains(&mtu, &["1400"])?;
    lacks(&output(&vm.netns, "ip", "-6 address show scope global")?, &["/64"])?;
    tenant.apply(&[ingress("{action: allow}")])?;
    reaches(&vm.netns, &Vm::start(tenant, FAR, "fab2")?.netns, &FAR.addresses())
}

fn dhclient(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "isc")?;
    let vm = Vm::unconfigured(tenant, CLIENT, "fab1")?;
    let client = start_dhclient(&vm, 4)?;
    client.logs(&[
        "done BOUND\n",
        "new_dhcp_server_identifier=10.1.0.1\n",
        "new_dhcp_lease_time=86400\n",
        "new_interface_mtu=1400\n",
        "new_routers=10.1.0.1\n",
        "new_rfc3442_classless_static_routes=",
        "new_domain_name=isc.internal\n",
        "new_domain_search=isc.internal",
        "new_ntp_servers=10.1.0.123\n",
        "new_next_server=10.1.0.69\n",
        "new_tftp_server_name=10.1.0.69\n",
        "new_filename=tftp://boot.test/ipxe\n",
        "new_bootfile_name=tftp://boot.test/ipxe\n",
        "nameserver 10.1.0.1\n",
        "host client\n",
    ])?;
    // Debian's hook for classless routes runs after the one that logs.
    shows(&vm, "-4 route", &["default via 10.1.0.1 ", "10.2.0.0/24 via 10.1.0.1 "])?;
    drop(client);
    shows(&vm, "-6 address show -tentative", &["fe80::"])?;
    start_dhclient(&vm, 6)?.logs(&[
        "done BOUND6\n",
        "new_dhcp6_ntp=0:1:0:10:fd:1:0:0:0:0:0:0:0:0:0:0:0:0:1:23\n",
        "new_dhcp6_bootfile_url=tftp://boot.test/ipxe\n",
        "nameserver fd01::1\n",
        "search isc.internal",
    ])?;
    is_configured(tenant, &vm)
}

/// Runs dhcpcd, and makes it renew when the sandbox resumes. It loses a signal that arrives while a hook runs.
fn dhcpcd_script(flags: &str) -> String {
    format!(
        "dhcpcd {flags} -B eth0 & read line
        until grep -q 'received SIGUSR1' /run/log; do dhcpcd {flags} --renew eth0; sleep 1; done; wait"
    )
}

fn dhcpcd(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "dhcpcd")?;
    let vm = Vm::unconfigured(tenant, CLIENT, "fab1")?;
    let files = [("dhcpcd.conf", DHCPCD_CONF), ("dhcpcd.exit-hook", HOOK)];
    let client = Sandbox::start(&vm.netns.name, &files, &dhcpcd_script(""))?;
    client.logs(&[
        "done BOUND\n",
        "done BOUND6\n",
        "nd1_flags=M",
        "nd1_prefix_information1_flags=L\n",
        "nd1_rdnss1_servers=fd01::1\n",
        "nd1_dnssl1_search=dhcpcd.internal\n",
        "new_dhcp6_fqdn=client.dhcpcd.internal\n",
        "nameserver 10.1.0.1\n",
        "nameserver fd01::1\n",
        "host client",
    ])?;
    vm.relocate("fab1", "fab2")?;
    client.resume()?;
    lacks(&client.logs(&["done RENEW\n", "done RENEW6\n"])?, &["NAK"])?;
    is_configured(tenant, &vm)
}

fn renewal(lab: &Lab) -> Result<()> {
    let vm = Vm::unconfigured(routed(lab, "busybox")?, CLIENT, "fab1")?;
    let client = start_udhcpc(&vm, "-O mtu -O search -O staticroutes")?;
    client.logs(&[
        "done bound 10.1.0.12\n",
        "mask=24\n",
        "mtu=1400\n",
        "router=10.1.0.1\n",
        "0.0.0.0/0 10.1.0.1",
        "10.2.0.0/24 10.1.0.1",
        "dns=10.1.0.1\n",
        "search=busybox.internal\n",
        "hostname=client\n",
        "siaddr=10.1.0.69\n",
    ])?;
    vm.relocate("fab1", "fab2")?;
    lacks(&renew(&vm, &client)?, &["NAK"])
}

fn no_router(lab: &Lab) -> Result<()> {
    let network = lan("dhcp: {enabled: true, dnsServers: [10.1.0.53, 'fd01::53']}");
    let tenant = Tenant::create(lab, "flat", "deny", &[network, CLIENT.endpoint("")])?;
    let vm = Vm::unconfigured(tenant, CLIENT, "fab1")?;
    let client = start_udhcpc(&vm, "-O search -O staticroutes")?;
    client.logs(&["done bound 10.1.0.12\n", "dns=10.1.0.53\n"])?;
    lacks(&renew(&vm, &client)?, &["router=", "staticroutes=", ".internal"])?;
    shows(&vm, "-6 address show -tentative", &["fe80::"])?;
    start_dhclient(&vm, 6)?.logs(&["new_ip6_address=fd01::c\n", "nameserver fd01::53\n"])?;
    shows(&vm, "-6 route", &["fd01::/64 dev eth0"])?;
    lacks(&output(&vm.netns, "ip", "-6 route")?, &["default"])
}

fn unserved(lab: &Lab) -> Result<()> {
    let endpoint = CLIENT.endpoint("allowedMacs: ['02:00:00:00:01:32']");
    let tenant = Tenant::create(lab, "static", "deny", &[lan(""), back(), router(""), endpoint])?;
    let vm = Vm::unconfigured(tenant, CLIENT, "fab1")?;
    start_udhcpc(&vm, "-n -t 2 -T 1")?.logs(&["no lease, failing"])?;
    lacks(&output(&vm.netns, "ip", "-6 route")?, &["fd01::", "default"])?;
    tenant.apply(&[lan("dhcp: {enabled: true}")])?;
    start_udhcpc(&vm, "")?.logs(&["done bound 10.1.0.12\n"])?;
    vm.netns.ip("link set eth0 address 02:00:00:00:01:32")?;
    start_udhcpc(&vm, "-n -t 1 -T 1")?
        .logs(&["no lease, failing"])
        .map(drop)
}

/// The unicast renewal comes from an address that the endpoint no longer has.
fn changed_address(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "renumber")?;
    let vm = Vm::unconfigured(tenant, CLIENT, "fab1")?;
    let client = Sandbox::start(
        &vm.netns.name,
        &[("dhcpcd.conf", DHCPCD_CONF), ("dhcpcd.exit-hook", HOOK)],
        &dhcpcd_script("-4"),
    )?;
    client.logs(&["done BOUND\n", "new_dhcp_renewal_time=600\n"])?;
    let spec = "network: lan, mac: '02:00:00:00:01:0c', addresses: [10.1.0.42, 'fd01::2a']";
    tenant.apply(&[object("Endpoint", CLIENT.name, spec)])?;
    vm.netns.ip("neighbour flush dev eth0")?;
    client.resume()?;
    client.logs(&["NAK", "new_ip_address=10.1.0.42\n"]).map(drop)
}

fn no_default_route(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "storage")?;
    tenant.apply(&[lan("dhcp: {defaultRoute: false}"), ingress("{action: allow}")])?;
    let vm = Vm::unconfigured(tenant, CLIENT, "fab1")?;
    let files = [("dhcpcd.conf", DHCPCD_CONF), ("dhcpcd.exit-hook", HOOK)];
    let client = Sandbox::start(&vm.netns.name, &files, "dhcpcd -B eth0")?;
    client.logs(&["done BOUND\n", "done BOUND6\n"])?;
    shows(&vm, "-4 route", &["10.2.0.0/24 via 10.1.0.1 "])?;
    for family in ["-4", "-6"] {
        lacks(&output(&vm.netns, "ip", &format!("{family} route"))?, &["default"])?;
    }
    reaches(&vm.netns, &Vm::start(tenant, FAR, "fab2")?.netns, &FAR.addresses()[..1])
}

fn own_server(lab: &Lab) -> Result<()> {
    let rogue = Nic::lan("rogue", 14);
    let objects = [
        lan(""),
        SERVER.endpoint("portSecurity: false"),
        CLIENT.endpoint(""),
        rogue.endpoint(""),
    ];
    let tenant = Tenant::create(lab, "byo", "allow", &objects)?;
    let (server, rogue) = (Vm::start(tenant, SERVER, "fab2")?, Vm::start(tenant, rogue, "fab1")?);
    let vm = Vm::unconfigured(tenant, CLIENT, "fab1")?;
    let flags = "--port=0 --no-ping --leasefile-ro --dhcp-range=10.1.0.12,10.1.0.12";
    let _rogue = dnsmasq(&rogue.netns.name, flags)?;
    start_udhcpc(&vm, "-n -t 2 -T 1")?.logs(&["no lease, failing"])?;
    let _server = dnsmasq(
        &server.netns.name,
        &format!("{flags} --enable-ra --dhcp-range=fd01::c,fd01::c"),
    )?;
    start_udhcpc(&vm, "")?.logs(&["done bound 10.1.0.12\n", "serverid=10.1.0.11\n"])?;
    shows(&vm, "-6 address show -tentative", &["fe80::"])?;
    start_dhclient(&vm, 6)?.logs(&["new_ip6_address=fd01::c\n"]).map(drop)
}
