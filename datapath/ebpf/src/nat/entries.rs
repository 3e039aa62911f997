//! The translation maps: one entry for each direction of a connection.

use aya_ebpf::bindings::BPF_NOEXIST;
use aya_ebpf::maps::LruHashMap;
use datapath_common::connection::{SYN, State, TFTP_PORT, elapsed};
use datapath_common::nat::{
    ORPHAN_TIME, TRANSLATION_ORPHAN, TRANSLATION_REPLY, TRANSLATION_SERVICE, TRANSLATION_TFTP, Translation,
};
use datapath_common::{ConnectionKey, LIMIT_CHOICES, LIMIT_TRANSLATIONS};

use crate::base::entry::{self, Hash};
use crate::base::maps::{CHOICES, CONNECTIONS, NAT_CROWDED, NAT_HALF_OPEN, TRANSLATIONS};
use crate::base::nat::Nat;
use crate::base::resizable::Resizable;
use crate::base::walk::Walk;
use crate::base::words::{copy, copy_raw, equal};
use crate::conntrack::{connection, limit, quota};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Found {
    Missing,
    /// Its connection has expired, or its opposite entry is gone.
    Stale,
    /// Its TCP connection was closed or reset.
    Closed,
    Open,
}

/// Copies the entry for `Nat::key` and its opposite into the context. Overwrites `Walk::tuple`.
#[inline(never)]
pub fn find(walk: &mut Walk) -> Found {
    match read_pair(walk) {
        Found::Open => match state(&walk.tuple, walk.now) {
            // Another CPU may have moved the connection to a map that was searched already.
            Found::Stale => state(&walk.tuple, walk.now),
            found => found,
        },
        found => found,
    }
}

/// As [`find`], but assumes that the connection is open.
#[inline(always)]
pub fn read_pair(walk: &mut Walk) -> Found {
    let (nat, tuple) = (&mut walk.nat, &mut walk.tuple);
    let in_table = read_both(&TRANSLATIONS, nat);
    nat.permanent = in_table.is_some();
    let Some(agree) = in_table
        .or_else(|| read_both(&NAT_HALF_OPEN, nat))
        .or_else(|| read_both(&NAT_CROWDED, nat))
    else {
        return Found::Missing;
    };
    if !agree {
        let Some(permanent) = read(&nat.key, &mut nat.entry) else {
            return Found::Missing;
        };
        nat.permanent = permanent;
        let valid = match nat.entry.flags & TRANSLATION_ORPHAN {
            0 => read(&nat.entry.opposite, &mut nat.opposite).is_some() && equal(&nat.opposite.opposite, &nat.key),
            _ => elapsed(nat.entry.created, walk.now) < ORPHAN_TIME,
        };
        if !valid {
            return Found::Stale;
        }
    }
    (tuple.domain, tuple.ports) = (nat.entry.domain, nat.entry.real_ports);
    // In mode `host`, only one of the keys has the zone.
    tuple.protocol = nat.key.protocol | nat.entry.opposite.protocol;
    copy(&mut tuple.source, &nat.key.source);
    copy(&mut tuple.destination, &nat.entry.opposite.source);
    if nat.entry.flags & TRANSLATION_REPLY != 0 {
        connection::reverse(tuple);
    }
    Found::Open
}

/// Copies both entries from one map, if it has the first, and returns whether they agree in every field. Neither was then
/// recycled during its copy, so they need no second lookup.
#[inline(always)]
fn read_both<M: Hash<ConnectionKey, Translation>>(map: &Resizable<M>, nat: &mut Nat) -> Option<bool> {
    let map = map.current()?;
    // SAFETY: both are map values.
    unsafe { copy_raw(&mut nat.entry, map.at(&nat.key)?) };
    let Some(opposite) = map.at(&nat.entry.opposite) else {
        return Some(false);
    };
    // SAFETY: as above.
    unsafe { copy_raw(&mut nat.opposite, opposite) };
    let (entry, opposite) = (&nat.entry, &nat.opposite);
    let difference = entry.flags ^ opposite.flags ^ TRANSLATION_REPLY
        | entry.flags & TRANSLATION_ORPHAN
        | entry.real_ports.rotate_left(16) ^ opposite.real_ports
        | entry.domain ^ opposite.domain
        | entry.vni ^ opposite.vni
        | entry.created ^ opposite.created;
    Some(difference == 0 && equal(&opposite.opposite, &nat.key))
}

