//! Networks that choose their router addresses, and how endpoints get addresses and routes.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::Netns;
use fabric_tests::sandbox::{Sandbox, contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Tenant, back, lan, object, router};
use fabric_tests::vm::{Vm, reaches};

use super::{CLIENT, FAR, drops, output};

/// It has the addresses that the router has by default.
const FIRST: Nic = Nic::lan("first", 1);

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("router_dhcp_and_dns_use_the_chosen_address", router_address),
        step("automatic_addresses_stay_within_the_ranges", ranges),
        step("unrouted_subnet_has_dhcp_and_dns_and_its_own_gateway", unrouted),
        step("slaac_is_permitted_for_an_eui64_address", slaac),
        step("network_without_subnets_only_switches", no_subnets),
    ]
}

fn router_address(lab: &Lab) -> Result<()> {
    let network = |last| {
        lan(&format!(
            "routerAddresses: [10.1.0.{last}, 'fd01::{last}'], dhcp: true, dns: true"
        ))
    };
    let container = object("Endpoint", "box", "network: lan");
    let objects = [
        network(254),
        back(),
        router(""),
        FIRST.endpoint(""),
        FAR.endpoint(""),
        container,
    ];
    let tenant = Tenant::create(lab, "chosen", "allow", &objects)?;
    let (first, far) = (
        Vm::unconfigured(tenant, FIRST, "fab1")?,
        Vm::start(tenant, FAR, "fab2")?,
    );
    let client = Sandbox::start(&first.netns.name, &[], "dhclient -4 -d eth0")?;
    client.logs(&["DHCPACK of 10.1.0.1 from 10.1.0.254", "bound to 10.1.0.1"])?;
    reaches(&far.netns, &first.netns, &FIRST.addresses()[..1])?;
    let answer = output(&first.netns, "dig", "+short @10.1.0.254 far.chosen.internal")?;
    contains(&answer, &["10.2.0.13"])?;

    let netns = Netns::make(lab.netns("chosen-box"))?;
    tenant.ctl("fab2", &format!("endpoint attach chosen/box --netns {}", netns.name))?;
    // The advertised route competes with the one that replaces the old router's.
    eventually("a router advertisement arrives", || {
        contains(&output(&netns, "ip", "-6 route show default")?, &["proto ra"])
    })?;
    for last in [254, 253] {
        tenant.apply(&[network(last)])?;
        eventually("the default routes follow the router", || {
            let routes = output(&netns, "ip", "route show table all")?;
            contains(
                &routes,
                &[
                    &format!("default via 10.1.0.{last} "),
                    &format!("default via fd01::{last} "),
                ],
            )
        })?;
        reaches(&netns, &far.netns, &FAR.addresses())?;
    }
    let refusal = tenant.apply(&[lan("")]);
    contains(&format!("{refusal:?}"), &["10.1.0.1 ", "endpoint first"])
}

fn ranges(lab: &Lab) -> Result<()> {
    let network = lan("allocationRanges: [10.1.0.100-101, 10.1.0.7, 'fd01::100/126']");
    let names = ["e0", "e1", "e2", "e3"];
    let tenant = Tenant::create(lab, "ranged", "allow", &[network])?;
    tenant.apply(&names.map(|name| object("Endpoint", name, "network: lan")))?;
    let mut namespaces = Vec::new();
    for (name, host) in names.into_iter().zip(["fab1", "fab2", "fab1", "fab2"]) {
        let netns = Netns::make(lab.netns(&format!("ranged-{name}")))?;
        let attached = tenant.ctl(host, &format!("endpoint attach ranged/{name} --netns {}", netns.name));
        ensure!(attached.is_ok() == (name != "e3"), "{name}: {attached:?}");
        namespaces.push(netns);
    }
    let endpoints = tenant.endpoints("fab1")?;
    let addresses = endpoints.iter().filter_map(|it| it["status"]["addresses"].as_array());
    let addresses = BTreeSet::from_iter(addresses.flatten().filter_map(|it| it.as_str()));
    let expected = "10.1.0.7 10.1.0.100 10.1.0.101 fd01::100 fd01::101 fd01::102 fd01::103";
    ensure!(addresses == expected.split(' ').collect(), "{addresses:?}");
    Ok(())
}

