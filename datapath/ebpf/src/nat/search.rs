//! How a gateway node finds the host of a connection that the hash or the floating IP does not lead to.
//!
//! It learns the station from the connection's outbound packets. Without that, a TCP segment for a load balancer visits the
//! domain's hosts in turn: each returns it unless it knows the connection. If none does, the client is reset.
//!
//! A record of a lost connection is no reason for a reset, because a new connection may have taken its tuple through another
//! node. A search must also have failed for a segment with the same acknowledgement number.

use core::mem::offset_of;

use datapath_common::connection::{FIN, RST, SYN, elapsed};
use datapath_common::gateway::{
    EXTERNAL_FLOATING, EXTERNAL_SERVICE, External, FRAME_RETURNED, FRAME_SEARCH, TRANSIT_IN,
};
use datapath_common::nat::{SEARCH_FAILURES, StationChoice};
use datapath_common::{ConnectionKey, HERE, LIMIT_SEARCH, Reason};

use super::{stale, transit};
use crate::base::entry;
use crate::base::headers::{Tcp, protocol};
use crate::base::maps::{FAILED_SEARCHES, STATION_CHOICES};
use crate::base::nat::reverse_into;
use crate::base::owner::{self, mac_bytes, mac_words, station};
use crate::base::packet::Packet;
use crate::base::walk::{ANSWER_RESET, IP_LATER, Walk};
use crate::base::words::{copy, equal};
use crate::conntrack::{connection, limit};

/// Milliseconds for which an active flow stays with a floating IP's former holder. Cached flows refresh them once per tick.
const HOLDER_TIME: u32 = 3000;
/// Milliseconds after a floating IP's move in which its former holder is asked for flows that this node has not seen. They are
/// few, because those flows are lost if its host has failed unnoticed.
const MOVE_TIME: u32 = 1000;
/// Milliseconds within which failed searches count as one.
const FAILURE_GAP: u32 = 150;
/// Milliseconds for which a connection counts as lost without another search. Its tuple may return through another node.
const LOST_TIME: u32 = 120_000;
/// Milliseconds after which an entry's time is rewritten.
const REFRESH: u32 = 100;

/// Records the sender of an outbound packet.
#[inline(never)]
pub fn learn(walk: &mut Walk, source: &External) {
    let wanted = match walk.key.protocol as u8 {
        protocol::TCP => matches!(source.kind, EXTERNAL_SERVICE | EXTERNAL_FLOATING),
        protocol::UDP => source.kind == EXTERNAL_FLOATING,
        _ => false,
    };
    if !wanted || walk.ip.is(IP_LATER) {
        return;
    }
    connection::name(walk);
    reverse_into(&mut walk.nat.key, &walk.tuple);
    let (seen, choice) = (walk.milliseconds(), &mut walk.nat.station_choice);
    (choice.station.vni, choice.station.mac, choice.station.zero) =
        (walk.source_vni, mac_bytes(walk.source_mac), [0; 2]);
    let last = entry::station_choice(&walk.nat.key).filter(|it| equal(&it.station, &choice.station));
    let closed = walk.ip.tcp & (FIN | RST) != 0 || walk.ip.tcp & SYN == 0 && last.is_some_and(|it| it.closed != 0);
    (choice.seen, choice.failures, choice.closed) = (seen, 0, closed.into());
    if last.is_none_or(|it| it.closed != choice.closed || elapsed(it.seen, seen) >= REFRESH) {
        let _ = STATION_CHOICES.insert(&walk.nat.key, &*choice, 0);
    }
}

/// Sends a packet for a floating IP to its former holder, if the flow may still be active there.
#[inline(never)]
pub fn to_former_holder(walk: &mut Walk, external: &External) -> bool {
    !walk.is_syn()
        && likely_holder(walk).is_some_and(|it| {
            !owner::has(
                it.station.vni,
                &external.inner,
                walk.ip.v4(),
                mac_words(&it.station.mac),
            ) && to_learned(walk, it, 0)
        })
}

/// The recent sender of the flow's outbound packets or, without one, the endpoint that has just lost the address.
#[inline(never)]
fn likely_holder(walk: &mut Walk) -> Option<&'static StationChoice> {
    let now = walk.milliseconds();
    if let Some(sender) = entry::station_choice(&walk.nat.subject).filter(|it| elapsed(it.seen, now) < HOLDER_TIME) {
        return Some(sender);
    }
    let former = last_move(walk).filter(|it| now.wrapping_sub(it.seen) < MOVE_TIME)?;
    walk.cache = false;
    Some(former)
}

/// The daemon's record of the last move of the packet's floating IP.
#[inline(never)]
fn last_move(walk: &mut Walk) -> Option<&'static StationChoice> {
    copy(&mut walk.nat.key, &ConnectionKey::ZERO);
    walk.nat.key.domain = walk.owner.domain;
    copy(&mut walk.nat.key.destination, &walk.nat.subject.destination);
    entry::station_choice(&walk.nat.key)
}

/// Forgets the previous connection of a SYN's tuple. Its SYN-ACK may leave through another node and teach this one nothing.
#[inline(never)]
pub fn forget_backend(walk: &Walk) {
    if walk.is_syn() && STATION_CHOICES.get_ptr(&walk.nat.subject).is_some() {
        let _ = STATION_CHOICES.remove(&walk.nat.subject);
    }
}

