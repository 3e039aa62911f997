//! The parts of the packet context in which stages leave their results.

use datapath_common::entropy::Entropy;
use datapath_common::observe::Matches;
use datapath_common::{Address, Flow, FlowKey, GroupList, Port, RuleKey};

/// For whom a drop is counted.
#[derive(Clone, Copy)]
pub struct Owner {
    /// The domain's number, 0 while it is not known.
    pub domain: u32,
    /// The endpoint's number, 0 while it is not known.
    pub endpoint: u32,
}

impl Owner {
    /// Nobody is known yet.
    pub const NOBODY: Self = Self { domain: 0, endpoint: 0 };

    /// The endpoint behind a port.
    #[inline(always)]
    pub fn of(port: &Port) -> Self {
        Self {
            domain: port.domain,
            endpoint: port.endpoint,
        }
    }
}

/// The tunnel that a frame arrived in. Its outer source address is in `Walk::flow`.
#[repr(C)]
pub struct Arrival {
    pub vni: u32,
    /// Peer number of the sending host.
    pub host: u32,
    /// Offset of the inner frame; 0 if a tunnel device removed the outer headers.
    pub start: u32,
    /// The provider network that the frame came from instead of a tunnel, or 0.
    pub provider: u32,
    pub by_device: bool,
    pub geneve: bool,
    pub encrypted: bool,
    /// Family and ECN bits of the outer header.
    pub v4: bool,
    pub ecn: u8,
}

/// The entry of `MEGAFLOWS` that is being checked or prepared.
#[repr(C)]
pub struct Megaflow {
    pub flow: Flow,
    /// The packet's outer source and MAC addresses, as in a `Flow`.
    pub outer: Address,
    pub frame: [u8; 12],
    pub key: FlowKey,
}

/// What the conntrack lookup found, for the policy and commit stages.
#[repr(C)]
pub struct Tracked {
    /// The connection's `State`, or [`NO_STATE`].
    pub state: u32,
    /// The endpoint whose quota the entry counts against.
    pub endpoint: u32,
    /// When the connection's previous packet was seen.
    pub seen: u32,
    /// The packet goes from the responder to the initiator.
    pub reply: bool,
    /// The packet is a SYN from the responder of a closed connection.
    pub reopens: bool,
    /// The packet begins a TFTP transfer.
    pub tftp: bool,
}

/// `Tracked::state` of a packet without a connection.
pub const NO_STATE: u32 = u32::MAX;

/// Largest offset of a workload's frame: outer headers with all their options.
pub const FRAME_OFFSET_MAX: usize = 0x1ff;

/// Words of `skb->cb`.
pub const WORDS: usize = 5;

/// A position in the groups of one end of a connection.
#[repr(C)]
pub struct GroupCursor {
    pub identity: u64,
    /// A copy of the chunk that holds the last group read.
    pub chunk: GroupList,
    /// How many groups were read.
    pub position: u32,
}

/// The state of a search for the deciding rule. It lies in a map value, whose content the verifier does not track.
#[repr(C)]
pub struct Evaluation {
    /// The local and the far end.
    pub subjects: GroupCursor,
    pub peers: GroupCursor,
    /// The initiator's local ID, or 0 if it is not on this host.
    pub client: u32,
    /// The far end's address.
    pub address: Address,
    pub v4: bool,
    pub protocol: u32,
    /// Destination port; for ICMP, type << 8 | code.
    pub port: u32,
    /// Bytes of the packet, for audits.
    pub length: u32,
    /// The domain's sets, and their deciding rules.
    pub matches: Matches,
    /// The next rule to read, if `in_list` is set.
    pub key: RuleKey,
    pub in_list: bool,
    /// This pass has met a matching audit rule; the current pass repeats it to count such rules.
    pub audited: bool,
    pub counting: bool,
    /// A rule by DNS name was consulted.
    pub by_name: bool,
    /// The longest prefix that remains to be searched, or 0.
    pub prefix_length: u32,
    /// The first index that this pass considers.
    pub from: u32,
    /// The lowest index that has matched in this pass, and that rule's fields.
    pub index: u32,
    pub found: FoundRule,
    /// The policy whose rule has allowed last, that rule's version, and how many of its versions allow.
    pub policy: u32,
    pub version: u32,
    pub allowed: u32,
    /// What was decided.
    pub verdict: u32,
}

/// The fields of a matching rule that the verdict depends on.
#[repr(C)]
pub struct FoundRule {
    pub policy: u32,
    pub version: u32,
    pub versions: u32,
    pub action: u32,
}

/// What a chain needs to know of a packet, and what is left to do with it.
#[repr(C)]
pub struct Pending {
    /// Its functions, as `Domain` has them.
    pub flow: u32,
    pub packet: u32,
    /// Words of the functions' context.
    pub direction: u32,
    pub endpoint: u32,
    pub hash: u32,
    pub frame: u32,
    /// What the kernel's context had in it before.
    pub words: [u32; WORDS],
    pub mark: u32,
    pub priority: u32,
    /// What the functions decided: `NEXT`, `REFUSED` or `FAILED` of the chain stage.
    pub verdict: u32,
    /// The frame goes to `flood` after the functions, instead of `commit`.
    pub floods: bool,
    /// From a workload; from the underlay.
    pub load: Load,
    pub inner: Inner,
}

/// What sending needs to know of the packet.
#[derive(Clone, Copy)]
pub struct Load {
    pub v4: bool,
    pub ecn: u8,
    pub entropy: Entropy,
    /// The longest IP packet in it.
    pub longest: usize,
    /// The decision came from `FLOWS`.
    pub fast: bool,
}

/// What delivering needs to know of a tunnel packet.
#[derive(Clone, Copy)]
pub struct Inner {
    /// Where its Ethernet header starts; 0 if the kernel took it out already.
    pub start: usize,
    pub v4: bool,
    /// ECN bits of both headers.
    pub ecn: u8,
    pub outer_ecn: u8,
    pub outer_v4: bool,
    /// The decision came from `FLOWS`.
    pub fast: bool,
}

/// `Arrival::host` of a frame from a trusted external VTEP, until its source is checked. No FDB entry has this peer number.
pub const EXTERNAL_VTEP: u32 = u32::MAX - 2;
