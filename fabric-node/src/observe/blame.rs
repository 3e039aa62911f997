//! Searches a domain's history for the changes that explain a trace's verdict.

use std::collections::{BTreeMap, BTreeSet};

use membership::history::{Entry, ObjectState, Timeline};
use membership::hlc::Stamp;
use membership::id::Label;
use membership::record::{Intent, Key};
use membership::signed::Signed;
use overlay::cluster::Cluster;
use overlay::model::trace::{Check, Path};
use overlay::object::Kind;
use overlay::view::View;
use serde_json::Value;

use crate::api::types::Direction;
use crate::api::types::observe::{DecidingRule, ObjectChange};
use crate::display::rfc3339;
use crate::objects::history::spec;
use crate::objects::version;

/// Limit on the batches of writes that are undone while searching for a different verdict.
const UNDONE_MAX: usize = 64;

/// The history of the objects that a trace's paths depend on.
pub(super) struct Blame {
    domain: Label,
    timeline: Timeline,
}

impl Blame {
    pub(super) fn new(domain: Label, mut versions: Vec<Signed<Intent>>, paths: &[Path]) -> Self {
        let ends = paths
            .iter()
            .flat_map(|it| &it.checks)
            .flat_map(|it| it.ends.iter().flatten());
        let ends = BTreeSet::from_iter(ends.map(Label::as_str));
        versions.retain(|it| &*it.value().key.kind != Kind::Endpoint.as_str() || ends.contains(&*it.value().key.name));
        Self {
            domain,
            timeline: Timeline::new(versions),
        }
    }

    /// The write that introduced `rule` into the object, ignoring later edits of other rules. Without a rule, the
    /// object's last write.
    pub(super) fn origin(&self, key: &Key, rule: Option<&DecidingRule>) -> Option<ObjectChange> {
        let mut entries = self
            .timeline
            .entries()
            .into_iter()
            .filter(|it| it.version.value().key == *key);
        let newest = entries.next()?;
        let now = spec(newest.version.value())?;
        let has_rule = |then: Value| match rule.map(|it| (it.direction, it.index)) {
            None => false,
            Some((_, None)) => then["defaultPolicy"] == now["defaultPolicy"],
            Some((direction, Some(index))) => {
                let list = if direction == Direction::Egress {
                    "egress"
                } else {
                    "ingress"
                };
                then["appliesTo"] == now["appliesTo"]
                    && then[list]
                        .as_array()
                        .is_some_and(|it| it.contains(&now[list][usize::from(index)]))
            }
        };
        Some(change(
            &entries
                .take_while(|it| spec(it.version.value()).is_some_and(has_rule))
                .last()
                .unwrap_or(newest),
        ))
    }

    /// The latest write that reversed the policy verdict. The search stops at the last edit of a load balancer or
    /// floating IP on the `route`, because the connection may have had another destination before that.
    pub(super) fn reversal(&self, checks: &[Check], route: &[Key]) -> Option<ObjectChange> {
        let mut entries = self.timeline.entries();
        let kind = |it: &Entry<'_>| Kind::of_key(&it.version.value().key).map(|(kind, _)| kind);
        let redirects = |it: &&Entry<'_>| {
            matches!(kind(it), Some(Kind::LoadBalancer | Kind::FloatingIP)) && route.contains(&it.version.value().key)
        };
        let redirected = entries
            .iter()
            .find(redirects)
            .map_or(0, |it| it.version.value().stamp.millis);
        entries.retain(|it| {
            matches!(
                kind(it),
                Some(Kind::Domain | Kind::AddressSet | Kind::SecurityPolicy | Kind::Endpoint)
            )
        });
        let cluster = Cluster::default();
        let passes = |state: &BTreeMap<&Key, &Intent>| {
            Check::pass_in(
                checks,
                &View::of(&self.domain, state.values().copied(), [], &cluster, &|_| None)?,
            )
        };
        let mut state = BTreeMap::from_iter(
            entries
                .iter()
                .rev()
                .map(|it| (&it.version.value().key, it.version.value())),
        );
        let verdict = passes(&state)?;
        for batch in entries
            .chunk_by(|a, b| a.version.value().stamp.millis == b.version.value().stamp.millis)
            .take_while(|batch| batch[0].version.value().stamp.millis >= redirected)
            .take(UNDONE_MAX)
        {
            // A batch is atomic, so only a reversal that lasts to its end counts.
            let mut culprit = None;
            for entry in batch {
                let Intent { key, stamp, .. } = entry.version.value();
                match self.timeline.at(
                    key,
                    Stamp {
                        millis: stamp.millis.checked_sub(1)?,
                        logical: u32::MAX,
                    },
                ) {
                    ObjectState::Shown(earlier) => state.insert(key, earlier.value()),
                    ObjectState::Absent => state.remove(key),
                    ObjectState::Unknown => return None,
                };
                culprit = if passes(&state)? == verdict {
                    None
                } else {
                    culprit.or(Some(entry))
                };
            }
            if culprit.is_some() {
                return culprit.map(change);
            }
        }
        None
    }
}

fn change(entry: &Entry<'_>) -> ObjectChange {
    let intent = entry.version.value();
    ObjectChange {
        kind: intent.key.kind.to_string(),
        name: intent.key.name.to_string(),
        action: entry.act.into(),
        version: version::of_record(entry.version),
        author: intent.author.to_string(),
        stamp: rfc3339(intent.stamp),
    }
}
