//! Sends health probes to appliances along the path of steered packets. The datapath counts the lost probes, so health
//! checks need no daemon on the appliance's host, and health does not change while the local daemon is down.

use std::io;

use datapath_common::step::MARK_PROBE;
use etherparse::PacketBuilder;
use nix::sys::socket::{setsockopt, sockopt};
use overlay::forwarding::chain::StepAction;

use super::{Domain, Steps};
use crate::bpf::service::{packet_socket, send_frame};

impl Steps {
    pub(crate) fn has_probes(&self) -> bool {
        self.domains.values().any(|it| it.probes().next().is_some())
    }

    pub(crate) fn probe(&mut self) -> io::Result<()> {
        let socket = self.probe_socket.take().map_or_else(|| packet_socket(MARK_PROBE), Ok)?;
        let socket = self.probe_socket.insert(socket);
        for domain in self.domains.values() {
            for (slot, index) in domain.probes() {
                let mut frame = Vec::new();
                let packet = PacketBuilder::ethernet2([2; 6], [index; 6]).ipv4([169, 254, 0, 1], [169, 254, 0, 2], 64);
                packet
                    .icmpv4_echo_request(1, 1)
                    .write(&mut frame, &[])
                    .map_err(io::Error::other)?;
                setsockopt(socket, sockopt::Mark, &(MARK_PROBE | slot))?;
                // Ignore send failures: if no interface is up, no packets are steered to the appliance either.
                let _ = domain
                    .interfaces
                    .iter()
                    .any(|ifindex| send_frame(socket, *ifindex, &frame).is_ok());
            }
        }
        Ok(())
    }
}

impl Domain {
    /// The step slot and instance index of each appliance instance that has health checks.
    fn probes(&self) -> impl Iterator<Item = (u32, u8)> {
        self.chains.values().flatten().flat_map(|it| {
            let count = if let StepAction::Appliance {
                instances,
                checked: true,
            } = &it.step.action
            {
                instances.len()
            } else {
                0
            };
            (0..count as u8).map(|index| (it.slot, index))
        })
    }
}
