//! The programs and their tail-call slots. Hooks are in the pinned array `PROGRAMS`, pipeline stages in `STAGES`, of
//! which each load creates its own, and the functions of domains in `CHAIN`.

/// Hook: frames that a workload sends.
pub const SLOT_FROM_ENDPOINT: u32 = 0;
/// Hook: frames sent to a workload's interface.
pub const SLOT_TO_ENDPOINT: u32 = 1;
/// Hook: packets that an underlay interface receives.
pub const SLOT_FROM_UNDERLAY: u32 = 2;
/// Pipeline stage: parsing and anti-spoofing of a workload's frame.
pub const SLOT_SLOW_ENDPOINT: u32 = 3;
/// Pipeline stage: outer headers, from the underlay or a tunnel device.
pub const SLOT_SLOW_UNDERLAY: u32 = 4;
/// Generates ICMP errors and the router's own replies.
pub const SLOT_ROUTER: u32 = 5;
/// Replicates BUM frames.
pub const SLOT_FLOOD: u32 = 6;
/// Hook: packets that enter the kernel's tunnel device.
pub const SLOT_TO_DEVICE: u32 = 7;
/// Hook: packets that an external interface receives.
pub const SLOT_FROM_OUTSIDE: u32 = 8;
/// Pipeline stage: packets from outside, and transit frames.
pub const SLOT_TRANSLATE: u32 = 9;
/// Output of flows with `FLOW_EDGE`.
pub const SLOT_EMIT: u32 = 10;
/// Pipeline stage: the domain's functions.
pub const SLOT_CHAIN: u32 = 11;
/// Pipeline stage: conntrack lookup, switching or routing, and policy.
pub const SLOT_FORWARD: u32 = 12;
/// Pipeline stage: conntrack commit and output.
pub const SLOT_COMMIT: u32 = 13;
/// Hook: packets that the kernel's tunnel devices have decapsulated.
pub const SLOT_FROM_DEVICE: u32 = 14;
/// Pipeline stage: parsing and anti-spoofing of a tunnelled frame.
pub const SLOT_INGRESS: u32 = 15;
/// Runs one [leg](crate::step) of a chain.
pub const SLOT_STEPS: u32 = 16;
/// Pipeline stage: translation lookup and DNAT, before routing.
pub const SLOT_DNAT: u32 = 17;
/// Carries packets to and from appliances and mirror targets.
pub const SLOT_DETOUR: u32 = 18;
/// Pipeline stage: SNAT, after the policy.
pub const SLOT_SNAT: u32 = 19;
/// Answers a TCP segment with a RST.
pub const SLOT_RESET: u32 = 20;
/// Tracks the host's own connections that use the ports of mode `host`.
pub const SLOT_HOST_NAT: u32 = 21;
/// Hands a rejected packet to the daemon.
pub const SLOT_REJECT: u32 = 22;
/// Pipeline stage: the megaflow cache.
pub const SLOT_MEGAFLOW: u32 = 23;
/// Hook: packets that an external interface sends. Releases up to 0.2 leave only this slot of `PROGRAMS` and slot 30
/// unused.
pub const SLOT_TO_OUTSIDE: u32 = 24;
/// The fast path of frames from a provider network.
pub const SLOT_FROM_PROVIDER: u32 = 25;
/// Pipeline stage: parsing and identification of such a frame's sender.
pub const SLOT_PROVIDER: u32 = 26;
/// Adds and removes the tags of trunks and VLAN veths.
pub const SLOT_TRUNK: u32 = 27;
/// Fragments a routed IPv4 packet.
pub const SLOT_FRAGMENT: u32 = 28;
/// Pipeline stage: the megaflow cache for translated connections.
pub const SLOT_MEGAFLOW_NAT: u32 = 29;
/// Alias of [`SLOT_CHAIN`].
pub const SLOT_CHAIN_FLOOD: u32 = SLOT_CHAIN;
/// Alias of [`SLOT_CHAIN`].
pub const SLOT_CHAIN_ENDPOINT: u32 = SLOT_CHAIN;
/// Alias of [`SLOT_CHAIN`].
pub const SLOT_CHAIN_UNDERLAY: u32 = SLOT_CHAIN;
/// Alias of [`SLOT_SLOW_UNDERLAY`].
pub const SLOT_SLOW_DEVICE: u32 = SLOT_SLOW_UNDERLAY;
/// Half the size of `PROGRAMS`. Releases up to 0.2 keep their stages in its two halves.
pub const SLOTS: u32 = 16;
/// The size of `STAGES`.
pub const STAGE_SLOTS: u32 = 64;

