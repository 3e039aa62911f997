//! Writes one rule set into unpinned maps, for the packet tests.

use std::collections::BTreeMap;

use crate::bpf::maps::elements;
use crate::error::Error;
use crate::lower::rule_index::RuleIndex;
use crate::table::registry::MapKey as _;

impl RuleIndex {
    /// Writes the whole set. `groups` has each identity's groups.
    pub fn write(&self, ebpf: &aya::Ebpf, set: u32, groups: &BTreeMap<u64, Vec<u16>>) -> Result<(), Error> {
        let tables = self.tables(set, groups);
        let prefixes = Vec::from_iter(
            tables
                .rule_prefixes
                .into_iter()
                .map(|(key, peer)| (key.into_raw(), peer)),
        );
        let written = [
            elements(ebpf, "GROUPS")?.put(&Vec::from_iter(tables.groups)),
            elements(ebpf, "RULES")?.put(&Vec::from_iter(tables.rules)),
            elements(ebpf, "RULE_PREFIXES")?.put(&prefixes),
        ];
        written
            .into_iter()
            .try_for_each(|it| it.map_err(|stopped| stopped.error))
    }
}
