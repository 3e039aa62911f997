//! Validation errors for the fields of an object.

use std::net::IpAddr;

use membership::id::Label;

use super::kinds::policy::PolicyError;
use super::kinds::router::RouterError;
use crate::types::prefix::Prefix;
use crate::types::subnet::Subnet;

/// Why a field's value is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// A list has too many items.
    #[error("at most {max} {what} are allowed, not {given}")]
    TooMany {
        /// The plural name of the items.
        what: &'static str,
        max: usize,
        given: usize,
    },
    #[error("expected a duration from 1h to 90d, such as 14d, not {0:?}; leave the field out to keep no history")]
    Retention(String),
    /// A text is too long.
    #[error("at most {max} characters are allowed, not {given}")]
    TooLong { max: usize, given: usize },
    /// Characters that would garble a terminal.
    #[error("control characters are not allowed")]
    ControlCharacter,
    /// A packet rate outside the supported range.
    #[error("the rate is 1 to 1000000 packets per second, not {0}")]
    Rate(u32),
    /// A number outside its range.
    #[error("expected a number from {0} to {1}, not {2}")]
    Range(u16, u16, u64),
    /// An invalid health check interval.
    #[error("expected a duration from 200ms to 1h, not {0:?}")]
    Interval(String),
    #[error("expected a duration from 1s to 24h, not {0:?}")]
    AffinityTimeout(String),
    #[error("a network needs at least one subnet, unless it has `allocateAddresses: false`")]
    NoSubnet,
    /// Two subnets of the same network overlap.
    #[error("{0} and {1} overlap")]
    SubnetsOverlap(Subnet, Subnet),
    /// An address in a range that workloads cannot use.
    #[error("{0} cannot be a workload's address: {1}")]
    Address(IpAddr, &'static str),
    #[error("{0} is listed twice")]
    AddressTwice(IpAddr),
    #[error("{0} is listed twice")]
    HostTwice(Label),
    /// An invalid label key.
    #[error(
        "a label's key is 1 to 63 characters of a-z, A-Z, 0-9, '.', '_', '-' and '/', with a letter or digit at both ends, not {0:?}"
    )]
    LabelKey(String),
    /// An invalid label value, with its key.
    #[error("a label's value is at most 63 characters of a-z, A-Z, 0-9, '.', '_' and '-', not {value:?} (of {key:?})")]
    LabelValue { key: String, value: String },
    /// An invalid label value whose key is not known.
    #[error("a label's value is at most 63 characters of a-z, A-Z, 0-9, '.', '_' and '-', not {0:?}")]
    NoLabelValue(String),
    /// A field is present but null.
    #[error("it is empty: give a value ({{}} selects everything), or omit an optional field")]
    Null,
    #[error("{0} is listed twice")]
    PrefixTwice(Prefix),
    /// An allowed address or prefix lies in a range that workloads cannot use.
    #[error("nothing can be sent from {0}: {1}")]
    Source(Prefix, &'static str),
    #[error("a route needs at least one next hop")]
    NoHop,
    #[error(transparent)]
    Policy(#[from] PolicyError),
    #[error(transparent)]
    Router(#[from] RouterError),
}

impl SpecError {
    /// Fails if `given` exceeds `max`.
    pub(super) fn limit(what: &'static str, max: usize, given: usize) -> Result<(), Self> {
        if given > max {
            Err(Self::TooMany { what, max, given })
        } else {
            Ok(())
        }
    }
}
