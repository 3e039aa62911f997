//! Resolves drop counters to domain, endpoint and reason names.

use datapath_common::{Count, DropKey, Reason};
use overlay::name::{DomainName, EndpointName};

use crate::table::ids::Name;

/// The drop counters of one reason and endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropCount {
    /// Stable name of the reason.
    pub reason: &'static str,
    /// The domain, if it is known.
    pub domain: Option<DomainName>,
    /// The endpoint, if it is known.
    pub endpoint: Option<EndpointName>,
    /// Packets dropped since the maps were created.
    pub packets: u64,
    /// The total size of those packets.
    pub bytes: u64,
}

/// The stable names of all drop reasons, in numeric order.
pub fn reasons() -> impl Iterator<Item = &'static str> {
    Reason::ALL.iter().map(|reason| reason.name())
}

/// The name for a drop reason that a newer build counted and this one does not know.
const UNKNOWN: &str = "unknown";

pub(crate) fn named(key: DropKey, count: Count, name_of: impl Fn(u32) -> Option<Name>) -> DropCount {
    let endpoint = name_of(key.endpoint);
    let domain = name_of(key.domain).or_else(|| endpoint.clone());
    DropCount {
        reason: Reason::from_number(key.reason).map_or(UNKNOWN, Reason::name),
        domain: domain.map(|name| name.domain),
        endpoint: endpoint.and_then(|name| name.endpoint),
        packets: count.packets,
        bytes: count.bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::ids::LocalIds;

    #[test]
    fn drop_counters_resolve_known_names() {
        let (red, web) = ("red".parse().expect("a label"), "web".parse().expect("a label"));
        let name = |endpoint| Name {
            domain: DomainName::clone(&red),
            endpoint,
        };
        let numbers = LocalIds::from_iter([(1, name(None)), (2, name(Some(EndpointName::clone(&web))))]);
        let count = Count { packets: 3, bytes: 180 };
        let table = [
            (
                DropKey {
                    domain: 1,
                    endpoint: 2,
                    reason: 4,
                },
                "source_mac",
                Some(&red),
                Some(&web),
            ),
            (
                DropKey {
                    domain: 1,
                    endpoint: 0,
                    reason: 17,
                },
                "wrong_vtep",
                Some(&red),
                None,
            ),
            (
                DropKey {
                    domain: 0,
                    endpoint: 0,
                    reason: 15,
                },
                "unknown_vni",
                None,
                None,
            ),
            (
                DropKey {
                    domain: 9,
                    endpoint: 0,
                    reason: 9999,
                },
                UNKNOWN,
                None,
                None,
            ),
        ];
        for (key, reason, domain, endpoint) in table {
            let named = named(key, count, |id| numbers.name(id).cloned());
            assert_eq!(
                (named.reason, named.domain.as_ref(), named.endpoint.as_ref()),
                (reason, domain, endpoint)
            );
            assert_eq!((named.packets, named.bytes), (3, 180));
        }
    }
}
