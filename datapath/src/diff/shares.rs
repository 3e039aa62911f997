//! Keeps a domain within its share of the maps that all domains fill.

use std::collections::BTreeSet;

use datapath_common::{DOMAIN_ALLOW, Domain, PORT_APPLIANCE, SEGMENT_ENCRYPTED, SEGMENT_ENCRYPTED_ONLY};

use crate::error::Error;
use crate::table::registry::{Entry, Operation, Size, Tables};

/// Maps whose entries belong to the host, or of which a domain has only one.
const EXEMPT: [&str; 6] = [
    "PEERS",
    "VTEPS",
    "HOST_ROUTES",
    "LEARNED_ROUTES",
    "HOST_SHARES",
    "DOMAINS",
];

/// The most entries that a domain may hold while the other domains hold `others`: twice as many as stay free, not
/// counting a reserve of an eighth. The reserve guarantees 128 domains a minimum.
pub(crate) fn share(capacity: usize, others: usize) -> usize {
    (capacity.saturating_sub(capacity / 8 + others) * 2 / 3).max(capacity / 1024)
}

/// The entries before and after an update of one domain.
pub(crate) struct Growth<'a> {
    /// The entries of all domains.
    pub(crate) all: &'a Tables,
    /// The entries that the update covers.
    pub(crate) before: &'a Tables,
    pub(crate) after: &'a Tables,
}

impl Growth<'_> {
    /// Removes the insertions that exceed the domain's share, and returns [`Error::Full`] if there are any. A domain
    /// keeps what it has. `own` yields the sizes of all its installed entries, and is called only if a map is crowded.
    pub(crate) fn restrict(
        &self,
        capacities: &[Size],
        own: impl Fn() -> Vec<Size>,
        operations: &mut Vec<Operation>,
    ) -> Result<(), Error> {
        let (all, before, after) = (self.all.sizes(), self.before.sizes(), self.after.sizes());
        let (own, mut result) = (std::cell::LazyCell::new(own), Ok(()));
        for (
            index,
            &Size {
                table,
                entries: capacity,
            },
        ) in capacities.iter().enumerate()
        {
            let (total, growth) = (
                all[index].entries,
                after[index].entries.saturating_sub(before[index].entries),
            );
            if growth == 0 || EXEMPT.contains(&table) || total + growth <= capacity / 2 {
                continue;
            }
            let held = own[index].entries;
            let excess = growth.saturating_sub(share(capacity, total - held).saturating_sub(held));
            if excess > 0 {
                self.remove_insertions(table, excess, operations);
                result = result.and(Err(Error::Full { table }));
            }
        }
        result
    }

    /// A missing entry only makes its target unreachable. A set must be complete, so without it the update ends after
    /// its removals.
    fn remove_insertions(&self, table: &str, count: usize, operations: &mut Vec<Operation>) {
        let inserts =
            |it: &Operation| matches!(it, Operation::Put(it) if it.table() == table && !self.all.has(it.key()));
        if operations.iter().any(|it| inserts(it) && it.set_member().is_some()) {
            let (mut sets_begun, denials) = (false, deny_if_outdated(self.all, operations));
            operations.retain(|it| {
                sets_begun |= it.set_member().is_some();
                !sets_begun || matches!(it, Operation::Bump(_))
            });
            return operations.extend(denials);
        }
        let mut room = operations.iter().filter(|it| inserts(it)).count().saturating_sub(count);
        operations.retain(|it| !inserts(it) || room.checked_sub(1).inspect(|left| room = *left).is_some());
    }
}

/// Denies a domain's traffic if abandoning `operations` would leave its former policy, labels, encryption or appliance
/// ports in force. Otherwise a tenant could evade a change by exceeding its share.
pub(crate) fn deny_if_outdated(installed: &Tables, operations: &[Operation]) -> Vec<Operation> {
    const ENCRYPTION: u32 = SEGMENT_ENCRYPTED | SEGMENT_ENCRYPTED_ONLY;
    let outdated = operations.iter().filter_map(|operation| match *operation {
        Operation::Put(Entry::Domain(id, _)) => Some(id),
        Operation::Put(Entry::Segment(vni, new)) => {
            let old = installed.segments.get(&vni)?;
            (new.flags & !old.flags & ENCRYPTION != 0).then_some(old.domain)
        }
        Operation::Put(Entry::Station(key, new)) => {
            let domain = installed.segments.get(&key.vni)?.domain;
            (installed.stations.get(&key)?.groups != new.groups).then_some(domain)
        }
        Operation::Put(Entry::Port(ifindex, new)) => {
            let old = installed.ports.get(&ifindex)?;
            (new.flags & !old.flags & PORT_APPLIANCE != 0).then_some(old.domain)
        }
        _ => None,
    });
    let outdated = BTreeSet::from_iter(outdated).into_iter();
    let denials = outdated.filter_map(|id| {
        let old = installed.domains.get(&id)?;
        let denying = Domain {
            flags: old.flags & !DOMAIN_ALLOW,
            egress_rules: 0,
            ingress_rules: 0,
            ..*old
        };
        Some([Operation::Put(Entry::Domain(id, denying)), Operation::Bump(old.slot)])
    });
    denials.flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diff::diff;
    use crate::lower::sim::{lower_onto, routed};

    #[test]
    fn an_excess_of_routes_does_not_keep_an_outdated_policy_in_force() {
        let mut wanted = routed("red");
        wanted.default_policy = overlay::object::domain::DefaultPolicy::Allow;
        let mut installed = lower_onto(&Tables::default(), &wanted);
        installed.routes.clear();
        let rules_in_force = |wanted| {
            let after = lower_onto(&installed, wanted);
            let mut capacities = after.sizes();
            capacities
                .iter_mut()
                .for_each(|it| it.entries = if it.table == "ROUTES" { 0 } else { 4096 });
            let (growth, mut operations) = (
                Growth {
                    all: &installed,
                    before: &installed,
                    after: &after,
                },
                diff(&installed, &after),
            );
            assert!(
                growth
                    .restrict(&capacities, || installed.sizes(), &mut operations)
                    .is_err()
            );
            operations.into_iter().find_map(|it| match it {
                Operation::Put(Entry::Domain(_, it)) => {
                    Some((it.flags & DOMAIN_ALLOW, it.egress_rules + it.ingress_rules))
                }
                _ => None,
            })
        };
        let mut changed = wanted.clone();
        changed.rules.pop().expect("a rule");
        let (mut encrypted, mut relabelled) = (wanted.clone(), wanted.clone());
        encrypted.encryption = overlay::object::domain::Encryption::Required;
        relabelled.stations.values_mut().next().expect("an endpoint").identity += 1;
        assert_eq!(rules_in_force(&wanted), None);
        assert_eq!(
            [&changed, &encrypted, &relabelled].map(rules_in_force),
            [Some((0, 0)); 3]
        );
    }

    #[test]
    fn greedy_domains_leave_room_for_others() {
        let (capacity, mut total) = (65_536, 0);
        let shares = Vec::from_iter((0..128).map(|_| {
            let taken = share(capacity, total);
            total += taken;
            taken
        }));
        assert_eq!(shares[..3], [38_229, 12_743, 4248]);
        assert!(shares.iter().all(|it| *it >= 64) && total <= capacity, "{total}");
    }

    #[test]
    fn domains_that_together_fill_half_a_map_are_within_their_shares() {
        assert!((0..=32_768).all(|others| share(65_536, others) >= 32_768 - others));
    }
}
