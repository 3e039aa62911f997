//! Packet outcomes, and runners for tables of packets with their expected outcomes.

use std::collections::BTreeMap;

use datapath_common::Reason;

use crate::fixtures;
use crate::frames::icmp_error;
use crate::harness::{Context, Harness, supports_decap_l3};

/// A program's return values.
pub(crate) const PASSED: u32 = u32::MAX;
pub(crate) const DROPPED: u32 = 2;
pub(crate) const REDIRECTED: u32 = 7;

/// The outcome of running a program on a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Passed on unchanged.
    Passed,
    /// Dropped and counted for this domain and endpoint.
    Dropped(Reason, u32, u32),
    /// Dropped and counted, and this error frame is sent back to the workload.
    Answered(Reason, Vec<u8>),
    /// Redirected as this frame, with this mark.
    Redirected(Vec<u8>, u32),
}

/// Packets and bytes by domain, endpoint and drop reason.
pub(crate) type Drops = BTreeMap<(u32, u32, u32), (u64, u64)>;

impl Harness {
    /// Runs a program on a frame and returns the outcome. Asserts that the drop counters changed accordingly.
    pub(crate) fn fate(&self, program: &str, what: &str, frame: &[u8], context: Context) -> Fate {
        let before = self.drops();
        self.clear_trace();
        let (verdict, out, mark) = self
            .run(program, frame, context)
            .unwrap_or_else(|error| panic!("{what}: not run: {error}"));
        let after = self.drops();
        let changed: Drops = after
            .iter()
            .filter(|(key, count)| before.get(*key) != Some(*count))
            .map(|(k, v)| (*k, *v))
            .collect();
        let outcome = match verdict {
            PASSED => {
                assert_eq!(out, frame, "{what}: passed, so unchanged");
                Fate::Passed
            }
            REDIRECTED if changed.is_empty() => Fate::Redirected(out, mark),
            REDIRECTED | DROPPED => {
                assert_eq!(changed.len(), 1, "{what}: a drop counts once: {changed:?}");
                let (key, after) = changed.iter().next().expect("one");
                let before = before.get(key).copied().unwrap_or_default();
                let length = u64::try_from(frame.len()).expect("fits");
                assert_eq!(*after, (before.0 + 1, before.1 + length), "{what}: packets and bytes");
                let reason = Reason::from_number(key.2).unwrap_or_else(|| panic!("{what}: reason {}", key.2));
                let trace = self.trace();
                assert_eq!(
                    (trace.verdict, trace.reason, trace.domain, trace.endpoint),
                    (verdict, key.2, key.0, key.1),
                    "{what}: the trace"
                );
                if verdict == REDIRECTED {
                    assert_eq!(mark, fixtures::MARK, "{what}: an error to a workload must be marked");
                    return Fate::Answered(reason, out);
                }
                return Fate::Dropped(reason, key.0, key.1);
            }
            other => panic!("{what}: verdict {other}"),
        };
        assert_eq!(
            changed,
            Drops::new(),
            "{what}: nothing was dropped, so nothing is counted"
        );
        outcome
    }

    /// Runs each packet of a table twice, since a cached flow must not change the outcome. If the harness has real
    /// interfaces, also runs the packet over those.
    pub(crate) fn table(&self, program: &str, rows: Vec<(&str, Vec<u8>, Fate)>) {
        for (what, frame, expected) in rows {
            assert_eq!(self.fate(program, what, &frame, Context::default()), expected, "{what}");
            let again = self.fate(program, what, &frame, Context::default());
            assert_eq!(again, expected, "{what}, again");
            self.check_on_devices(program, what, &frame, &expected);
        }
    }

    /// Runs each packet of a table twice, and asserts that it takes the slow path first and the fast path second.
    pub(crate) fn table_cached(&self, program: &str, rows: Vec<(&str, Vec<u8>, Fate)>) {
        for (what, frame, expected) in rows {
            for fast in [0, 1] {
                assert_eq!(self.fate(program, what, &frame, Context::default()), expected, "{what}");
                assert_eq!(self.trace().fast, fast, "{what}: {:?}", self.trace());
            }
        }
    }
}

/// The outcome of delivering a frame to a namespace when its IP version differs from the tunnel's. Kernels without
/// `BPF_F_ADJ_ROOM_DECAP_L3_*` deliver it through the host side.
pub(crate) fn other_family(frame: &[u8]) -> Fate {
    if supports_decap_l3() {
        to_namespace(frame)
    } else {
        to_host_side(frame)
    }
}

/// Dropped and counted for `WEB` in red.
pub(crate) fn dropped(reason: Reason) -> Fate {
    Fate::Dropped(reason, fixtures::RED_DOMAIN, fixtures::WEB.endpoint)
}

/// Delivered into a namespace by `bpf_redirect_peer`, which needs no mark.
pub(crate) fn to_namespace(frame: &[u8]) -> Fate {
    Fate::Redirected(frame.to_vec(), 0)
}

/// Sent out of the host side of a link, where `to_endpoint` requires the mark.
pub(crate) fn to_host_side(frame: &[u8]) -> Fate {
    Fate::Redirected(frame.to_vec(), fixtures::MARK)
}

/// Dropped as too large, with an ICMP error that reports `mtu` and comes from the destination's address.
pub(crate) fn too_big(frame: &[u8], mtu: u32) -> Fate {
    let type_code = if frame[12..14] == [0x08, 0] { (3, 4) } else { (2, 0) };
    Fate::Answered(Reason::Mtu, icmp_error(frame, None, type_code, mtu))
}