/// Sets `Nat::acknowledged`.
#[inline(never)]
pub fn read_acknowledgement(packet: &Packet, walk: &mut Walk) {
    let offset = walk.ip.upper + offset_of!(Tcp, acknowledgement) as u32;
    // It fails only for other protocols.
    let _ = packet.load(offset, 4, &mut walk.nat.acknowledged);
}

/// What a failed search stores in place of a MAC address. It is never zero, as that of user space's records is.
#[inline(always)]
fn segment_id(walk: &Walk) -> [u8; 6] {
    let [a, b, c, d] = walk.nat.acknowledged;
    [a, b, c, d, 1, 0]
}

/// What a gateway node knows about the backend of a TCP connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// The segment is sent to it.
    Learned,
    Unknown,
    /// One more search must fail.
    Suspected,
    Lost,
}

/// Sends a TCP segment for a load balancer to the learned backend, if there is one.
#[inline(never)]
pub fn to_known_backend(walk: &mut Walk) -> Backend {
    let Some(choice) = entry::station_choice(&walk.nat.subject) else {
        return Backend::Unknown;
    };
    if choice.failures < SEARCH_FAILURES || walk.milliseconds().wrapping_sub(choice.seen) >= LOST_TIME {
        // A frame that returns from there starts the search at position 0.
        match to_learned(walk, choice, u32::MAX) {
            true => Backend::Learned,
            false => Backend::Unknown,
        }
    } else if owner::same(mac_words(&choice.station.mac), mac_words(&segment_id(walk))) {
        Backend::Lost
    } else {
        Backend::Suspected
    }
}

/// Answers the segment with a RST.
#[inline(never)]
pub fn reset_client(walk: &mut Walk) {
    if stale::is_midstream(walk) {
        walk.answer = ANSWER_RESET;
    }
    if let Some(choice) = STATION_CHOICES.get_ptr_mut(&walk.nat.subject) {
        // SAFETY: one word of the kernel's entry. If it has been recycled, another client is not tickled.
        unsafe { (*choice).closed = 1 };
    }
}

#[inline(always)]
fn to_learned(walk: &mut Walk, choice: &StationChoice, position: u32) -> bool {
    (walk.source_vni, walk.source_mac) = match choice.station.vni {
        0 => return false,
        vni => (vni, mac_words(&choice.station.mac)),
    };
    transit::depend_on_station(walk);
    station(walk.source_vni, walk.source_mac).is_some_and(|it| {
        it.peer != HERE
            && (transit::relay(walk, it.peer).is_some()
                || transit::tunnel(walk, it.peer, TRANSIT_IN, (FRAME_SEARCH, position)).is_ok())
    })
}

/// On a gateway node: asks the host at a position of the search.
#[inline(never)]
pub fn ask(walk: &mut Walk, position: u32) -> Result<(), Reason> {
    walk.cache = false;
    if !limit::take(walk.owner.domain, LIMIT_SEARCH, walk.nanoseconds) {
        return Err(Reason::RateLimit);
    }
    (walk.nat.table_key.number, walk.nat.table_key.address) = (position, [0; 16]);
    if let Some(peer) = entry::search_host(&walk.nat.table_key) {
        return transit::tunnel(walk, *peer, TRANSIT_IN, (FRAME_SEARCH, position));
    }
    if walk.ip.tcp & RST != 0 {
        let _ = STATION_CHOICES.remove(&walk.nat.subject);
        return Err(Reason::StaleConnection);
    }
    let (now, segment, choice) = (walk.milliseconds(), segment_id(walk), &mut walk.nat.station_choice);
    copy(choice, &StationChoice::ZERO);
    choice.station.mac = segment;
    (choice.seen, choice.failures) = match entry::station_choice(&walk.nat.subject) {
        Some(last) if last.failures != 0 && now.wrapping_sub(last.seen) < FAILURE_GAP => (last.seen, last.failures),
        Some(last) => (now, last.failures + 1),
        None => (now, 1),
    };
    let _ = STATION_CHOICES.insert(&walk.nat.subject, &*choice, 0);
    let _ = FAILED_SEARCHES.insert(&walk.nat.subject, 0, 0);
    Err(Reason::StaleConnection)
}

/// On a host that does not know the connection: returns the frame to the gateway node.
#[inline(never)]
pub fn give_back(walk: &mut Walk) -> Result<(), Reason> {
    walk.cache = false;
    let position = match transit::header(walk) {
        (FRAME_SEARCH, position) => position.wrapping_add(1),
        _ => 0,
    };
    transit::tunnel(walk, walk.arrival.host, TRANSIT_IN, (FRAME_RETURNED, position))
}

/// On a gateway node: forgets the former holder that has returned a frame, and returns whether there was one.
#[inline(always)]
pub fn forget_holder(walk: &mut Walk) -> bool {
    walk.cache = false;
    match STATION_CHOICES.get_ptr_mut(&walk.nat.subject) {
        // SAFETY: one word of the kernel's entry. If it has been recycled, another flow is learned again.
        Some(choice) => unsafe { (*choice).seen = walk.milliseconds().wrapping_sub(HOLDER_TIME) },
        None => return last_move(walk).is_some(),
    }
    true
}