/// Gives a TFTP server's first packet from its new port the translation of the request, if there is one.
#[inline(always)]
pub fn derive_tftp(walk: &mut Walk) -> Found {
    let (ports, port) = (walk.nat.key.ports, walk.nat.key.ports >> 16);
    walk.nat.key.ports = TFTP_PORT << 16 | ports & 0xffff;
    let found = find(walk);
    let nat = &mut walk.nat;
    nat.key.ports = ports;
    if found != Found::Open || nat.entry.flags & (TRANSLATION_REPLY | TRANSLATION_ORPHAN) != TRANSLATION_REPLY {
        return Found::Missing;
    }
    nat.entry.opposite.ports = nat.entry.opposite.ports & !0xffff | port;
    nat.entry.real_ports = port << 16 | nat.entry.real_ports & 0xffff;
    (nat.opposite.opposite.ports, nat.opposite.real_ports) = (ports, nat.entry.real_ports.rotate_left(16));
    nat.opposite.flags |= TRANSLATION_TFTP;
    nat.permanent = false;
    // The client's socket may have another connection to that port.
    if put_new(&nat.entry.opposite, &nat.opposite, false) && put(&nat.key, &nat.entry, false) {
        Found::Open
    } else {
        Found::Missing
    }
}

/// The state of a connection.
#[inline(always)]
pub fn state(tuple: &ConnectionKey, now: u32) -> Found {
    match connection::find(tuple, now).and_then(|_| entry::said()) {
        None => Found::Stale,
        Some(it) if it.state == State::Closed as u32 || it.state == State::Reset as u32 => Found::Closed,
        Some(_) => Found::Open,
    }
}

/// Whether any of the maps has the key.
#[inline(never)]
pub fn exists(key: &ConnectionKey) -> bool {
    TRANSLATIONS.get_ptr(key).is_some() || NAT_HALF_OPEN.get_ptr(key).is_some() || NAT_CROWDED.get_ptr(key).is_some()
}

/// Copies an entry and returns whether it is in `TRANSLATIONS`.
#[inline(never)]
fn read(key: &ConnectionKey, into: &mut Translation) -> Option<bool> {
    if entry::copied(&TRANSLATIONS, key, into).is_some() {
        return Some(true);
    }
    (entry::copied(&NAT_HALF_OPEN, key, into).is_some() || entry::copied(&NAT_CROWDED, key, into).is_some())
        .then_some(false)
}

/// Whether the packet's sender writes translations too fast to share `NAT_HALF_OPEN` with the others.
#[inline(never)]
fn is_crowded(walk: &Walk) -> bool {
    !limit::take_scaled(quota::sender(walk), LIMIT_TRANSLATIONS, walk.nanoseconds)
}

/// Writes `Nat::choice` under `key`, unless the entry is new and the domain adds entries too fast.
#[inline(never)]
pub fn remember_choice(walk: &Walk, key: &ConnectionKey) {
    if CHOICES.get_ptr(key).is_some() || limit::take_scaled(key.domain, LIMIT_CHOICES, walk.nanoseconds) {
        let _ = CHOICES.insert(key, &walk.nat.choice, 0);
    }
}

type Lru = &'static Resizable<LruHashMap<ConnectionKey, Translation>>;

/// Writes an entry to one of the LRU maps, and removes it from the other.
#[inline(never)]
fn put(key: &ConnectionKey, entry: &Translation, crowded: bool) -> bool {
    let write = |map: Lru, other: Lru| {
        map.insert(key, entry, 0)
            .inspect(|()| _ = other.get_ptr(key).map(|_| other.remove(key)))
            .is_ok()
    };
    if crowded {
        write(&NAT_CROWDED, &NAT_HALF_OPEN)
    } else {
        write(&NAT_HALF_OPEN, &NAT_CROWDED)
    }
}

