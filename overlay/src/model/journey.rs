//! Forwards a frame end to end: from its port, through a tunnel if needed, to its final verdict.

use std::time::Duration;

use membership::id::NodeId;

use super::parse::{geneve, vxlan};
use super::{Ingress, Model, Tunnelled, Verdict};
use crate::object::kinds::domain::Encapsulation;

/// The length of the UDP and tunnel headers, which the UDP length includes.
const UDP_TUNNEL: usize = 8 + 8;

impl Model {
    /// Returns the last host that processes a workload's frame, and its verdict, which is never
    /// [`Verdict::Encapsulate`].
    #[must_use]
    pub fn forward_end_to_end(&mut self, ingress: &Ingress, frame: &[u8], now: Duration) -> (NodeId, Verdict) {
        match self.from_endpoint(ingress, frame, now) {
            Verdict::Encapsulate {
                to,
                vni,
                source,
                encapsulation,
                frame,
                ..
            } => {
                let payload = match encapsulation {
                    Encapsulation::Vxlan => vxlan::encapsulate(vni, &frame),
                    Encapsulation::Geneve => geneve::encapsulate(vni, &frame),
                };
                let length = u16::try_from(UDP_TUNNEL + frame.len()).unwrap_or(u16::MAX);
                let tunnelled = Tunnelled {
                    source,
                    fragment: false,
                    hops: 64,
                    checked: true,
                    room: length.into(),
                    ecn: 0,
                    encapsulation,
                    length,
                    payload: &payload,
                };
                (to, self.from_tunnel(to, &tunnelled, now))
            }
            verdict => (ingress.host, verdict),
        }
    }
}
