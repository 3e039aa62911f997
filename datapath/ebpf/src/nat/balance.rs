//! Chooses a load balancer's backend and writes it into `Nat::leaves`.

use aya_ebpf::maps::lpm_trie::Key;
use datapath_common::connection::{State, elapsed};
use datapath_common::nat::{
    BACKEND_ACTIVE, BACKEND_EXTERNAL, CHUNK, MAGLEV_CHUNKS, PoolKey, SERVICE_LISTED, SERVICE_RESTRICTED,
    SERVICE_SHARDS, SHARD_SHIFT, Service, ServiceKey, maglev_slot, shard,
};
use datapath_common::{Address, Reason};

use super::entries;
use crate::base::headers::protocol;
use crate::base::maps::{POOLS, SERVICE_BACKENDS, SERVICES, SOURCE_RANGES};
use crate::base::walk::Walk;
use crate::base::words::copy;
use crate::base::{address, entry};

/// The service that the packet is addressed to.
#[inline(never)]
pub fn service(walk: &mut Walk) -> Option<&'static Service> {
    let nat = &mut walk.nat;
    nat.table_key.number = nat.subject.ip_protocol() << 16 | nat.subject.ports & 0xffff;
    copy(&mut nat.table_key.address, &nat.subject.destination);
    entry::service(&nat.table_key)
}

/// Enforces `sourceRanges`.
#[inline(never)]
pub fn admit(walk: &mut Walk, service: &Service) -> Result<(), Reason> {
    if service.options() & SERVICE_RESTRICTED == 0 {
        return Ok(());
    }
    name_service(walk);
    let lookup = &mut walk.nat.service_key;
    lookup.prefix_length = 8 * size_of::<ServiceKey>() as u32;
    copy(&mut lookup.key.address, &walk.nat.subject.source);
    // SAFETY: both types are the length followed by the key.
    let key = unsafe { &*core::ptr::from_ref(lookup).cast::<Key<ServiceKey>>() };
    SOURCE_RANGES.get(key).map(drop).ok_or(Reason::SourceRange)
}

/// Chooses by the client's affinity, or else by Maglev.
#[inline(never)]
pub fn choose(walk: &mut Walk, service: &Service) -> Result<(), Reason> {
    let hashed_port = match service.affinity {
        0 => Some(walk.nat.subject.ports >> 16),
        1 => Some(0),
        lifetime => recall(walk, lifetime),
    };
    if let Some(port) = hashed_port {
        let (pool, nat) = (pool(walk, service, port), &mut walk.nat);
        let backend: u16 = *element(pool, 0, maglev_slot(address::aligned(&nat.subject.source), port))?;
        copy::<Address>(
            &mut nat.leaves.destination,
            element(pool, MAGLEV_CHUNKS, backend.into())?,
        );
    }
    if service.affinity > 1 {
        copy(&mut walk.nat.choice.backend, &walk.nat.leaves.destination);
        walk.nat.choice.seen = walk.now;
        entries::remember_choice(walk, &walk.nat.key);
    }
    Ok(())
}

/// Takes the client's last backend, or returns the port to hash. Leaves the key of its affinity in `Nat::key`. A client that is
/// unknown here is hashed by its address alone, so that it mostly keeps its backend after a failover or a migration.
#[inline(always)]
fn recall(walk: &mut Walk, lifetime: u32) -> Option<u32> {
    copy(&mut walk.nat.key, &walk.nat.subject);
    walk.nat.key.ports &= 0xffff;
    let Some(choice) = entry::choice(&walk.nat.key) else {
        return Some(0);
    };
    if elapsed(choice.seen, walk.now) >= lifetime {
        return Some(walk.nat.subject.ports >> 16);
    }
    copy(&mut walk.nat.leaves.destination, &choice.backend);
    (listed_backend(walk) & BACKEND_ACTIVE == 0).then_some(0)
}

#[inline(never)]
fn pool(walk: &mut Walk, service: &Service, port: u32) -> u64 {
    let further = service.options() & SERVICE_SHARDS;
    if further == 0 {
        return service.pool;
    }
    name_service(walk);
    let key = &mut walk.nat.service_key.key.service;
    key.number |= shard(address::aligned(&walk.nat.subject.source), port, further + 1) << SHARD_SHIFT;
    // SAFETY: one word of the kernel's entry; see `element`.
    SERVICES
        .get_ptr(&*key)
        .map_or(service.pool, |entry| unsafe { (*entry).pool })
}

/// Writes the port of the chosen backend, and returns whether that is outside the domain.
#[inline(never)]
pub fn set_target_port(walk: &mut Walk, service: &Service) -> bool {
    let listed = match service.options() & SERVICE_LISTED {
        0 => 0,
        _ => listed_backend(walk),
    };
    let port = if listed as u16 == 0 {
        service.target_port
    } else {
        listed as u16
    };
    walk.nat.leaves.ports = walk.nat.subject.ports & !0xffff | u32::from(port);
    listed & BACKEND_EXTERNAL != 0
}

/// The chosen backend's value in `SERVICE_BACKENDS`, or 0.
#[inline(never)]
fn listed_backend(walk: &mut Walk) -> u32 {
    name_service(walk);
    let key = &mut walk.nat.service_key.key;
    copy(&mut key.address, &walk.nat.leaves.destination);
    // SAFETY: one word of the kernel's entry.
    SERVICE_BACKENDS.get_ptr(&*key).map_or(0, |value| unsafe { *value })
}

#[inline(always)]
fn name_service(walk: &mut Walk) {
    let (key, tuple) = (&mut walk.nat.service_key.key.service, &walk.nat.subject);
    (key.domain, key.number) = (tuple.domain, tuple.ip_protocol() << 16 | tuple.ports & 0xffff);
    copy(&mut key.address, &tuple.destination);
}

/// Chooses for an external connection. A UDP flow keeps its backend. Releases up to 0.2 also left choices for TCP.
#[inline(never)]
pub fn choose_sticky(walk: &mut Walk, service: &Service) -> Result<(), Reason> {
    let tcp = walk.nat.subject.ip_protocol() == protocol::TCP.into();
    if !walk.is_syn()
        && let Some(choice) = entry::choice(&walk.nat.subject)
        && (tcp || elapsed(choice.seen, walk.now) < State::TwoWay.timeout())
    {
        copy(&mut walk.nat.leaves.destination, &choice.backend);
    } else {
        choose(walk, service)?;
    }
    if tcp {
        return Ok(());
    }
    copy(&mut walk.nat.choice.backend, &walk.nat.leaves.destination);
    walk.nat.choice.seen = walk.now;
    entries::remember_choice(walk, &walk.nat.subject);
    Ok(())
}

/// An element of the array that starts at the chunk `first`. It needs no checked copy: pools never change, and whatever
/// address is read is routed and filtered within the packet's own domain.
#[inline(always)]
fn element<T>(pool: u64, first: usize, index: usize) -> Result<&'static T, Reason> {
    let per_chunk = CHUNK / size_of::<T>();
    let chunk = POOLS
        .get_ptr(PoolKey {
            pool,
            chunk: (first + index / per_chunk) as u64,
        })
        .ok_or(Reason::NoBackend)?;
    // The verifier derives no bounds from a remainder.
    let position = core::hint::black_box(index % per_chunk);
    if position >= per_chunk {
        return Err(Reason::NoBackend);
    }
    // SAFETY: the element is within the chunk, and `T` is plain data.
    Ok(unsafe { &*chunk.cast::<T>().add(position) })
}
