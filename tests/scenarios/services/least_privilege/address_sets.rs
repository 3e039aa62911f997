//! Address sets in rules.

use anyhow::Result;
use fabric_tests::sandbox::contains;
use fabric_tests::tenant::object;

use super::{egress, reaches, start};
use crate::services::connections::Connections;
use crate::services::web::PORT;
use crate::services::world::{NARROW, REMOTE, World, items};

pub(super) fn full_size(world: &World) -> Result<()> {
    let site = start(world, "sets", &["fab3"])?;
    let (vm, mut connections) = (&site.vms[0], Connections::default());
    let filler = String::from_iter(
        (0x1000..0x1000 + 9998).map(|it| format!("'fdff:1111:2222:3333:4444:5555:6666:{it:x}/128',")),
    );
    let large = |two: &str| object("AddressSet", "large", &format!("cidrs: [{filler} {two}]"));
    let blocked = |cidrs: &str| object("AddressSet", "blocked", &format!("cidrs: [{cidrs}]"));
    let rules = (PORT - 50..=PORT)
        .map(|port| format!(", {{action: allow, to: {{addressSets: [large]}}, ports: [{port}/tcp]}}"));
    let rules = "{action: reject, to: {addressSets: [blocked]}}".to_owned() + &String::from_iter(rules);
    contains(
        &format!("{:?}", site.tenant.apply(&[egress(&rules)])),
        &["there is no address set blocked"],
    )?;
    site.tenant
        .apply(&[egress(&rules), large(&items(REMOTE)), blocked("")])?;
    connections.open(&vm.netns, REMOTE, PORT, 2)?;
    for (change, allowed) in [
        (vm.nic.endpoint("labels: {app: other}"), [false, false]),
        (large("198.51.100.0/24, '2001:db8::/32'"), [true, true]),
        (blocked(&NARROW[0].to_string()), [false, true]),
        (egress(&rules.replacen("reject", "audit", 1)), [true, true]),
    ] {
        connections.survive(|| site.tenant.apply(&[change]))?;
        (0..2).try_for_each(|family| reaches(vm, NARROW[family], allowed[family]))?;
    }
    site.shows(&format!("trace one {}:{PORT}", REMOTE[0]), &["rule egress[51] allows"])?;
    site.shows("get addresssets", &["10000"])?;
    contains(
        &format!("{:?}", site.ctl("fab1", "delete addressset large")),
        &["depend on it", "SecurityPolicy sets-vxlan/out"],
    )
}
