//! Rules by DNS name, address sets, the traffic history and proposals.

mod address_sets;
mod history;
mod names;

use std::net::IpAddr;

use anyhow::{Result, ensure};
use fabric_tests::netns::output;
use fabric_tests::sandbox::Sandbox;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Object, lan, object};
use fabric_tests::vm::Vm;

use super::site::Site;
use super::web::{PORT, curl};
use super::world::{NARROW, REMOTE, World};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("names_allow_what_the_endpoint_has_looked_up", names::lookups),
        step(
            "names_keep_connections_across_edits_restarts_and_migrations",
            names::survival,
        ),
        step(
            "address_set_of_full_size_is_shared_and_replaced",
            address_sets::full_size,
        ),
        step("proposal_locks_down_an_open_domain", history::lock_down),
        step("history_survives_a_scan_and_a_restart", history::scan),
        step("tftp_transfer_is_recorded_as_its_request", history::tftp),
    ]
}

/// Answers with a TTL of 0: `api.test` is an alias for [`REMOTE`], and all names below `wild.test` are [`NARROW`].
fn forwarder(world: &World) -> Result<Sandbox> {
    let (netns, [ipv4, ipv6], [narrow, _]) = (world.lab.netns("underlay"), REMOTE, NARROW);
    output(&netns, "ip address replace 192.0.2.251/24 dev br0")?;
    let script = format!(
        "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --log-queries --local=/test/ --local-ttl=0 \
         --host-record=edge.test,{ipv4},{ipv6} --cname=api.test,edge.test --address=/wild.test/{narrow}"
    );
    let server = Sandbox::start(&netns, &[], &script)?;
    server.logs(&["started"])?;
    Ok(server)
}

fn resolving_lan(extra: &str) -> Object {
    lan(&format!("dns: {{enabled: true, forwarders: [192.0.2.251], {extra}}}"))
}

/// An open domain with a resolver and a working gateway.
fn start<'a>(world: &'a World, name: &str, hosts: &[&str]) -> Result<Site<'a>> {
    let site = Site::start(world, name, "vxlan", hosts)?;
    site.tenant.apply(&[resolving_lan(""), site.gateway("mode: nat")])?;
    site.vms
        .iter()
        .try_for_each(|vm| site.outbound(vm, site.snat()).connects())?;
    Ok(site)
}

/// Rejects all but these rules, so that a wrong verdict for a single packet shows at once.
fn egress(rules: &str) -> Object {
    object(
        "SecurityPolicy",
        "out",
        &format!("appliesTo: {{}}, egress: [{rules}, {{action: reject}}]"),
    )
}

fn dig(vm: &Vm<'_>, query: &str) -> Result<String> {
    output(&vm.netns.name, &format!("dig -r @10.1.0.1 {query}"))
}

fn reaches(vm: &Vm<'_>, address: IpAddr, expected: bool) -> Result<()> {
    let result = curl(&vm.netns, (address, PORT), "/");
    ensure!(result.is_ok() == expected, "{} to {address}: {result:?}", vm.nic.name);
    Ok(())
}
