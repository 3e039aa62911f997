//! Lowers a domain's policy to one rule set per direction.
//!
//! A set has the group lists of all identities, but only the rules whose subject matches a local endpoint. It keeps its
//! ID while identities and subjects come and go, because nothing refers to their entries until these are complete. Any
//! other change makes a new set, to which the domain switches in one write.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::{self as map, GroupsKey, SIDE_PEER, SIDE_SUBJECT};
use overlay::forwarding::{Direction, Forwarding, Group, Identity, Location};
use overlay::object::domain::DefaultPolicy;
use overlay::object::dscp::Dscp;

use super::rule_index::RuleIndex;
use super::rules::{self, GroupIds};
use super::{Inputs, flag};
use crate::table::registry::Tables;

/// How much of the policy an update covers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Extent<'a> {
    /// All of it. The map has the groups of identities besides those of the given FDB entries, and takes precedence.
    Whole(&'a BTreeMap<Identity, Option<BTreeSet<Group>>>),
    /// The rules are unchanged, so the subjects that stay installed are left out.
    Endpoints,
}

/// An identity's groups, and whether a local endpoint has it.
struct Membership<'a> {
    groups: &'a BTreeSet<Group>,
    is_local: bool,
}

/// Adds the domain's entry and its rule sets. The FDB entries must be in `tables` already.
pub(super) fn lower(wanted: &Forwarding, extent: Extent<'_>, inputs: &mut Inputs<'_>, tables: &mut Tables) {
    let number = inputs.ids.domain;
    let installed = inputs.installed.domains.get(&number).copied();
    let before = installed.unwrap_or(map::Domain::ZERO);
    let identities = identities(wanted, extent);
    let mut lower_direction = |direction, set| {
        let (list, ids) = rules::list(&wanted.rules, direction);
        let set_of = RuleSet {
            index: RuleIndex::new(list),
            ids,
            identities: &identities,
        };
        (set_of.add(set, extent, inputs, tables), set_of.index.len() as u32)
    };
    let (egress, egress_rules) = lower_direction(Direction::Egress, before.egress);
    let (ingress, ingress_rules) = lower_direction(Direction::Ingress, before.ingress);
    let dscp = wanted.dscp.map_or(0, |dscp| match dscp {
        Dscp::Inherit => map::DOMAIN_INHERITS_DSCP,
        Dscp::Fixed(number) => u32::from(number) << map::DOMAIN_DSCP_SHIFT,
    });
    let mut domain = map::Domain {
        flags: flag(wanted.default_policy == DefaultPolicy::Allow, map::DOMAIN_ALLOW)
            | dscp
            | flag(wanted.recording.is_some(), map::DOMAIN_HISTORY)
            | before.flags & map::DOMAIN_SECOND_IDENTITY,
        slot: map::slot::domain(number),
        egress,
        egress_rules,
        ingress,
        ingress_rules,
        connections: wanted.connection_quota.map_or(0, |it| it.saturating_add(1)),
        ..before
    };
    // One write can change either one identity or the rules. More must take effect together.
    let valid = usize::from(before.flags & map::DOMAIN_SECOND_IDENTITY != 0);
    let relabelled = tables.stations.iter().filter(|(key, new)| {
        inputs
            .installed
            .stations
            .get(key)
            .is_some_and(|old| old.groups[valid] != new.groups[valid])
    });
    if installed.is_some() && relabelled.count() > usize::from(domain == before) {
        domain.flags ^= map::DOMAIN_SECOND_IDENTITY;
    }
    tables.domains.insert(number, domain);
}

fn identities<'a>(wanted: &'a Forwarding, extent: Extent<'a>) -> BTreeMap<Identity, Membership<'a>> {
    static NO_GROUPS: BTreeSet<Group> = BTreeSet::new();
    let mut all = BTreeMap::from([(
        0,
        Membership {
            groups: &NO_GROUPS,
            is_local: true,
        },
    )]);
    if let Extent::Whole(current) = extent {
        let used = current
            .iter()
            .filter_map(|(identity, groups)| Some((*identity, groups.as_ref()?)));
        all.extend(used.map(|(identity, groups)| {
            (
                identity,
                Membership {
                    groups,
                    is_local: false,
                },
            )
        }));
    }
    for station in wanted.stations.values() {
        let first = Membership {
            groups: &station.groups,
            is_local: false,
        };
        all.entry(station.identity).or_insert(first).is_local |= station.place == Location::Here;
    }
    all
}

