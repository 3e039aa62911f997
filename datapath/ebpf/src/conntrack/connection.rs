//! The conntrack maps: finding, writing and removing entries.

use core::ptr::{self, NonNull};

use aya_ebpf::bindings::{BPF_EXIST, BPF_NOEXIST};
use aya_ebpf::maps::LruHashMap;
use datapath_common::connection::State;
use datapath_common::{CROWD, Connection, ConnectionKey, EXCHANGE_FRACTION, FLOW_REPLY};

use super::quota;
use crate::base::headers::protocol;
use crate::base::maps::{CONNECTIONS, CROWDED, HALF_OPEN};
use crate::base::walk::Walk;
use crate::base::words::{copy, swap};
use crate::base::{audit, entry};
use crate::parse::transport::is_icmp;

/// What the kernel answers who inserts what is there (`EEXIST`).
const EXISTS: i32 = -17;

/// The packet's own tuple.
#[inline(always)]
pub fn name(walk: &mut Walk) {
    let key = &walk.key;
    let ports = if is_icmp(key.protocol, walk.ip.v4()) {
        echo(key.ports)
    } else {
        key.ports
    };
    let tuple = &mut walk.tuple;
    (tuple.domain, tuple.ports, tuple.protocol) = (walk.owner.domain, ports, walk.flow.zone | key.protocol);
    copy(&mut tuple.source, &key.source);
    copy(&mut tuple.destination, &key.destination);
}

/// The identifier twice.
#[inline(always)]
pub fn echo(ports: u32) -> u32 {
    ports << 16 | ports & 0xffff
}

/// The tuple of the other direction.
#[inline(always)]
pub fn reverse(tuple: &mut ConnectionKey) {
    tuple.ports = tuple.ports.rotate_left(16);
    swap(&mut tuple.source, &mut tuple.destination);
}

/// Notes when a packet of a connection was seen last.
#[inline(always)]
fn see(open: NonNull<Connection>, now: u32) {
    // SAFETY: one word of an element of the map, that may be written whatever stands in it (`entry::connection`).
    unsafe { ptr::write_volatile(&raw mut (*open.as_ptr()).seen, now) };
}

/// Refreshes the entry that the lookup stage found. A map pointer does not survive a tail call, so it is looked up again.
#[inline(never)]
pub fn refresh(walk: &Walk) {
    let entry = match walk.tracked.endpoint {
        CROWD => CROWDED.get_ptr_mut(&walk.tuple),
        _ => CONNECTIONS
            .get_ptr_mut(&walk.tuple)
            .or_else(|| HALF_OPEN.get_ptr_mut(&walk.tuple)),
    };
    if let Some(entry) = entry.and_then(NonNull::new) {
        see(entry, walk.now);
    }
}

/// Gives a connection another state where it stands. By its key: the element may be another's by now.
#[inline(always)]
pub fn turn(walk: &Walk, next: State, share: &Share) {
    let connection = Connection {
        seen: walk.now,
        state: next as u32,
        endpoint: share.counts_for,
    };
    // Where it fails, it stays as it is, and the packets to come turn it.
    let _ = match share {
        Share { stays: true, .. } => CONNECTIONS.insert(&walk.tuple, connection, BPF_EXIST.into()),
        Share { crowded: true, .. } => CROWDED.insert(&walk.tuple, connection, BPF_EXIST.into()),
        _ => HALF_OPEN.insert(&walk.tuple, connection, BPF_EXIST.into()),
    };
}

/// The live connection that an ICMP error quotes a packet of, in either direction; `walk.tuple` is the quoted packet's.
#[inline(always)]
pub fn quoted(walk: &mut Walk) -> bool {
    if find(&walk.tuple, walk.now).is_some() {
        return true;
    }
    reverse(&mut walk.tuple);
    find(&walk.tuple, walk.now).is_some()
}

/// The live connection with this tuple; `entry::said` is what it said.
#[inline(never)]
pub fn find(tuple: &ConnectionKey, now: u32) -> Option<NonNull<Connection>> {
    if let Some(found) = entry::connection(&CONNECTIONS, tuple) {
        let said = entry::said()?;
        if live(&said, now) {
            return Some(found);
        }
        release(tuple, said.endpoint);
    }
    // One that is over may stand in the first where its successor stands in the second.
    match among(&HALF_OPEN, tuple, now) {
        None => among(&CROWDED, tuple, now),
        found => found,
    }
}

/// The entry, if its connection lives.
#[inline(always)]
fn among(map: &LruHashMap<ConnectionKey, Connection>, tuple: &ConnectionKey, now: u32) -> Option<NonNull<Connection>> {
    let found = entry::connection(map, tuple)?;
    if live(&entry::said()?, now) { Some(found) } else { None }
}

