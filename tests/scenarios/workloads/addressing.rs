//! Networks that choose their router addresses and allocation ranges.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::Netns;
use fabric_tests::sandbox::{Sandbox, contains};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Tenant, back, lan, object, router};
use fabric_tests::vm::{Vm, reaches};

use super::{FAR, output};

/// It has the addresses that the router has by default.
const FIRST: Nic = Nic::lan("first", 1);

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("router_dhcp_and_dns_use_the_chosen_address", router_address),
        step("automatic_addresses_stay_within_the_ranges", ranges),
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
