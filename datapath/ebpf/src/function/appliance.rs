//! The selected endpoint's side of an appliance: chooses the instance, and checks and resumes what comes back.

use datapath_common::connection::elapsed;
use datapath_common::entropy::Entropy;
use datapath_common::step::{INSTANCES_MAX, LEG_REVERSE, MARK_RESUME, MISSED_MAX, Step};
use datapath_common::{Reason, Settings};

use super::transit::{INITIATES, OUT, PROBE};
use super::{legs, state};
use crate::base::address::aligned;
use crate::base::entry::{self, copied};
use crate::base::headers::Ethernet;
use crate::base::leg::DELIVER;
use crate::base::maps::STEERED;
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;
use crate::base::walk::{IP_LATER, Walk, seconds};
use crate::base::words::{copy, equal};
use crate::output::kernel;
use crate::parse::icmp::{self, Kind};
use crate::stage::related;

/// For how many seconds after a connection's last packet the appliance may send packets of it.
const STEERED_LIFE: u32 = 5;

/// Keeps the connection's instance while it is healthy, and otherwise picks one by rendezvous hashing. Returns whether there is one.
#[inline(never)]
pub fn choose(walk: &mut Walk, step: &Step) -> bool {
    let index = best_instance();
    let Some(instance) = step.instances.get(index as usize) else {
        return false;
    };
    let (leg, detour) = (&mut walk.leg, &mut walk.detour);
    if leg.state.data[0] != instance.id.into() {
        leg.state.data[0] = instance.id.into();
        state::store(leg);
    }
    let reverse = leg.word & LEG_REVERSE != 0;
    copy(&mut detour.port, &instance.ports[usize::from(reverse)]);
    detour.flags = if reverse { OUT } else { 0 } | if leg.outgoing() != reverse { INITIATES } else { 0 };
    detour.slot = leg.slot as u16;
    true
}

/// A global function, so that it is verified once.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn best_instance() -> u32 {
    let mut best = (0, INSTANCES_MAX as u32);
    let Some(Walk { leg, .. }) = Walk::resume() else {
        return best.1;
    };
    let Some(step) = legs::step(leg.slot) else {
        return best.1;
    };
    let tuple = &leg.key.tuple;
    let flow = Entropy::of(
        false,
        aligned(&tuple.source),
        aligned(&tuple.destination),
        tuple.ports.into(),
    );
    for (index, instance) in step.instances.iter().enumerate() {
        if instance.id != 0 && instance.missed <= MISSED_MAX {
            if leg.state.data[0] == instance.id.into() {
                return index as u32;
            }
            let score = flow.with(instance.id.into()).hash();
            if score >= best.0 {
                best = (score, index as u32);
            }
        }
    }
    best.1
}

/// Permits the packet's return, and saves its MAC addresses.
#[inline(never)]
pub fn expect(walk: &mut Walk, frame: &Ethernet) {
    let (ifindex, outgoing) = (legs::interface(walk), walk.leg.outgoing());
    let known = find_steered(walk);
    let (new, old) = (&mut walk.detour.steered, &walk.detour.before);
    if known {
        copy(new, old);
    } else {
        let answer = Ethernet {
            source: frame.destination,
            destination: frame.source,
            ether_type: 0,
        }
        .addresses();
        new.frames = [answer, answer];
    }
    let [to, from] = &mut new.frames;
    *(if outgoing { from } else { to }) = frame.addresses();
    (new.ifindex, new.endpoint, new.seen) = (ifindex, walk.owner.endpoint, seconds());
    if !known || !equal(new, old) {
        let _ = STEERED.insert(&walk.leg.key, &*new, 0);
    }
}

#[inline(never)]
fn find_steered(walk: &mut Walk) -> bool {
    if walk.ip.is(IP_LATER) {
        walk.leg.key.tuple.ports = 0;
    }
    copied(&STEERED, &walk.leg.key, &raw mut walk.detour.before).is_some()
}

/// Continues the chain of a packet that has passed its appliance.
#[inline(always)]
pub fn resume(packet: &mut Packet, walk: &mut Walk, settings: &Settings) -> Result<Verdict, Reason> {
    let (slot, flags) = (u32::from(walk.detour.slot), walk.detour.flags);
    let step = legs::step(slot).ok_or(Reason::ChainTransit)?;
    if !check_sender(walk, step) {
        return Err(Reason::ChainTransit);
    }
    if flags & PROBE != 0 {
        return Ok(Verdict::Taken);
    }
    let reverse = flags & OUT != 0;
    // Linux 6.1 loses the bounds of an exclusive or, which could then not index `frames`.
    let outgoing = matches!(flags & (INITIATES | OUT), INITIATES | OUT);
    let is_error = icmp::kind(&walk.ip) == Kind::Error;
    if is_error {
        as_quoted(packet, walk)?;
    }
    state::name(walk, outgoing);
    walk.leg.key.step = step.id;
    if !find_steered(walk) || elapsed(walk.detour.before.seen, walk.now) > STEERED_LIFE {
        return Err(Reason::ChainTransit);
    }
    let steered = &walk.detour.before;
    entry::port(steered.ifindex)
        .filter(|it| it.endpoint == steered.endpoint)
        .ok_or(Reason::NotHere)?;
    let frame = packet.at_mut::<Ethernet>(0)?;
    *frame = Ethernet::with(steered.frames[usize::from(outgoing)], frame.ether_type);
    if outgoing {
        // It passes anti-spoofing and policy again.
        packet.set_mark(if is_error { 0 } else { MARK_RESUME | slot });
        return kernel::receive(steered.ifindex);
    }
    if is_error {
        // ICMP errors pass no step.
        packet.set_mark(settings.mark);
        return kernel::redirect(steered.ifindex);
    }
    (walk.flow.target, walk.owner.endpoint, walk.key.ingress) = (steered.ifindex, steered.endpoint, 0);
    legs::enter(
        packet,
        walk,
        (legs::of(walk.owner.endpoint, false, reverse), slot),
        DELIVER,
    )
}

/// Gives an appliance's own ICMP error, such as a firewall's rejection, the tuple of the connection that it quotes.
#[inline(never)]
fn as_quoted(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    related::parse(packet, walk).map_err(|_| Reason::ChainTransit)?;
    copy(&mut walk.key.source, &walk.request.source);
    (walk.key.protocol, walk.key.ports) = (walk.request.ip_protocol(), walk.request.ports);
    Ok(())
}

/// Whether the packet left an instance of the step by the port opposite its entry, on the host that sent it. Counts a probe.
#[inline(never)]
fn check_sender(walk: &mut Walk, step: &mut Step) -> bool {
    let detour = &walk.detour;
    if entry::station(detour.port).is_none_or(|it| it.peer != detour.peer)
        || entry::segment(detour.port.vni).is_none_or(|it| it.domain != step.domain)
    {
        return false;
    }
    walk.owner.domain = step.domain;
    let exit = usize::from(detour.flags & OUT == 0);
    let Some(instance) = step
        .instances
        .iter_mut()
        .find(|it| equal(&it.ports[exit], &detour.port))
    else {
        return false;
    };
    if detour.flags & PROBE != 0 {
        instance.missed = 0;
    }
    true
}
