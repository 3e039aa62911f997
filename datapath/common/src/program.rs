//! The programs and their places: ours in the program array `PROGRAMS`, functions of domains in `CHAIN`.

/// Slots of the program array `PROGRAMS` that the stubs call.
pub const SLOT_FROM_ENDPOINT: u32 = 0;
/// See [`SLOT_FROM_ENDPOINT`].
pub const SLOT_TO_ENDPOINT: u32 = 1;
/// See [`SLOT_FROM_ENDPOINT`].
pub const SLOT_FROM_UNDERLAY: u32 = 2;
/// Pipeline stage: parsing and anti-spoofing of a workload's frame.
pub const SLOT_SLOW_ENDPOINT: u32 = 3;
/// Pipeline stage: outer headers, from the underlay or a tunnel device.
pub const SLOT_SLOW_UNDERLAY: u32 = 4;
/// ICMP errors and the router's own answers.
pub const SLOT_ROUTER: u32 = 5;
/// Copies of group frames.
pub const SLOT_FLOOD: u32 = 6;
/// What goes into the kernel's tunnel device.
pub const SLOT_TO_DEVICE: u32 = 7;
/// What an external interface receives.
pub const SLOT_FROM_OUTSIDE: u32 = 8;
/// Pipeline stage: gateway steering, DNAT and SNAT.
pub const SLOT_TRANSLATE: u32 = 9;
/// Output of flows with `FLOW_EDGE`.
pub const SLOT_EMIT: u32 = 10;
/// Pipeline stage: the domain's functions.
pub const SLOT_CHAIN: u32 = 11;
/// Pipeline stage: conntrack lookup, switching or routing, and policy.
pub const SLOT_FORWARD: u32 = 12;
/// Pipeline stage: conntrack commit and output.
pub const SLOT_COMMIT: u32 = 13;
/// What the kernel's tunnel devices took out of tunnels.
pub const SLOT_FROM_DEVICE: u32 = 14;
/// Pipeline stage: parsing and anti-spoofing of a tunnelled frame.
pub const SLOT_INGRESS: u32 = 15;
/// Runs one leg of a chain.
pub const SLOT_STEPS: u32 = 16;
/// Carries packets to and from appliances and mirror targets.
pub const SLOT_DETOUR: u32 = 18;
/// Alias of [`SLOT_CHAIN`].
pub const SLOT_CHAIN_FLOOD: u32 = SLOT_CHAIN;
/// Alias of [`SLOT_CHAIN`].
pub const SLOT_CHAIN_ENDPOINT: u32 = SLOT_CHAIN;
/// Alias of [`SLOT_CHAIN`].
pub const SLOT_CHAIN_UNDERLAY: u32 = SLOT_CHAIN;
/// Alias of [`SLOT_SLOW_UNDERLAY`].
pub const SLOT_SLOW_DEVICE: u32 = SLOT_SLOW_UNDERLAY;
/// How many slots a bank has. The first bank's are those that the stubs call; all other programs of a load stand in the
/// bank that the load before did not use, so that no program ever calls one of another load.
pub const SLOTS: u32 = 16;

/// A program's index in `PROGRAMS`. That map stays pinned across upgrades and cannot grow, so slots beyond a bank borrow the
/// second bank's places of the stubs' programs, which are never used.
#[must_use]
#[inline(always)]
pub const fn banked(bank: u32, slot: u32) -> u32 {
    match slot {
        SLOT_STEPS if bank != 0 => SLOTS + SLOT_TO_ENDPOINT,
        SLOT_DETOUR if bank != 0 => SLOTS + SLOT_TO_DEVICE,
        _ => bank + slot,
    }
}

/// The program of each slot that is in use. In the order of filling: who is called comes first.
pub const SLOT_PROGRAMS: [(u32, &str); 18] = [
    (SLOT_ROUTER, "router"),
    (SLOT_FLOOD, "flood"),
    (SLOT_EMIT, "emit"),
    (SLOT_DETOUR, "detour"),
    (SLOT_STEPS, "steps"),
    (SLOT_COMMIT, "commit"),
    (SLOT_CHAIN, "chain"),
    (SLOT_FORWARD, "forward"),
    (SLOT_TRANSLATE, "translate"),
    (SLOT_INGRESS, "ingress"),
    (SLOT_SLOW_ENDPOINT, "egress"),
    (SLOT_SLOW_UNDERLAY, "vtep"),
    (SLOT_FROM_ENDPOINT, "from_endpoint"),
    (SLOT_TO_ENDPOINT, "to_endpoint"),
    (SLOT_FROM_UNDERLAY, "from_underlay"),
    (SLOT_FROM_DEVICE, "from_device"),
    (SLOT_TO_DEVICE, "to_device"),
    (SLOT_FROM_OUTSIDE, "from_outside"),
];

/// Slots of `CHAIN`.
pub const CHAIN_SLOTS: u32 = 16_384;
/// Most functions of a domain at one hook: the slots of one of its chains.
pub const CHAIN_LENGTH: u32 = 8;
/// `Function::flags`: where it fails, the packet goes on as if it had said so; else it is dropped.
pub const FUNCTION_OPEN: u32 = 1;
/// `Function::flags`: it is asked for each packet; else when a flow's way is decided.
pub const FUNCTION_PACKET: u32 = 2;
