//! Keeps the host's own connections apart from those of mode `host`.
//!
//! The kernel's masquerading may choose any port. A connection of the host's stack within Fabric's range is therefore tracked in
//! `HOST_DOMAIN`, which reserves its port. If a workload's connection has that port already, the host's is translated to another.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::Reason;
use datapath_common::nat::HOST_DOMAIN;

use crate::base::entry;
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_UNSPEC, Verdict};
use crate::base::walk::Walk;
use crate::base::words::copy;
use crate::conntrack::tracking;
use crate::nat::{dnat, entries, host, ports};
use crate::output::drop::action;
use crate::output::translate;
use crate::parse::icmp::{self, Kind};

/// Called by `to_outside`, and by `steer` once it has found the translation.
#[classifier]
pub fn host_nat(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let Some(walk) = Walk::resume() else {
        return TC_ACT_UNSPEC;
    };
    walk.owner.domain = HOST_DOMAIN;
    let result = try_host_nat(&mut packet, walk).and_then(|()| match packet.is_bare() {
        true => host::send_bare(&mut packet),
        false => Ok(Verdict::Pass),
    });
    walk.owner.domain = 0;
    action(result, walk.owner, packet.len())
}

#[inline(always)]
fn try_host_nat(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    if !walk.nat.looked_up {
        dnat::lookup(packet, walk)?;
    }
    if !walk.nat.stateful {
        // Without a port the packet passes as it is: the host's traffic never depends on Fabric.
        match entry::host_share(HOST_DOMAIN) {
            Some(share) if ports::keep_host_port(walk, share.first_port).is_ok() => {}
            _ => return Ok(()),
        }
    }
    if icmp::kind(&walk.ip) != Kind::Error {
        dnat::apply(walk);
        tracking::lookup(walk);
        tracking::commit(walk, false, false);
        entries::follow_connection(walk);
        copy(&mut walk.key, &walk.nat.arrived);
    }
    if walk.nat.leaves.ports == walk.nat.subject.ports {
        return Ok(());
    }
    walk.flow.actions.ports = dnat::flow_ports(walk, walk.nat.leaves.ports);
    copy(&mut walk.flow.actions.source, &walk.key.source);
    copy(&mut walk.flow.actions.destination, &walk.key.destination);
    translate::apply(packet, walk)
}
