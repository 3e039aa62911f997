//! Tests that tunnelled TCP GSO packets reach other hosts intact.
//!
//! A network card that cuts them up wrongly shows nowhere else: pings and path probes pass, streams stall. So each host
//! sends others the same bytes twice, in segments of its own making and as one super-packet, which the card of the
//! uplink cuts up; they say what arrived of both.
//!
//! ```text
//!  Asker ─► frames ─► packet socket ─► tunnel device ─► uplink's card ─► underlay ─► the other host's from_underlay
//!    ▲                             to_device says whereto                                     │ passes them
//!    └── what arrived ◄── the same way back ◄── its daemon ◄── packet socket ◄── from_device ◄─ its tunnel device
//! ```
//!
//! | file | noun |
//! |---|---|
//! | `asker` | the core: which host is asked when, and what its answers mean |
//! | `arrived` | what arrived of a test, segment by segment |
//! | `frame` | the frames as bytes, written and read |
//! | `wire` | the packet sockets |
//!
//! The tunnel device makes of these frames what `encap.rs` makes of a workload's: `SKB_GSO_UDP_TUNNEL`, no UDP checksum.
//! The sockets are for the ethertypes of IP, not for all: so they see what `from_device` passed, which knows who sent it.
//! Of checksums they ask `PACKET_VNET_HDR`, not `PACKET_AUXDATA`, which calls valid what only had no outer checksum.
//! Nothing waits here: both ends work at each look, once a second. A daemon that is gone, of an earlier build, or without
//! a VXLAN device does not answer, which says nothing of the card.

mod arrived;
mod asker;
mod frame;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use overlay::object::domain::Encapsulation;
use tracing::{info, warn};

use self::arrived::Arrived;
use self::asker::{Asker, Broken, Way};
use self::frame::{Ends, Message, Nonce};
use self::wire::Wire;
use super::poll::Observed;
use super::selftest::SelfTest;
use crate::lower::Local;
use crate::sys::netlink::Link;
use crate::table::tables::ip;

/// Frames that are read in one look.
const FRAMES: usize = 1024;

/// Both halves: asking, and answering who asks.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    wire: Option<Wire>,
    asker: Asker,
    /// As they were told last.
    problems: Vec<String>,
}

impl Streams {
    /// The self-test with what is known here.
    pub(crate) fn adds_to(&self, mut test: SelfTest) -> SelfTest {
        test.problems.extend_from_slice(&self.problems);
        test.reached.extend(self.asker.reached());
        test
    }

    /// `hosts` are the far ends of tunnels, each with the way it is reached by. Fails where there is no packet socket.
    fn look(
        &mut self,
        device: u32,
        local: &Local,
        hosts: impl Iterator<Item = (Way, IpAddr)> + Clone,
    ) -> io::Result<()> {
        let is_open = self.wire.as_ref().is_some_and(|wire| wire.device() == device);
        if !is_open {
            // Another device is tested anew.
            (self.wire, self.asker) = (None, Asker::default());
        }
        let wire = match &mut self.wire {
            Some(wire) => wire,
            none => none.insert(Wire::open(device)?),
        };
        let own = |v4: bool| local.addresses().find(|address| address.is_ipv4() == v4);
        for (ends, arrived) in hear(wire, &mut self.asker, own) {
            wire.send(ends.0.is_ipv4(), &frame::answer(ends, arrived.0, arrived.1));
        }
        if let Some((remote, nonce)) = self.asker.look(hosts, own, || Nonce::of(rand::random()))
            && let Some(own) = own(remote.is_ipv4())
        {
            for frame in frame::test((own, remote), nonce) {
                wire.send(remote.is_ipv4(), &frame);
            }
        }
        Ok(())
    }

    /// Keeps the problems for [`Self::adds_to`], and logs what changed. `failure` is why nothing can be tested.
    fn tell(&mut self, failure: Option<io::Error>, links: &BTreeMap<u32, Link>) {
        let name = |ifindex| links.get(&ifindex).map_or("UPLINK", |link| link.name.as_str());
        let broken = self.asker.broken().map(|(uplink, broken)| text(name(uplink), broken));
        let problems: Vec<String> = failure.map(untested).into_iter().chain(broken).collect();
        for problem in problems.iter().filter(|problem| !self.problems.contains(problem)) {
            warn!(problem, "the self-test of tunnelled TCP failed");
        }
        if problems.is_empty() && !self.problems.is_empty() {
            match self.asker.reached().next() {
                Some(remote) => info!(%remote, "the self-test of tunnelled TCP passed"),
                // The sockets are there at last; or the way, or the device, that had a problem is gone.
                None => info!("the self-test of tunnelled TCP restarts"),
            }
        }
        self.problems = problems;
    }
}

impl Streams {
    /// To be called at every look.
    pub(crate) fn poll(&mut self, host: &Observed<'_>) {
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
        let looked = self.look(device, &host.local, hosts);
        self.tell(looked.err(), host.links);
    }
}

/// Reads what came: answers are the asker's; what arrived of others' tests comes back, by its ends, ours first, with the
/// test's nonce. What of a test is not here yet is told at the next look.
fn hear(wire: &mut Wire, asker: &mut Asker, own: impl Fn(bool) -> Option<IpAddr>) -> Vec<(Ends, (Nonce, Arrived))> {
    let mut tests: BTreeMap<(Ends, Nonce), Arrived> = BTreeMap::new();
    wire.receive(FRAMES, |bytes| {
        let Some(((remote, local), nonce, message)) = frame::read(bytes) else {
            return;
        };
        if own(local.is_ipv4()) != Some(local) {
            return;
        }
        match message {
            Message::Answer(arrived) => asker.hear(remote, nonce, arrived),
            Message::Part(part) => tests.entry(((local, remote), nonce)).or_default().add(part),
        }
    });
    let tests = tests.into_iter();
    tests.map(|((ends, nonce), arrived)| (ends, (nonce, arrived))).collect()
}

fn text(uplink: &str, broken: &Broken) -> String {
    let Broken { remote, arrived } = broken;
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
    fn what_keeps_from_testing_is_a_problem() {
        let mut streams = Streams::default();
        let refused = io::Error::from(io::ErrorKind::PermissionDenied);
        streams.tell(Some(refused), &BTreeMap::new());
        let problems = streams.adds_to(SelfTest::default()).problems;
        assert!(
            problems.len() == 1 && problems[0].contains("is not tested"),
            "{problems:?}"
        );
        streams.tell(None, &BTreeMap::new());
        assert_eq!(streams.adds_to(SelfTest::default()), SelfTest::default());
    }

    #[test]
    fn a_problem_names_host_card_and_remedy() {
        let broken = Broken {
            remote: [192, 0, 2, 2].into(),
            arrived: Arrived {
                single: arrived::ALL,
                large: 0b1,
                wrong: 7,
            },
        };
        let text = text("eth7", &broken);
        for part in [
            "do not reach 192.0.2.2 whole: 1 of 8 segments arrived, 7 were wrong",
            "`ethtool -K eth7 tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off`",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
