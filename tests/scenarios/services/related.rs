//! ICMP errors and TFTP transfers through NAT.

use anyhow::Result;
use fabric_tests::deadline::eventually;
use fabric_tests::netns::output;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{object, router};
use fabric_tests::tftp::Tftp;

use super::site::{SERVICE, Site};
use super::world::{REMOTE, World, items};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("tftp_works_through_nat_and_an_internal_balancer", tftp),
        step("errors_pass_from_a_router_whose_address_is_blackholed", blackholed),
        step("hairpin_to_a_narrower_network_discovers_its_mtu", hairpin),
    ]
}

fn tftp(world: &World) -> Result<()> {
    let site = Site::start(world, "tftp", "vxlan", &["fab3", "fab2"])?;
    let ([client, server], [ipv4, ipv6]) = ([&site.vms[0], &site.vms[1]], SERVICE.addresses());
    let backends = items(server.nic.addresses());
    let balancer = format!("addresses: [{ipv4}, '{ipv6}'], ports: [69/udp], backends: {{addresses: [{backends}]}}");
    site.tenant
        .apply(&[site.gateway("mode: nat"), object("LoadBalancer", "boot", &balancer)])?;
    site.float(server)?;
    site.outbound(client, site.snat()).connects()?;
    site.inbound(server, site.floating()).connects()?;
    let (outside, inside) = (Tftp::serve(&world.remote)?, Tftp::serve(&server.netns)?);
    for (family, remote) in REMOTE.into_iter().enumerate() {
        outside.fetch(&client.netns, remote)?;
        inside.fetch(&world.remote, site.floating()[family])?;
        inside.fetch(&client.netns, SERVICE.addresses()[family])?;
    }
    Ok(())
}

fn blackholed(world: &World) -> Result<()> {
    let site = Site::start(world, "hidden", "vxlan", &["fab3"])?;
    let routes = "routes: [{prefix: 203.0.113.0/29, blackhole: true}, {prefix: '2001:db8:e::/125', blackhole: true}]";
    site.tenant.apply(&[router(routes), site.gateway("mode: nat")])?;
    site.outbound(&site.vms[0], site.snat()).check_connectivity()
}

fn hairpin(world: &World) -> Result<()> {
    let site = Site::start(world, "narrow", "vxlan", &["fab3", "fab2"])?;
    let (client, server) = (&site.vms[0], &site.vms[1]);
    let back = object("Network", "back", "subnets: [10.2.0.0/24, 'fd02::/64'], mtu: 1320");
    site.tenant.apply(&[back, site.gateway("mode: nat")])?;
    site.float(server)?;
    site.inbound(server, site.floating()).connects()?;
    site.floating().iter().try_for_each(|address| {
        eventually(format!("the path MTU to {address}"), || {
            // The request is too large, so it gets no reply.
            let _ = output(
                &client.netns.name,
                &format!("ping -n -c 1 -W 0.2 -M do -s 1350 {address}"),
            );
            contains(
                &output(&client.netns.name, &format!("ip route get {address}"))?,
                &["mtu 1320"],
            )
        })
    })
}
