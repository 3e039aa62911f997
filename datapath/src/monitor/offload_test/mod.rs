//! Tests that tunnelled TCP GSO packets reach other hosts intact.
//!
//! A NIC that segments them incorrectly is hard to notice: pings and path probes pass, but TCP streams stall. Each host
//! therefore sends its peers the same bytes twice, as individual segments and as one GSO packet that the uplink's NIC
//! segments. The peer reports which segments of each arrived.
//!
//! ```text
//!  Asker ─► frames ─► packet socket ─► tunnel device ─► uplink's NIC ──► underlay ─► the other host's from_underlay
//!    ▲                             to_device sets the destination                             │ passes them
//!    └── report ◄── the same path back ◄── its daemon ◄── packet socket ◄── from_device ◄── its tunnel device
//! ```
//!
//! | file | content |
//! |---|---|
//! | `scheduler` | schedules tests and evaluates replies, without I/O |
//! | `arrived` | which segments of a test arrived |
//! | `frame` | frame encoding and decoding |
//! | `wire` | the packet sockets |
//!
//! The tunnel device encapsulates these frames as `encap.rs` does a workload's: with `SKB_GSO_UDP_TUNNEL` and no UDP
//! checksum. The sockets are bound to the IP ethertypes and not to `ETH_P_ALL`, so they see only packets that
//! `from_device` accepted after checking the sender. Checksum status comes from `PACKET_VNET_HDR`, because
//! `PACKET_AUXDATA` reports a packet as valid merely for having no outer checksum.
//!
//! Nothing blocks: both sides run on the one-second tick. A missing reply says nothing about the NIC, because the
//! peer's daemon may be down or older, or have no VXLAN device.

mod arrived;
mod frame;
mod scheduler;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use overlay::object::domain::Encapsulation;
use tracing::{info, warn};

use self::arrived::Arrived;
use self::frame::{Ends, Message, Nonce};
use self::scheduler::{EgressPath, Failure, Scheduler};
use self::wire::Sockets;
use super::poll::HostState;
use super::selftest::SelfTest;
use crate::lower::LocalVtep;
use crate::sys::netlink::Link;
use crate::table::tables::ip;

/// Maximum number of frames read per socket and tick.
const FRAMES: usize = 1024;

/// Runs this host's offload tests and answers those of its peers.
#[derive(Debug, Default)]
pub(crate) struct OffloadTest {
    sockets: Option<Sockets>,
    scheduler: Scheduler,
    /// The problems that were last reported.
    problems: Vec<String>,
}

impl OffloadTest {
    /// Adds the offload test's results to the self-test status.
    pub(crate) fn add_to(&self, mut test: SelfTest) -> SelfTest {
        test.problems.extend_from_slice(&self.problems);
        test.reached.extend(self.scheduler.reached());
        test
    }

    /// Answers received tests and starts a new one if it is due. `hosts` lists the peers with their egress paths. Fails
    /// if the packet sockets cannot be opened.
    fn exchange(
        &mut self,
        device: u32,
        local: &LocalVtep,
        hosts: impl Iterator<Item = (EgressPath, IpAddr)> + Clone,
    ) -> io::Result<()> {
        let is_open = self.sockets.as_ref().is_some_and(|wire| wire.device() == device);
        if !is_open {
            // Start over if the tunnel device was replaced.
            (self.sockets, self.scheduler) = (None, Scheduler::default());
        }
        let wire = match &mut self.sockets {
            Some(wire) => wire,
            none => none.insert(Sockets::open(device)?),
        };
        let own = |v4: bool| local.addresses().find(|address| address.is_ipv4() == v4);
        for (ends, arrived) in receive(wire, &mut self.scheduler, own) {
            wire.send(ends.0.is_ipv4(), &frame::answer(ends, arrived.0, arrived.1));
        }
        if let Some((remote, nonce)) = self.scheduler.tick(hosts, own, || Nonce::of(rand::random()))
            && let Some(own) = own(remote.is_ipv4())
        {
            for frame in frame::test((own, remote), nonce) {
                wire.send(remote.is_ipv4(), &frame);
            }
        }
        Ok(())
    }