fn unrouted(lab: &Lab) -> Result<()> {
    let network = "subnets: [10.0.0.0/24, 10.1.0.0/24, 'fd01::/64'], unroutedSubnets: [10.1.0.0/24], dns: true,
        routerAddresses: ['fd01::'],
        allocateAddresses: false, dhcp: {subnets: [10.1.0.0/24], routes: [{prefix: 0.0.0.0/0, via: 10.1.0.1},
        {prefix: 10.8.0.0/16, via: 10.0.0.9}, {prefix: 10.9.0.0/16, via: 0.0.0.0}]}";
    let objects = [
        object("Network", "lan", network),
        back(),
        router(""),
        FIRST.endpoint(""),
        CLIENT.endpoint(""),
        FAR.endpoint(""),
    ];
    let tenant = Tenant::create(lab, "unrouted", "allow", &objects)?;
    let (peer, far) = (Vm::start(tenant, CLIENT, "fab1")?, Vm::start(tenant, FAR, "fab2")?);
    let gateway = Vm::unconfigured(tenant, FIRST, "fab2")?;
    let client = Sandbox::start(
        &gateway.netns.name,
        &[],
        "dhclient -4 -d eth0 & read line; cat /etc/resolv.conf; wait",
    )?;
    client.logs(&["DHCPACK of 10.1.0.1 from 169.254.255.1", "bound to 10.1.0.1"])?;
    client.resume()?;
    client.logs(&["nameserver 169.254.255.1"])?;
    let routes = output(&gateway.netns, "ip", "route show table all")?;
    contains(
        &routes,
        &[
            "default via 10.1.0.1 ",
            "10.9.0.0/16 dev eth0",
            "169.254.255.1 dev eth0",
        ],
    )?;
    lacks(&routes, &["10.8.0.0", "10.2.0.0", "10.0.0.0/24", "fd01::"])?;
    let answer = output(&gateway.netns, "dig", "+short @169.254.255.1 far.unrouted.internal")?;
    contains(&answer, &["10.2.0.13"])?;
    reaches(&peer.netns, &gateway.netns, &FIRST.addresses()[..1])?;
    peer.netns.ip("route replace default via fd01::")?;
    reaches(&far.netns, &peer.netns, &CLIENT.addresses()[1..])?;
    drops(tenant, "fab2", FAR, "unroutable", || {
        ensure!(output(&far.netns, "ping", "-c 1 -W 1 10.1.0.12").is_err());
        Ok(())
    })?;

    // The leased resolver keeps answering once the subnet is routed. An allowed prefix may cover the router's address.
    let routed = lan("routerAddresses: [10.1.0.254, 'fd01::'], dns: true");
    tenant.apply(&[routed, CLIENT.endpoint("allowedAddresses: [10.1.0.0/24]")])?;
    let answer = output(&gateway.netns, "dig", "+short @169.254.255.1 far.unrouted.internal")?;
    contains(&answer, &["10.2.0.13"])?;
    peer.netns.ip("address add 10.1.0.77/32 dev eth0")?;
    reaches(&gateway.netns, &peer.netns, &["10.1.0.77".parse()?])?;
    peer.netns.ip("address add 10.1.0.254/32 dev eth0")?;
    drops(tenant, "fab1", CLIENT, "source_address", || {
        ensure!(output(&peer.netns, "ping", "-c 1 -W 1 -I 10.1.0.254 10.1.0.1").is_err());
        Ok(())
    })
}

fn slaac(lab: &Lab) -> Result<()> {
    const EUI64: &str = "fd01::ff:fe00:10c";
    let spec = format!("network: lan, mac: '02:00:00:00:01:0c', addresses: ['{EUI64}']");
    let other = Nic::lan("other", 20);
    let objects = [
        lan("dhcp: {slaac: true}"),
        object("Endpoint", CLIENT.name, &spec),
        other.endpoint(""),
    ];
    let tenant = Tenant::create(lab, "slaac", "allow", &objects)?;
    let (vm, leasing) = (
        Vm::unconfigured(tenant, CLIENT, "fab1")?,
        Vm::unconfigured(tenant, other, "fab2")?,
    );
    eventually("the advertisement arrives", || {
        contains(&output(&leasing.netns, "ip", "-6 route")?, &["fd01::/64"])
    })?;
    lacks(&output(&leasing.netns, "ip", "-6 address")?, &["fd01::"])?;
    eventually("the guest has its address", || {
        contains(&output(&vm.netns, "ip", "-6 address show -tentative")?, &[EUI64])
    })?;
    leasing.netns.ip("address add fd01::14/64 dev eth0 nodad")?;
    reaches(&leasing.netns, &vm.netns, &[EUI64.parse()?])
}

fn no_subnets(lab: &Lab) -> Result<()> {
    let nics = [Nic::lan("left", 21), Nic::lan("right", 22)];
    let endpoint = |nic: Nic| object("Endpoint", nic.name, "network: lan, portSecurity: false");
    let network = object("Network", "lan", "subnets: [], allocateAddresses: false, dhcp: true");
    let tenant = Tenant::create(lab, "bare", "allow", &[network, endpoint(nics[0]), endpoint(nics[1])])?;
    let (left, right) = (Vm::start(tenant, nics[0], "fab1")?, Vm::start(tenant, nics[1], "fab2")?);
    reaches(&left.netns, &right.netns, &nics[1].addresses())
}
