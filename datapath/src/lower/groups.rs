//! Assigns a bit of the FDB entries' group bitmap to each policy group of a domain.
//!
//! Group numbers differ between compiles, and FDB entries change one at a time while rules switch atomically. To keep
//! rules and bitmaps consistent for every packet, a group keeps its bit only if its membership among the retained
//! entries is unchanged. Otherwise it gets a bit that no installed rule tests. One exception saves most of the work: if
//! the rules are unchanged and a single entry changes groups, only that entry is rewritten.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::{Groups, ROUTER};
use overlay::forwarding::{Direction, Forwarding, Group, Peer, Rule};

use super::{Inputs, rules};
use crate::table::registry::Tables;

/// The width of a group bitmap.
const BITS: u16 = 256;

/// Maps each group that the rules reference to its bit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct GroupBits(BTreeMap<Group, u16>);

impl GroupBits {
    /// The identity mapping: group N gets bit N.
    pub(super) fn identity(groups: impl IntoIterator<Item = Group>) -> Self {
        Self(
            groups
                .into_iter()
                .filter(|g| *g < BITS)
                .map(|group| (group, group))
                .collect(),
        )
    }

    pub(super) fn of(&self, group: Group) -> Option<u16> {
        self.0.get(&group).copied()
    }

    /// The bitmap for an FDB entry's groups. Groups that no rule references have no bit.
    pub(super) fn bitmap(&self, groups: &BTreeSet<Group>) -> Groups {
        let mut bits = [0; 4];
        groups
            .iter()
            .filter_map(|group| self.of(*group))
            .for_each(|bit| set(&mut bits, bit));
        bits
    }
}

/// Identifies an FDB entry by VNI and MAC address.
type StationId = (u32, [u8; 6]);

/// The FDB entries that exist both before and after an update, keyed by their installed bitmap and their new groups
/// (bit N for group N). The value is the first entry with that key, and whether other entries have the key too.
type Retained = BTreeMap<(Groups, Groups), (StationId, bool)>;

/// Chooses the bits for a full update.
pub(super) fn choose(wanted: &Forwarding, inputs: &Inputs<'_>) -> GroupBits {
    let groups = referenced(&wanted.rules);
    let stay = retained_entries(wanted, inputs, &groups);
    let by_rules = by_rules(&wanted.rules, inputs);
    let installed = inputs.installed.domains.get(&inputs.ids.domain);
    let default_stays = installed.is_some_and(|domain| domain.flags == rules::default_flags(wanted));
    if let Some(bits) = &by_rules
        && default_stays
        && changes_at_most(1, bits, &stay)
    {
        return bits.clone();
    }
    by_members(&groups, &stay, by_rules.as_ref(), inputs)
}

/// Chooses the bits for an incremental update, where `wanted` and `inputs` hold only some FDB entries. Returns `None`
/// if a full update is needed. If `previous` rules are replaced, the new ones must use the same groups, and no entry
/// may change groups.
pub(super) fn choose_incremental(
    wanted: &Forwarding,
    previous: Option<&[Rule]>,
    inputs: &Inputs<'_>,
) -> Option<GroupBits> {
    let groups = referenced(&wanted.rules);
    let bits = by_rules(previous.unwrap_or(&wanted.rules), inputs).filter(|bits| bits.0.keys().eq(&groups))?;
    let domain = inputs.installed.domains.get(&inputs.ids.domain)?;
    let stay = retained_entries(wanted, inputs, &groups);
    (domain.flags == rules::default_flags(wanted) && changes_at_most(previous.is_none().into(), &bits, &stay))
        .then_some(bits)
}

/// The groups that the rules reference.
fn referenced(rules: &[Rule]) -> BTreeSet<Group> {
    let groups = rules.iter().flat_map(|rule| {
        let peer = match rule.peer {
            Peer::Group(group) => Some(group),
            Peer::Any | Peer::Prefix(_) => None,
        };
        [rule.subject, peer]
    });
    groups.flatten().collect()
}

fn retained_entries(wanted: &Forwarding, inputs: &Inputs<'_>, groups: &BTreeSet<Group>) -> Retained {
    let same = GroupBits::identity(groups.iter().copied());
    let stations = wanted.stations.iter();
    let comes: BTreeMap<StationId, Groups> = stations
        .map(|((vni, mac), station)| ((vni.get(), mac.octets()), same.bitmap(&station.groups)))
        .collect();
    let installed = inputs.installed;
    let is_mine = |vni: u32| {
        installed
            .segments
            .get(&vni)
            .is_some_and(|s| s.domain == inputs.ids.domain)
    };
    let mut stay = Retained::new();
    for (key, value) in &installed.stations {
        let station = (key.vni, key.mac);
        if let Some(comes) = comes.get(&station)
            && value.peer != ROUTER
            && is_mine(key.vni)
        {
            let (first, are_more) = stay.entry((value.groups, *comes)).or_insert((station, false));
            *are_more |= *first != station;
        }
    }
    stay
}

