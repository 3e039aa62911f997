//! Egress rules by DNS name.

use anyhow::{Context as _, Result};
use fabric_tests::fault::simulate_other_build;
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::tenant::Object;

use super::{dig, egress, forwarder, reaches, resolving_lan, start};
use crate::services::connections::Connections;
use crate::services::web::PORT;
use crate::services::world::{NARROW, REMOTE, World};

fn allow(names: &str) -> Object {
    egress(&format!(
        "{{action: allow, to: {{dnsNames: [{names}]}}, ports: [{PORT}/tcp]}}"
    ))
}

pub(super) fn lookups(world: &World) -> Result<()> {
    let (upstream, site) = (forwarder(world)?, start(world, "names", &["fab3"; 3])?);
    let (client, neighbour) = (&site.vms[0], &site.vms[2]);
    let records = format!("records: [{{name: own.wild.test, value: {}}}]", NARROW[0]);
    site.tenant
        .apply(&[resolving_lan(&records), allow("api.test, '*.wild.test'")])?;
    site.shows("describe policy out", &["NoResolver", "enable dns on network back"])?;
    for (query, address, is_allowed) in [
        ("edge.test", REMOTE[0], false),
        ("API.test", REMOTE[0], true),
        ("api.test", REMOTE[1], false),
        // A caching client asks only for the CNAME's target.
        ("edge.test AAAA", REMOTE[1], true),
        ("wild.test", NARROW[0], false),
        ("own.wild.test", NARROW[0], false),
        ("+tcp a.b.wild.test", NARROW[0], true),
    ] {
        contains(&dig(client, query)?, &["NOERROR"])?;
        reaches(client, address, is_allowed).context(query)?;
        reaches(neighbour, address, false).context(query)?;
    }
    site.shows("flows --from one", &["wild.test)", "out egress[0]"])?;
    site.shows(
        &format!("trace one api.test:{PORT}"),
        &["(api.test): allowed", "rule egress[0] allows"],
    )?;

    site.tenant
        .apply(&[resolving_lan("forward: allowed"), allow("api.test")])?;
    reaches(client, NARROW[0], false)?;
    contains(&dig(client, "secret.wild.test")?, &["NXDOMAIN"])?;
    contains(&dig(neighbour, "api.test")?, &["NOERROR"])?;
    reaches(neighbour, REMOTE[0], true)?;
    site.tenant.apply(&[resolving_lan(""), allow("edge.test")])?;
    dig(neighbour, "api.test")?;
    reaches(neighbour, REMOTE[0], true).context("the rule names a CNAME's target")?;
    lacks(&upstream.log()?, &["secret"])
}

pub(super) fn survival(world: &World) -> Result<()> {
    let (_upstream, site) = (forwarder(world)?, start(world, "download", &["fab2"])?);
    let (lab, vm, mut connections) = (&world.lab, &site.vms[0], Connections::default());
    dig(vm, "api.test A api.test AAAA")?;
    connections.open(&vm.netns, REMOTE, PORT, 4)?;
    for names in ["api.test", "'*.test'"] {
        connections
            .survive(|| site.tenant.apply(&[allow(names)]))
            .context(names)?;
    }
    connections
        .survive(|| vm.relocate("fab2", "fab3"))
        .context("migration")?;
    let upgrade = || {
        lab.sh(&["kill", "fab3"])?;
        simulate_other_build(lab, "fab3")?;
        lab.sh(&["start", "fab3"])?;
        lab.ctl("fab3", &["status", "--wait"])?;
        site.tenant.apply(&[allow("api.test, other.test")])
    };
    connections.survive(upgrade).context("upgrade")?;
    connections.open(&vm.netns, REMOTE, PORT, 2)?;
    reaches(vm, NARROW[0], false)
}
