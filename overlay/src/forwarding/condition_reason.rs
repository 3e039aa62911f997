//! The table of condition reasons. `deploy/guide/troubleshooting.md` explains each.

use self::Mentions::{OtherDomain, OwnDomain};

/// The domains whose objects a condition's message may name.
enum Mentions {
    OwnDomain,
    /// Users with a role see this text instead of the message.
    OtherDomain(&'static str),
}

const OLDER_OBJECT: &str =
    "an older object has its VNI or address; omit spec.vni, choose another address, or ask an admin";

macro_rules! reasons {
    ($($reason:ident: $mentions:expr,)+) => {
        /// The stable identifier of a condition.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ConditionReason {
            $($reason,)+
        }

        impl ConditionReason {
            /// Every reason.
            pub const ALL: &[Self] = &[$(Self::$reason),+];

            /// Its name in the API.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$reason => stringify!($reason),)+
                }
            }

            fn mentions(self) -> Mentions {
                match self {
                    $(Self::$reason => $mentions,)+
                }
            }
        }
    };
}

reasons! {
    // Networks
    NoVni: OwnDomain,
    VniConflict: OtherDomain(OLDER_OBJECT),
    VlanConflict: OtherDomain("an older network has its VLAN; ask an admin"),
    SubnetOverlap: OwnDomain,
    MtuTooLarge: OwnDomain,
    EvpnNotReady: OwnDomain,
    ExternalClaim: OwnDomain,
    ExternalIgnored: OwnDomain,
    // Endpoints
    NotAttached: OwnDomain,
    PortWaiting: OtherDomain("its interface or namespace is missing, not ready or in use; ask an admin"),
    NoNetwork: OwnDomain,
    NetworkDenied: OwnDomain,
    NoMac: OwnDomain,
    DuplicateMac: OwnDomain,
    MacOfRouter: OwnDomain,
    DuplicateAddress: OwnDomain,
    AddressLost: OwnDomain,
    AddressOutside: OwnDomain,
    AddressUnusable: OwnDomain,
    AddressPending: OwnDomain,
    AddressMissing: OwnDomain,
    PrefixOfOther: OwnDomain,
    PrefixOfGateway: OwnDomain,
    TooManySteps: OwnDomain,
    HostNotAllowed: OwnDomain,
    NoTunnel: OwnDomain,
    NoTunnelFamily: OwnDomain,
    // Routers, policies and domains
    NetworkJoined: OwnDomain,
    RouteShadowed: OwnDomain,
    HopMissing: OwnDomain,
    RouteUnreachable: OwnDomain,
    Conflict: OwnDomain,
    Unreadable: OwnDomain,
    DeniesAll: OwnDomain,
    NoAddressSet: OwnDomain,
    NoResolver: OwnDomain,
    ApplyUnfinished: OwnDomain,
    TooManyRules: OwnDomain,
    ShareExceeded: OwnDomain,
    NotEncrypted: OwnDomain,
    // Gateways, floating IPs and load balancers
    AddressConflict: OtherDomain(OLDER_OBJECT),
    NoRouter: OwnDomain,
    UnknownNode: OwnDomain,
    NodeNotReady: OwnDomain,
    NoRoutes: OwnDomain,
    NoActiveNode: OwnDomain,
    NodeDrained: OwnDomain,
    DrainedNodeActive: OwnDomain,
    UnknownEndpoint: OwnDomain,
    PortsExhausted: OwnDomain,
    NoBackend: OwnDomain,
    NoHealthyBackend: OwnDomain,
    // Chains
    NoFunction: OwnDomain,
    UntrustedSigner: OwnDomain,
    InvalidConfig: OwnDomain,
    PackageMissing: OwnDomain,
    LoadFailed: OwnDomain,
    OverBudget: OwnDomain,
    InstanceUnhealthy: OwnDomain,
}

impl ConditionReason {
    /// The reason with this name in the API.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.name() == name)
    }

    /// The text that replaces the message for users with a role, if the message may name another domain.
    #[must_use]
    pub fn redacted_message(self) -> Option<&'static str> {
        match self.mentions() {
            OwnDomain => None,
            OtherDomain(text) => Some(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_manual_lists_exactly_these_reasons() {
        let manual = include_str!("../../../deploy/guide/troubleshooting.md");
        let (_, conditions) = manual.split_once("\n## Conditions").unwrap();
        let first_cells = conditions.lines().filter_map(|row| row.split('|').nth(1));
        let listed = BTreeSet::from_iter(first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
        assert_eq!(listed, ConditionReason::ALL.iter().map(|it| it.name()).collect());
    }
}