/// The bit assignment under which the desired rules equal the installed ones, if there is one.
fn by_rules(wanted: &[Rule], inputs: &Inputs<'_>) -> Option<GroupBits> {
    let domain = inputs.installed.domains.get(&inputs.ids.domain)?;
    let same = GroupBits::identity(referenced(wanted));
    let (mut bits, mut given) = (BTreeMap::new(), BTreeMap::new());
    let mut agree = |group: u16, bit: u16| {
        if group >= BITS || bit >= BITS {
            return group == bit;
        }
        *bits.entry(group).or_insert(bit) == bit && *given.entry(bit).or_insert(group) == group
    };
    for (direction, set) in [(Direction::Egress, domain.egress), (Direction::Ingress, domain.ingress)] {
        let wanted = rules::list(wanted, direction, &same)?;
        let installed = inputs.installed.rules_of(set);
        if wanted.len() != installed.len() {
            return None;
        }
        for (new, old) in wanted.iter().zip(&installed) {
            let named = datapath_common::Rule {
                subject: old.subject,
                peer: old.peer,
                ..*new
            };
            if named != *old || !agree(new.subject, old.subject) || !agree(new.peer, old.peer) {
                return None;
            }
        }
    }
    Some(GroupBits(bits))
}

/// Whether this assignment changes the bitmaps of at most `most` FDB entries. `most` is 0 or 1.
fn changes_at_most(most: usize, bits: &GroupBits, stay: &Retained) -> bool {
    let mut tested = [0; 4];
    bits.0.values().for_each(|bit| set(&mut tested, *bit));
    let mut changed = BTreeSet::new();
    for ((has, comes), (station, are_more)) in stay {
        let mut wanted = [0; 4];
        let groups = bits.0.iter().filter(|(group, _)| is_in(*comes, **group));
        groups.for_each(|(_, bit)| set(&mut wanted, *bit));
        if and(*has, tested) != wanted {
            changed.insert(*station);
            if *are_more {
                return false;
            }
        }
    }
    changed.len() <= most
}

fn by_members(groups: &BTreeSet<Group>, stay: &Retained, hint: Option<&GroupBits>, inputs: &Inputs<'_>) -> GroupBits {
    let mut free: BTreeSet<u16> = (0..BITS).collect();
    let mut bits = BTreeMap::new();
    let mut others = Vec::new();
    for group in groups {
        // The installed bits that are set in exactly this group's members.
        let fit = stay.keys().fold([u64::MAX; 4], |fit, (has, comes)| {
            let fits = if is_in(*comes, *group) {
                *has
            } else {
                has.map(|word| !word)
            };
            and(fit, fits)
        });
        let hinted = hint.and_then(|hint| hint.of(*group));
        let candidates = hinted.into_iter().chain([*group]).chain(free.iter().copied());
        match candidates
            .into_iter()
            .find(|bit| free.contains(bit) && is_in(fit, *bit))
        {
            Some(bit) => {
                free.remove(&bit);
                bits.insert(*group, bit);
            }
            None => others.push(*group),
        }
    }
    let mut used = tested_bits(inputs.installed);
    stay.keys().for_each(|(has, _)| used = or(used, *has));
    // Prefer unused bits. Reassigning a used one makes the domain deny all traffic during the update.
    let (unused, last): (Vec<u16>, Vec<u16>) = free.into_iter().partition(|bit| !is_in(used, *bit));
    bits.extend(others.into_iter().zip(unused.into_iter().chain(last)));
    GroupBits(bits)
}

/// The group bits that the rules in `tables` test.
pub(crate) fn tested_bits(tables: &Tables) -> Groups {
    let mut bits = [0; 4];
    for rule in tables.rules.values() {
        set(&mut bits, rule.subject);
        set(&mut bits, rule.peer);
    }
    bits
}

fn set(bits: &mut Groups, bit: u16) {
    if let Some(word) = bits.get_mut(usize::from(bit / 64)) {
        *word |= 1 << (bit % 64);
    }
}

fn is_in(bits: Groups, bit: u16) -> bool {
    bits.get(usize::from(bit / 64))
        .is_some_and(|word| word >> (bit % 64) & 1 == 1)
}

pub(crate) fn and(a: Groups, b: Groups) -> Groups {
    [a[0] & b[0], a[1] & b[1], a[2] & b[2], a[3] & b[3]]
}

pub(crate) fn or(a: Groups, b: Groups) -> Groups {
    [a[0] | b[0], a[1] | b[1], a[2] | b[2], a[3] | b[3]]
}

/// The bits of `a` that are not in `b`.
pub(crate) fn without(a: Groups, b: Groups) -> Groups {
    and(a, b.map(|word| !word))
}
