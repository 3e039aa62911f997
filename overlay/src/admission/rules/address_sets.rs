//! Checks a domain's address sets and the references to them.

use membership::id::Label;

use super::Check;
use super::refusal::Rule;
use crate::object::{AddressSetSpec, SecurityPolicySpec};

pub(super) const SETS_MAX: usize = 1000;
/// Of all sets together. Each direction's rules have a copy of their sets, and a second one while they change.
pub(super) const PREFIXES_MAX: usize = 50_000;

impl Check<'_> {
    pub(super) fn address_set(&mut self, index: usize, name: &Label, given: &AddressSetSpec) {
        let (stored, all) = (self.before.address_sets.get(name), &self.after.address_sets);
        let prefixes = all.values().map(|set| set.cidrs.len()).sum();
        if stored.is_none_or(|stored| stored.cidrs.len() < given.cidrs.len())
            && (all.len() > SETS_MAX || prefixes > PREFIXES_MAX)
        {
            let sets = all.len();
            self.refuse(index, "spec.cidrs", Rule::TooManyAddressSets { sets, prefixes });
        }
    }

    pub(super) fn address_set_references(&mut self, index: usize, given: &SecurityPolicySpec) {
        for (direction, peer, rules) in [
            ("ingress", "from", given.rules.ingress()),
            ("egress", "to", given.rules.egress()),
        ] {
            for (position, rule) in rules.iter().enumerate() {
                let mut names = rule.address_sets().iter();
                if let Some(missing) = names.find(|name| !self.after.address_sets.contains_key(*name)) {
                    let path = format!("spec.{direction}[{position}].{peer}.addressSets");
                    self.refuse(index, path, Rule::NoAddressSet(missing.clone()));
                }
            }
        }
    }
}