    /// Stores the problems for [`Self::add_to`] and logs changes. `failure` is the error that prevents testing, if
    /// any.
    fn report(&mut self, failure: Option<io::Error>, links: &BTreeMap<u32, Link>) {
        let name = |ifindex| links.get(&ifindex).map_or("UPLINK", |link| link.name.as_str());
        let broken = self
            .scheduler
            .failures()
            .map(|(uplink, broken)| failure_text(name(uplink), broken));
        let problems: Vec<String> = failure.map(untested).into_iter().chain(broken).collect();
        for problem in problems.iter().filter(|problem| !self.problems.contains(problem)) {
            warn!(problem, "the self-test of tunnelled TCP failed");
        }
        if problems.is_empty() && !self.problems.is_empty() {
            match self.scheduler.reached().next() {
                Some(remote) => info!(%remote, "the self-test of tunnelled TCP passed"),
                // The sockets could finally be opened, or the failing uplink or device is gone.
                None => info!("the self-test of tunnelled TCP restarts"),
            }
        }
        self.problems = problems;
    }
}

impl OffloadTest {
    /// Call it on every tick.
    pub(crate) fn poll(&mut self, host: &HostState<'_>) {
        let device = host.devices.index(Encapsulation::Vxlan);
        if device == 0 {
            *self = Self::default();
            return;
        }
        let peers = host.state.installed.tables().peers.values();
        let hosts = peers.filter(|peer| peer.ifindex != 0).map(|peer| {
            let remote = ip(peer.remote);
            ((peer.ifindex, remote.is_ipv4()), remote)
        });
        let result = self.exchange(device, &host.local, hosts);
        self.report(result.err(), host.links);
    }
}

/// Reads the pending frames and passes answers to `scheduler`. Returns the peers' tests to answer: their addresses
/// (ours first), nonce and received segments. Segments that arrive later are answered in the next tick.
fn receive(
    wire: &mut Sockets,
    scheduler: &mut Scheduler,
    own: impl Fn(bool) -> Option<IpAddr>,
) -> Vec<(Ends, (Nonce, Arrived))> {
    let mut tests: BTreeMap<(Ends, Nonce), Arrived> = BTreeMap::new();
    wire.receive(FRAMES, |bytes| {
        let Some(((remote, local), nonce, message)) = frame::read(bytes) else {
            return;
        };
        if own(local.is_ipv4()) != Some(local) {
            return;
        }
        match message {
            Message::Answer(arrived) => scheduler.receive(remote, nonce, arrived),
            Message::Part(part) => tests.entry(((local, remote), nonce)).or_default().add(part),
        }
    });
    let tests = tests.into_iter();
    tests.map(|((ends, nonce), arrived)| (ends, (nonce, arrived))).collect()
}

fn failure_text(uplink: &str, broken: &Failure) -> String {
    let Failure { remote, arrived } = broken;
    format!(
        "tunnelled TCP GSO packets do not reach {remote} whole: {arrived}, while all arrive that this host segments in software. \
        The network card of {uplink} segments them incorrectly, so workload connections stall: try `ethtool -K {uplink} \
        tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off`, and if that does not help, `ethtool -K {uplink} tx off`"
    )
}

fn untested(error: io::Error) -> String {
    format!(
        "whether tunnelled TCP GSO packets reach other hosts whole is not tested, because no packet socket can be opened on the tunnel \
        device: {error}. The daemon needs CAP_NET_RAW, and AF_PACKET among `RestrictAddressFamilies` of its systemd unit"
    )
}

#[cfg(test)]
mod tests {
    use super::arrived;
    use super::*;

    #[test]
    fn socket_failure_is_reported_as_a_problem() {
        let mut streams = OffloadTest::default();
        let refused = io::Error::from(io::ErrorKind::PermissionDenied);
        streams.report(Some(refused), &BTreeMap::new());
        let problems = streams.add_to(SelfTest::default()).problems;
        assert!(
            problems.len() == 1 && problems[0].contains("is not tested"),
            "{problems:?}"
        );
        streams.report(None, &BTreeMap::new());
        assert_eq!(streams.add_to(SelfTest::default()), SelfTest::default());
    }

    #[test]
    fn problem_names_peer_nic_and_remedy() {
        let broken = Failure {
            remote: [192, 0, 2, 2].into(),
            arrived: Arrived {
                single: arrived::ALL,
                gso: 0b1,
                wrong: 7,
            },
        };
        let text = failure_text("eth7", &broken);
        for part in [
            "do not reach 192.0.2.2 whole: 1 of 8 segments arrived, 7 were wrong",
            "`ethtool -K eth7 tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off`",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
