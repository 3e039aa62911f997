//! Hands a packet that a rule has rejected to the daemon, which answers it with a RST or an ICMP error.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::connection::State;
use datapath_common::punt::{KIND_REJECT, PuntHeader, REJECT_BYTES, Rejection};
use datapath_common::{CROWD, Connection, LIMIT_REJECT};

use crate::base::fields::NO_STATE;
use crate::base::maps::{CONNECTIONS, CROWDED, PUNTS};
use crate::base::packet::Packet;
use crate::base::verdict::TC_ACT_SHOT;
use crate::base::walk::Walk;
use crate::base::words::copy;
use crate::conntrack::connection::{self, Share};
use crate::conntrack::limit;

#[repr(C)]
struct Record {
    header: PuntHeader,
    rejection: Rejection,
    frame: [u8; REJECT_BYTES],
}

/// Called by a stage that has dropped the packet with `ANSWER_REJECT`.
#[classifier]
pub fn reject(ctx: TcContext) -> i32 {
    punt(&Packet::new(&ctx));
    TC_ACT_SHOT
}

#[inline(always)]
fn punt(packet: &Packet) -> Option<()> {
    let walk = Walk::resume()?;
    let remote = walk.tunnelled();
    let (endpoint, start) = match remote {
        true => (walk.flow.endpoint, walk.arrival.start),
        false => (walk.owner.endpoint, 0),
    };
    limit::take(endpoint, LIMIT_REJECT, walk.nanoseconds).then_some(())?;
    if remote && walk.tracked.state == NO_STATE {
        // The answer passes the pipeline as the endpoint's, so it needs a connection.
        let closed = Connection {
            seen: walk.now,
            state: State::Closed as u32,
            endpoint: CROWD,
        };
        let _ = CROWDED.insert(&walk.tuple, closed, 0);
    }
    if !remote && walk.ip.tcp != 0 && CONNECTIONS.get_ptr(&walk.tuple).is_some() {
        // The RST bypasses the pipeline, so the connection would otherwise keep its place in the quotas.
        let share = Share {
            stays: true,
            crowded: false,
            counts_for: walk.tracked.endpoint,
            opener: 0,
        };
        connection::keep(walk, false, State::Reset, &share);
    }
    let mut reserved = PUNTS.reserve::<Record>(0)?;
    // SAFETY: the ring's memory is initialised, and any bytes are a valid record.
    let Record {
        header,
        rejection,
        frame,
    } = unsafe { reserved.assume_init_mut() };
    let length = packet.len() - start;
    let captured = length.min(REJECT_BYTES as u32);
    *header = PuntHeader {
        domain: walk.owner.domain,
        endpoint,
        vni: walk.flow.vni,
        kind: KIND_REJECT,
        length,
        captured,
    };
    (rejection.remote, rejection.ports) = (remote.into(), walk.key.ports);
    copy(&mut rejection.macs, &walk.flow.leaves);
    copy(&mut rejection.destination, &walk.key.destination);
    match packet.load(start, captured, frame) {
        Ok(()) => reserved.submit(0),
        Err(_) => reserved.discard(0),
    }
    Some(())
}
