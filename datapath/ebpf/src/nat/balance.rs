//! Chooses a load balancer's backend and writes it into `Nat::leaves`.

use datapath_common::connection::{State, elapsed};
use datapath_common::nat::{CHUNK, MAGLEV_CHUNKS, PoolKey, Service, maglev_slot};
use datapath_common::{Address, Reason};

use super::entries;
use crate::base::headers::protocol;
use crate::base::maps::POOLS;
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

/// Chooses by Maglev.
#[inline(never)]
pub fn choose(walk: &mut Walk, service: &Service) -> Result<(), Reason> {
    let (nat, pool) = (&mut walk.nat, service.pool);
    let port = if service.affinity != 0 {
        0
    } else {
        nat.subject.ports >> 16
    };
    let backend: u16 = *element(pool, 0, maglev_slot(address::aligned(&nat.subject.source), port))?;
    copy::<Address>(
        &mut nat.leaves.destination,
        element(pool, MAGLEV_CHUNKS, backend.into())?,
    );
    Ok(())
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