/// Whether the slot is a hook, which an attached stub program calls through `PROGRAMS`.
#[must_use]
pub const fn is_hook(slot: u32) -> bool {
    matches!(
        slot,
        SLOT_FROM_ENDPOINT
            | SLOT_TO_ENDPOINT
            | SLOT_FROM_UNDERLAY
            | SLOT_FROM_DEVICE
            | SLOT_TO_DEVICE
            | SLOT_FROM_OUTSIDE
            | SLOT_TO_OUTSIDE
    )
}

/// The name of the array that holds the slot.
#[must_use]
pub const fn program_array(slot: u32) -> &'static str {
    if is_hook(slot) { "PROGRAMS" } else { "STAGES" }
}

/// A stage's index in `PROGRAMS` in releases up to 0.2.
#[deprecated = "the stages are in `STAGES`, at their slots"]
#[must_use]
#[inline(always)]
pub const fn banked(bank: u32, slot: u32) -> u32 {
    match slot {
        SLOT_STEPS if bank != 0 => SLOTS + SLOT_TO_ENDPOINT,
        SLOT_DETOUR if bank != 0 => SLOTS + SLOT_TO_DEVICE,
        _ => bank + slot,
    }
}

/// The program of each slot that is in use.
pub const SLOT_PROGRAMS: [(u32, &str); 30] = [
    (SLOT_ROUTER, "router"),
    (SLOT_REJECT, "reject"),
    (SLOT_FLOOD, "flood"),
    (SLOT_EMIT, "emit"),
    (SLOT_DETOUR, "detour"),
    (SLOT_STEPS, "steps"),
    (SLOT_COMMIT, "commit"),
    (SLOT_CHAIN, "chain"),
    (SLOT_FORWARD, "forward"),
    (SLOT_TRANSLATE, "steer"),
    (SLOT_DNAT, "dnat"),
    (SLOT_SNAT, "snat"),
    (SLOT_RESET, "reset"),
    (SLOT_HOST_NAT, "host_nat"),
    (SLOT_INGRESS, "ingress"),
    (SLOT_SLOW_ENDPOINT, "egress"),
    (SLOT_SLOW_UNDERLAY, "vtep"),
    (SLOT_MEGAFLOW, "megaflow"),
    (SLOT_MEGAFLOW_NAT, "megaflow_nat"),
    (SLOT_FRAGMENT, "fragment"),
    (SLOT_TRUNK, "trunk"),
    (SLOT_PROVIDER, "provider"),
    (SLOT_FROM_PROVIDER, "from_provider"),
    (SLOT_FROM_ENDPOINT, "from_endpoint"),
    (SLOT_TO_ENDPOINT, "to_endpoint"),
    (SLOT_FROM_UNDERLAY, "from_underlay"),
    (SLOT_FROM_DEVICE, "from_device"),
    (SLOT_TO_DEVICE, "to_device"),
    (SLOT_FROM_OUTSIDE, "from_outside"),
    (SLOT_TO_OUTSIDE, "to_outside"),
];

/// The size of `CHAIN`.
pub const CHAIN_SLOTS: u32 = 16_384;
/// The maximum number of a domain's functions at one hook, and so the slots that one chain takes.
pub const CHAIN_LENGTH: u32 = 8;
/// `Function::flags`: fail open. If the function fails, the packet continues instead of being dropped.
pub const FUNCTION_OPEN: u32 = 1;
/// `Function::flags`: the function runs for every packet, not only when a flow takes the slow path.
pub const FUNCTION_PACKET: u32 = 2;
