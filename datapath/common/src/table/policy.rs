//! Map keys and values of policy and functions.

use super::Address;

layouts! {
    /// Key of `HOPS`, `FLOODS` and `AUDITS`.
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
        /// 1 plus the most established connections that it may have on this host, or 0 without a quota.
        connections: u32,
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

    /// Key of `GROUPS`.
    GroupsKey {
        /// The rule set.
        set: u32,
        /// `SIDE_SUBJECT` or `SIDE_PEER`.
        side: u16,
        /// The position of this [`GroupList`] among those of the identity, from 0.
        chunk: u16,
        /// An endpoint's identity, or 0 for whatever is no endpoint.
        identity: u64,
    }

    /// Key of `RULES`. All fields but the last name a list of rules in evaluation order.
    RuleKey {
        /// The rule set.
        set: u32,
        /// `Rule::subject`.
        subject: u32,
        /// `Rule::peer`, or `PrefixPeer::peer` for a prefix.
        peer: u32,
        /// `SERVICE_ANY`, or a result of [`service`].
        service: u32,
        /// The position in the list, from 0.
        position: u32,
    }

    /// Value of `RULES`.
    IndexedRule {
        /// The rule. The key has already matched its subject and peer.
        rule: Rule,
        /// Its position among all rules of its direction.
        index: u32,
        /// `RULE_*`.
        flags: u32,
    }

    /// Value of `RULE_PREFIXES`. The key has the rule set in place of a router, and [`prefix_family`] as its family.
    PrefixPeer {
        /// The `RuleKey::peer` of the rules for this prefix.
        peer: u32,
        /// The length of the key, so that the search can continue with shorter prefixes.
        length: u32,
    }

    /// A policy rule.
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
        /// The prefix length of `address`, or `IN_ADDRESS_SET` or `BY_DNS_NAME` if `peer` is `ANY`.
        prefix_length: u32,
        /// The prefix of the remote end.
        address: Address,
    }
}

/// `Domain::flags`: the default policy is allow.
pub const DOMAIN_ALLOW: u32 = 1;
/// `Domain::flags`: the second word of [`Groups`] is the valid one.
pub const DOMAIN_SECOND_IDENTITY: u32 = 2;
/// `Domain::flags`: tunnels copy the inner DSCP.
pub const DOMAIN_INHERITS_DSCP: u32 = 4;
/// `Domain::flags`: connections are recorded in `HISTORY`.
pub const DOMAIN_HISTORY: u32 = 8;
/// From this bit up, `Domain::flags` holds the fixed DSCP of the domain's tunnels.
pub const DOMAIN_DSCP_SHIFT: u32 = 26;
/// An endpoint's identity, which `GROUPS` maps to its selector groups. It stands in each of the first two words, and the
/// domain says which one is valid, so that the identities of many endpoints can change at the same instant.
pub type Groups = [u64; 4];
/// Value of `GROUPS`: the subjects or peers of the rules that can match an identity, up to [`GROUPS_END`].
pub type GroupList = [u16; 16];
/// Follows the last member of a [`GroupList`].
pub const GROUPS_END: u16 = 0xfffc;
/// `GroupsKey::side`: the local end of a connection.
pub const SIDE_SUBJECT: u16 = 0;
/// `GroupsKey::side`: the other end.
pub const SIDE_PEER: u16 = 1;
/// `RuleKey::service` of the list that every packet must search.
pub const SERVICE_ANY: u32 = 0;
/// `IndexedRule::flags`: it is the last of its list.
pub const RULE_LAST: u32 = 1;
/// `IndexedRule::flags`: the same subject and peer have further lists for single ports.
pub const RULE_PORT_LISTS: u32 = 2;
/// The port of a fragment that overtook its first one.
pub const UNKNOWN_PORT: u32 = u32::MAX;

/// The `RuleKey::service` of the rules for one port, which may be [`UNKNOWN_PORT`].
#[must_use]
#[inline(always)]
pub const fn service(protocol: u32, port: u32) -> u32 {
    1 << 31 | protocol << 17 | port & 0x1_ffff
}

/// The family in a key of `RULE_PREFIXES`. It includes the rules' subject.
#[must_use]
#[inline(always)]
pub const fn prefix_family(subject: u32, v4: bool) -> [u8; 4] {
    (subject << 8 | if v4 { 4 } else { 6 }).to_be_bytes()
}

/// The wildcard for `Rule::subject`, `Rule::peer` and `Rule::protocol`.
pub const ANY: u16 = 0xffff;
/// `Rule::peer`: an IPv4 prefix.
pub const PREFIX4: u16 = 0xfffe;
/// `Rule::peer`: an IPv6 prefix.
pub const PREFIX6: u16 = 0xfffd;
/// `Rule::prefix_length`: the remote end must be in `RULE_PREFIXES`, under the subject in the first word of `Rule::address`.
pub const IN_ADDRESS_SET: u32 = 256;
/// `Rule::prefix_length`: the remote end must be in `DNS_GRANTS`, under the ID in the first two words of `Rule::address`.
pub const BY_DNS_NAME: u32 = 257;
/// In `RULE_PREFIXES`, the subjects from here on stand for address sets. All groups are below it.
pub const FIRST_ADDRESS_SET: u32 = 0x8000;
/// `Rule::protocol`: ICMP over IPv4, ICMPv6 over IPv6.
pub const ICMP_OF_FAMILY: u16 = 0xfffe;
/// `Rule::action`: allow the connection.
pub const ACTION_ALLOW: u16 = 1;
/// `Rule::action`: deny the connection.
pub const ACTION_DENY: u16 = 2;
/// `Rule::action`: only count the packet.
pub const ACTION_AUDIT: u16 = 3;
/// `Rule::action`: deny the connection, and tell its sender.
pub const ACTION_REJECT: u16 = 4;