struct RuleSet<'a> {
    index: RuleIndex,
    ids: GroupIds,
    identities: &'a BTreeMap<Identity, Membership<'a>>,
}

impl RuleSet<'_> {
    /// Adds the set to `tables` and returns its ID: `installed` if that can be kept, and 0 without rules.
    fn add(&self, installed: u32, extent: Extent<'_>, inputs: &mut Inputs<'_>, tables: &mut Tables) -> u32 {
        if self.index.len() == 0 {
            return 0;
        }
        let all = inputs.rule_sets;
        let kept = match extent {
            Extent::Endpoints => Some(self.lower(installed, |it| all.rules_of(installed, it).next().is_none())),
            Extent::Whole(_) if installed == 0 => None,
            Extent::Whole(_) => Some(self.lower_whole(installed)).filter(|it| only_adds(installed, it, all)),
        };
        let set = if kept.is_some() {
            installed
        } else {
            inputs.set_ids.allocate()
        };
        let mut entries = kept.unwrap_or_else(|| self.lower_whole(set));
        tables.groups.append(&mut entries.groups);
        tables.rules.append(&mut entries.rules);
        tables.rule_prefixes.append(&mut entries.rule_prefixes);
        set
    }

    fn lower_whole(&self, set: u32) -> Tables {
        let mut tables = self.lower(set, |_| true);
        tables.rule_prefixes.extend(self.ids.address_set_entries(set));
        tables
    }

    fn lower(&self, set: u32, includes_subject: impl Fn(u16) -> bool) -> Tables {
        let lists = self.identities.iter().flat_map(|(&identity, member)| {
            let sides = [SIDE_PEER].into_iter().chain(member.is_local.then_some(SIDE_SUBJECT));
            sides.flat_map(move |side| {
                self.index.group_list(
                    GroupsKey {
                        set,
                        side,
                        chunk: 0,
                        identity,
                    },
                    self.ids.of(member.groups),
                )
            })
        });
        let mut tables = Tables {
            groups: lists.collect(),
            ..Tables::default()
        };
        let entries = self
            .index
            .entries(set, &tables.subjects(set).filter(|it| includes_subject(*it)).collect());
        (tables.rules, tables.rule_prefixes) = (entries.rules, entries.prefixes);
        tables
    }
}

/// Whether each identity and subject of `wanted` is either not installed, or installed with the same entries.
fn only_adds(set: u32, wanted: &Tables, installed: &Tables) -> bool {
    let mut lists = wanted.groups.iter();
    lists.all(|(key, list)| installed.groups.get(key).is_none_or(|it| it == list))
        && installed.address_sets_of(set).eq(wanted.address_sets_of(set))
        && BTreeSet::from_iter(wanted.subjects(set)).into_iter().all(|subject| {
            installed.rules_of(set, subject).next().is_none()
                || installed.rules_of(set, subject).eq(wanted.rules_of(set, subject))
                    && installed
                        .rule_prefixes_of(set, subject)
                        .eq(wanted.rule_prefixes_of(set, subject))
        })
}

/// Adds to `scope` the installed entries that an update with [`Extent::Endpoints`] may remove or rewrite: the group
/// lists of its identities and of the `retired` ones, and the subjects that have lost their last local endpoint.
pub(crate) fn extend_scope(
    scope: &mut Tables,
    installed: &Tables,
    wanted: &Tables,
    retired: impl Iterator<Item = Identity> + Clone,
) {
    for set in wanted.domains.values().flat_map(|it| [it.egress, it.ingress]) {
        scope.groups.extend(installed.side(set, SIDE_SUBJECT));
        let identities = wanted
            .side(set, SIDE_PEER)
            .map(|(key, _)| key.identity)
            .chain(retired.clone());
        scope
            .groups
            .extend(identities.flat_map(|it| installed.chunks(set, SIDE_PEER, it)));
        let [old, new] = [installed, wanted].map(|it| BTreeSet::from_iter(it.subjects(set)));
        for &subject in old.difference(&new) {
            scope.rules.extend(installed.rules_of(set, subject));
            scope.rule_prefixes.extend(installed.rule_prefixes_of(set, subject));
        }
    }
}