#[inline(always)]
fn live(connection: &Connection, now: u32) -> bool {
    match State::from_number(connection.state) {
        Some(state) => state.live(connection.seen, now),
        None => false,
    }
}

/// Removes a connection, wherever it is.
#[inline(never)]
pub fn forget(tuple: &ConnectionKey) {
    if entry::connection(&CONNECTIONS, tuple).is_some()
        && let Some(said) = entry::said()
    {
        release(tuple, said.endpoint);
    }
    // Each fails where there is nothing.
    let _ = HALF_OPEN.remove(tuple);
    let _ = CROWDED.remove(tuple);
}

/// Removes a connection from those that stay.
#[inline(always)]
fn release(tuple: &ConnectionKey, counts_for: u32) {
    // Fails where another CPU was faster.
    if CONNECTIONS.remove(tuple).is_ok() {
        quota::leave(tuple.domain, counts_for);
    }
}

/// Whose share of the connections one is.
pub struct Share {
    /// It stands in `CONNECTIONS`.
    pub stays: bool,
    /// It stands in `CROWDED`.
    pub crowded: bool,
    /// Whom it counts for, if it stands in `CONNECTIONS`.
    pub counts_for: u32,
    /// Whom it will count for.
    pub opener: u32,
}

/// Writes the connection with its next state where it belongs.
#[inline(always)]
pub fn keep(walk: &mut Walk, begins: bool, next: State, share: &Share) {
    let mut connection = Connection {
        seen: walk.now,
        state: next as u32,
        endpoint: 0,
    };
    if next.permanent() {
        connection.endpoint = share.opener;
        let domain = walk.tuple.domain;
        // A UDP flow has proved to be more than one exchange once a packet follows in a later second.
        let exchange = next == State::TwoWay && (walk.tracked.state != next as u32 || walk.tracked.seen == walk.now);
        let entered = quota::has_room(walk, share.opener, if exchange { EXCHANGE_FRACTION } else { 1 })
            && match CONNECTIONS.insert(&walk.tuple, connection, BPF_NOEXIST.into()) {
                Ok(()) => {
                    quota::enter(domain, share.opener);
                    true
                }
                // Another CPU was faster and counted it.
                Err(EXISTS) => CONNECTIONS.insert(&walk.tuple, connection, BPF_EXIST.into()).is_ok(),
                Err(_) => false,
            };
        if entered {
            // Fails where another CPU was faster.
            let _ = if share.crowded {
                CROWDED.remove(&walk.tuple)
            } else {
                HALF_OPEN.remove(&walk.tuple)
            };
            return;
        }
        if !exchange {
            audit::count_full(walk.ip.end.saturating_sub(walk.ip.start));
        }
    } else if share.stays {
        release(&walk.tuple, share.counts_for);
    }
    let crowded = if share.stays && matches!(next, State::Closed | State::Reset) {
        // Who closes it did not open it and pays nothing; it is soon over.
        true
    } else if begins || share.stays {
        !quota::fair(walk)
    } else {
        share.crowded
    };
    // Where it fails, the packets to come are new ones.
    if crowded {
        walk.cache &= next.permanent();
        connection.endpoint = CROWD;
        let _ = CROWDED.insert(&walk.tuple, connection, 0);
    } else {
        connection.endpoint = 0;
        let _ = HALF_OPEN.insert(&walk.tuple, connection, 0);
    }
}

/// Tells a flow's connection that it lives, or that the first of its ends has no more to say (`flags`: FIN|ACK, else ACK);
/// false if it does not live, or if that makes it one of another map: the slow path decides.
#[inline(always)]
pub fn tell(walk: &Walk, flags: u32) -> bool {
    let (key, tuple, now, reply) = (&walk.key, &walk.tuple, walk.now, walk.flow.flags & FLOW_REPLY != 0);
    let (Some(open), Some(said)) = (find(tuple, now), entry::said()) else {
        return false;
    };
    let Some(state) = State::from_number(said.state) else {
        return false;
    };
    let flags = if key.protocol == protocol::TCP.into() { flags } else { 0 };
    let next = state.step(flags, reply);
    // Where there is no room for it, it stands with those that count for nobody.
    let counts = said.endpoint != 0 && said.endpoint != CROWD;
    if next == state {
        // The slow path moves an established connection out of the LRU maps.
        if state.permanent() && !counts && said.seen != now {
            return false;
        }
        see(open, now);
        return true;
    }
    let connection = Connection {
        seen: now,
        state: next as u32,
        endpoint: said.endpoint,
    };
    counts && state.permanent() && next.permanent() && CONNECTIONS.insert(tuple, connection, BPF_EXIST.into()).is_ok()
}
