//! Map keys and values of policy and functions.

use super::Address;

layouts! {
    /// Key of `HOPS`, `RULES` and `FLOODS`.
    MemberKey {
        /// The set. A set is never changed: another one takes its place.
        set: u32,
        /// From 0.
        index: u32,
    }

    /// Value of `DOMAINS` (key: domain number).
    Domain {
        /// `DOMAIN_*`.
        flags: u32,
        /// Its slot of `GENERATIONS`: rules and routes.
        slot: u32,
        /// Set of the rules for connections that an endpoint opens.
        egress: u32,
        /// How many they are.
        egress_rules: u32,
        /// Set of the rules for connections that an endpoint receives.
        ingress: u32,
        /// How many they are.
        ingress_rules: u32,
        /// Functions that a flow's first packet passes: first slot of `CHAIN` << 8 | how many, 0 if none.
        chain_flow: u32,
        /// Functions that every packet passes, alike.
        chain_packet: u32,
    }

    /// Value of `FUNCTIONS` (key: slot of `CHAIN`): a third-party function.
    Function {
        /// The domain it was loaded for.
        domain: u32,
        /// `FUNCTION_*`.
        flags: u32,
        /// How often it gave no answer, or one that is none.
        failures: u64,
        /// First bytes of the SHA-256 of its object file.
        digest: [u8; 16],
        /// Its name, filled up with zeros.
        name: [u8; 64],
    }

    /// Value of `RULES`.
    Rule {
        /// Number of the policy, in the order of evaluation.
        policy: u32,
        /// Which of its concurrent versions, from 0.
        version: u16,
        /// How many versions it has.
        versions: u16,
        /// Group of the local end, or `ANY`.
        subject: u16,
        /// Group of the far end, or `ANY`, `PREFIX4`, `PREFIX6`.
        peer: u16,
        /// Protocol number, or `ANY`; `ICMP_OF_FAMILY`.
        protocol: u16,
        /// `ACTION_*`.
        action: u16,
        /// Lowest and highest destination port; for ICMP, type << 8 | code.
        port_low: u16,
        /// See `port_low`.
        port_high: u16,
        /// How many leading bits of `address` count.
        prefix_length: u32,
        /// Of the far end.
        address: Address,
    }
}

/// The domain allows what no rule denies.
pub const DOMAIN_ALLOW: u32 = 1;
/// Groups as bits: bit `g % 64` of word `g / 64`.
pub type Groups = [u64; 4];
/// Of `Rule::subject`, `Rule::peer` and `Rule::protocol`: all.
pub const ANY: u16 = 0xffff;
/// `Rule::peer`: an IPv4 prefix.
pub const PREFIX4: u16 = 0xfffe;
/// `Rule::peer`: an IPv6 prefix.
pub const PREFIX6: u16 = 0xfffd;
/// `Rule::protocol`: ICMP over IPv4, ICMPv6 over IPv6.
pub const ICMP_OF_FAMILY: u16 = 0xfffe;
/// `Rule::action`.
pub const ACTION_ALLOW: u16 = 1;
/// `Rule::action`.
pub const ACTION_DENY: u16 = 2;
/// `Rule::action`.
pub const ACTION_AUDIT: u16 = 3;