/// Writes an entry, unless an LRU map has its key. Two CPUs that write it to different maps may both fail.
#[inline(never)]
fn put_new(key: &ConnectionKey, entry: &Translation, crowded: bool) -> bool {
    let write = |map: Lru, other: Lru| {
        if map.insert(key, entry, BPF_NOEXIST.into()).is_err() {
            return false;
        }
        other.get_ptr(key).inspect(|_| _ = map.remove(key)).is_none()
    };
    if crowded {
        write(&NAT_CROWDED, &NAT_HALF_OPEN)
    } else {
        write(&NAT_HALF_OPEN, &NAT_CROWDED)
    }
}

/// Removes an entry, which makes its opposite stale.
#[inline(never)]
pub fn remove(key: &ConnectionKey) {
    let _ = TRANSLATIONS.remove(key);
    let _ = NAT_HALF_OPEN.remove(key);
    let _ = NAT_CROWDED.remove(key);
}

/// Removes the entry that [`find`] found, and leaves its opposite for the packets that are under way.
#[inline(never)]
pub fn retire(walk: &mut Walk) {
    let crowded = is_crowded(walk);
    let nat = &mut walk.nat;
    (nat.opposite.flags, nat.opposite.created) = (nat.opposite.flags | TRANSLATION_ORPHAN, walk.now);
    put(&nat.entry.opposite, &nat.opposite, crowded);
    let _ = TRANSLATIONS.remove(&nat.entry.opposite);
    remove(&nat.key);
}

/// Creates both entries, unless another CPU has taken the reply tuple `Nat::key`.
#[inline(never)]
pub fn reserve(walk: &mut Walk) -> bool {
    let crowded = is_crowded(walk);
    let nat = &mut walk.nat;
    if nat.outbound && !equal(&nat.subject.destination, &nat.leaves.destination) {
        nat.search.flags |= TRANSLATION_SERVICE;
    }
    let (entry, opposite) = (&mut nat.entry, &mut nat.opposite);
    (entry.domain, entry.vni, entry.created) = (walk.owner.domain, walk.source_vni, walk.now);
    (opposite.domain, opposite.vni, opposite.created) = (entry.domain, entry.vni, entry.created);
    (entry.flags, opposite.flags) = (nat.search.flags, nat.search.flags ^ TRANSLATION_REPLY);
    (entry.real_ports, opposite.real_ports) = (nat.real_ports, nat.real_ports.rotate_left(16));
    copy(&mut entry.opposite, &nat.key);
    copy(&mut opposite.opposite, &nat.subject);
    nat.permanent = false;
    nat.stateful = put_new(&nat.key, &nat.opposite, crowded) && put(&nat.subject, &nat.entry, crowded);
    nat.stateful
}

/// Keeps the entries in `TRANSLATIONS` exactly while the connection is in `CONNECTIONS`, so conntrack's quotas bound both. If
/// that map is full, they stay in the LRU.
#[inline(never)]
pub fn follow_connection(walk: &Walk) {
    let (entry, opposite) = (&walk.nat.entry, &walk.nat.opposite);
    // A SYN or SYN-ACK does not complete a handshake.
    let is_half_open = walk.ip.tcp & SYN != 0 && !walk.nat.permanent;
    if entry.flags & TRANSLATION_ORPHAN != 0 || is_half_open {
        return;
    }
    match (walk.nat.permanent, CONNECTIONS.get_ptr(&walk.tuple).is_some()) {
        (false, true) => {
            let _ = TRANSLATIONS.insert(&opposite.opposite, entry, 0);
            let _ = TRANSLATIONS.insert(&entry.opposite, opposite, 0);
        }
        (true, false) => {
            if !has_copy(&opposite.opposite, entry) || !has_copy(&entry.opposite, opposite) {
                let crowded = is_crowded(walk);
                put(&opposite.opposite, entry, crowded);
                put(&entry.opposite, opposite, crowded);
            }
            let _ = TRANSLATIONS.remove(&opposite.opposite);
            let _ = TRANSLATIONS.remove(&entry.opposite);
        }
        _ => {}
    }
}

/// Whether an LRU map still has the entry from the connection's start. The lookup also postpones its eviction.
#[inline(never)]
fn has_copy(key: &ConnectionKey, entry: &Translation) -> bool {
    // SAFETY: it is only compared.
    NAT_HALF_OPEN
        .get_ptr(key)
        .or_else(|| NAT_CROWDED.get_ptr(key))
        .is_some_and(|copy| equal(unsafe { &*copy }, entry))
}
