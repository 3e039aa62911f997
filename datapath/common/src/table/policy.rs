//! Map keys and values of policy and functions.

use super::Address;

layouts! {
    /// Key of `HOPS`, `RULES` and `FLOODS`.
    MemberKey {
        /// The set's ID. Sets are immutable: a change replaces the whole set.
        set: u32,
        /// The position in the set, from 0.
        index: u32,
    }

    /// Value of `DOMAINS`, keyed by the domain's local ID.
    Domain {
        /// `DOMAIN_*`.
        flags: u32,
        /// The domain's slot in `GENERATIONS`, which is incremented when its rules or routes change.
        slot: u32,
        /// The rule set for connections that an endpoint opens.
        egress: u32,
        /// The number of egress rules.
        egress_rules: u32,
        /// The rule set for connections that an endpoint receives.
        ingress: u32,
        /// The number of ingress rules.
        ingress_rules: u32,
        /// The functions for a flow's first packet, as first slot in `CHAIN` << 8 | count; 0 if none.
        chain_flow: u32,
        /// The functions for every packet, encoded like `chain_flow`.
        chain_packet: u32,
    }

    /// Value of `FUNCTIONS` (key: slot of `CHAIN`): a third-party function.
    Function {
        /// The domain it was loaded for.
        domain: u32,
        /// `FUNCTION_*`.
        flags: u32,
        /// How often it returned no verdict or an invalid one.
        failures: u64,
        /// First bytes of the SHA-256 of its object file.
        digest: [u8; 16],
        /// Its name, padded with zeros.
        name: [u8; 64],
    }

    /// Value of `RULES`.
    Rule {
        /// The policy's position in the order of evaluation.
        policy: u32,
        /// The index of this rule's version among the policy's conflicting versions.
        version: u16,
        /// The number of versions that the policy has.
        versions: u16,
        /// The selector group of the local endpoint, or `ANY`.
        subject: u16,
        /// The selector group of the remote end, or `ANY`, `PREFIX4` or `PREFIX6`.
        peer: u16,
        /// The IP protocol number, `ANY` or `ICMP_OF_FAMILY`.
        protocol: u16,
        /// `ACTION_*`.
        action: u16,
        /// The lowest destination port; for ICMP, type << 8 | code.
        port_low: u16,
        /// The highest destination port, encoded like `port_low`.
        port_high: u16,
        /// The prefix length of `address`.
        prefix_length: u32,
        /// The prefix of the remote end.
        address: Address,
    }
}

/// `Domain::flags`: the default policy is allow.
pub const DOMAIN_ALLOW: u32 = 1;
/// A bit set of selector groups: group `g` is bit `g % 64` of word `g / 64`.
pub type Groups = [u64; 4];
/// The wildcard for `Rule::subject`, `Rule::peer` and `Rule::protocol`.
pub const ANY: u16 = 0xffff;
/// `Rule::peer`: an IPv4 prefix.
pub const PREFIX4: u16 = 0xfffe;
/// `Rule::peer`: an IPv6 prefix.
pub const PREFIX6: u16 = 0xfffd;
/// `Rule::protocol`: ICMP over IPv4, ICMPv6 over IPv6.
pub const ICMP_OF_FAMILY: u16 = 0xfffe;
/// `Rule::action`: allow the connection.
pub const ACTION_ALLOW: u16 = 1;
/// `Rule::action`: deny the connection.
pub const ACTION_DENY: u16 = 2;
/// `Rule::action`: only count the packet.
pub const ACTION_AUDIT: u16 = 3;
