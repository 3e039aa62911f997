//! Validation errors for a SecurityPolicy.

use super::ports::PortRange;
use crate::types::prefix::Prefix;

/// Why a SecurityPolicy is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The policy has too many rules.
    #[error("at most {max} rules are allowed in both directions together, not {0}; split the policy", max = super::Rules::MAX)]
    Rules(usize),
    /// The priority is out of range.
    #[error("a priority is a number from 0 to 65535, not {0}")]
    Priority(u64),
    /// `to` in an ingress rule.
    #[error("ingress rules use `from`; `to` belongs in an egress rule")]
    ToInIngress,
    /// `from` in an egress rule.
    #[error("egress rules use `to`; `from` belongs in an ingress rule")]
    FromInEgress,
    /// A peer has no key, or several.
    #[error(
        "specify one of `selector`, `cidrs`, `addressSets` and `dnsNames` per rule; omit the field to match any peer"
    )]
    Peer,
    #[error(
        "expected a name such as api.example.org or \"*.example.org\", not {0:?}; `*` must be the whole first label, addresses belong in `cidrs`, and ports in `ports`"
    )]
    DnsName(String),
    #[error("`dnsNames` apply only to egress rules, because they match what the endpoint has looked up")]
    NamesInIngress,
    #[error(
        "`dnsNames` can only allow or audit, because a client could evade a denial by using the address; builtin/dns-filter blocks names"
    )]
    DenyByName,
    #[error(
        "`except` applies only to `cidrs`; to exclude endpoints, use a selector with NotIn, and otherwise an earlier rule"
    )]
    ExceptWithout,
    #[error("{0} in `except` must be a smaller part of one of the `cidrs`")]
    ExceptOutside(Prefix),
    /// The protocol is unknown.
    #[error("a protocol is any, tcp, udp, sctp, icmp, icmpv6 or a number from 0 to 255, not {0}")]
    Protocol(String),
    /// `ports` is set, but the protocol is not TCP, UDP or SCTP.
    #[error("`ports` apply only to tcp, udp and sctp; set `protocol`")]
    PortsWithout,
    /// An empty `ports` list is ambiguous: it could mean all ports or none.
    #[error("`ports` is empty; leave it out for all ports")]
    NoPorts,
    /// The text is neither a port nor a port range.
    #[error("a port is a number from 1 to 65535 or a range such as 8000-8999, not {0:?}")]
    Port(String),
    /// Two ranges have a port in common.
    #[error("{0} and {1} overlap")]
    PortsOverlap(PortRange, PortRange),
    /// An ICMP type or code is set for another protocol.
    #[error("`icmpType` and `icmpCode` apply only to protocol icmp")]
    IcmpWithout,
    #[error("`icmpCode` needs an `icmpType`")]
    CodeWithoutType,
    /// An ICMP type or code exceeds 255.
    #[error("{field} is a number from 0 to 255, not {given}")]
    Icmp {
        /// `icmpType` or `icmpCode`.
        field: &'static str,
        given: u64,
    },
    /// `In` or `NotIn` has no values.
    #[error("{0} needs at least one value")]
    NoValues(&'static str),
    /// `Exists` or `DoesNotExist` has values.
    #[error("{0} has no values")]
    Values(&'static str),
}
