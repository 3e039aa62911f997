//! Reconstructs the history of objects from the versions that this node still has.
//!
//! Each version lists, in its causal context, the earlier writes to the object that its writer had seen. That reveals
//! missing versions, and the object's state at the affected times is reported as unknown. A context may also list
//! writes to other objects, to supersede garbage-collected deletions (see `writer`). Such a write does not count as
//! missing if this node has its version.

use std::collections::{BTreeMap, BTreeSet};

pub use crate::compat::replica_history::*;
use crate::record::hlc::Stamp;
use crate::record::signed::Signed;
use crate::record::{Dot, Intent, Key, VersionVector};

/// The past and current versions that this node has of the objects in one domain, or of the cluster-wide objects.
#[derive(Debug, Clone, Default)]
pub struct Timeline {
    /// Each object's versions, oldest first by timestamp.
    objects: BTreeMap<Key, Vec<Signed<Intent>>>,
    /// The IDs (writer and counter) of all versions in `objects`.
    dots: BTreeSet<Dot>,
    /// The estimated times of the versions that were written with a wrong clock.
    corrections: BTreeMap<Dot, Stamp>,
}

/// The state of an object at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectState<'a> {
    /// The object had not been created yet, or had been deleted.
    Absent,
    /// The object had this version.
    Shown(&'a Signed<Intent>),
    /// The state is unknown, because this node lacks a version that the object may have had at that time.
    Unknown,
}

/// What a write did to its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// The write created the object.
    Created,
    /// The write replaced the object, possibly with the same content.
    Changed,
    /// The write deleted the object.
    Deleted,
}

/// One write in the history of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The version of the object that was written, with its signature.
    pub version: &'a Signed<Intent>,
    /// Whether the write created, changed or deleted the object.
    pub act: ChangeKind,
    /// Whether the write replaced a version that this node does not have.
    pub gap: bool,
}

impl Timeline {
    /// Builds the timeline from object versions in any order, ignoring duplicates. All must have the same `scope`.
    #[must_use]
    pub fn new(versions: impl IntoIterator<Item = Signed<Intent>>) -> Self {
        let (mut objects, mut known) = (BTreeMap::<Key, Vec<_>>::new(), BTreeSet::new());
        for version in versions {
            if known.insert(version.digest()) {
                objects.entry(version.value().key.clone()).or_default().push(version);
            }
        }
        let all = objects.values().flatten();
        let dots = all.map(|version| version.value().dot).collect();
        Self {
            objects,
            dots,
            corrections: BTreeMap::new(),
        }
        .sorted()
    }

    /// Dates each version from the future just after the writes that are known to precede it. Otherwise, a rollback to
    /// any time would undo it.
    #[must_use]
    pub fn corrected(mut self, now: Stamp) -> Self {
        let all = || self.objects.values().flatten().map(Signed::value);
        let (mut wrong, right): (Vec<_>, Vec<_>) = all().partition(|version| version.stamp.is_far_ahead_of(now));
        if wrong.is_empty() {
            return self;
        }
        let first = right.iter().map(|version| version.stamp).min().unwrap_or_default();
        let mut times = BTreeMap::from_iter(right.iter().map(|version| (version.dot, version.stamp)));
        wrong.sort_unstable_by_key(|version| (version.stamp, version.dot));
        for batch in wrong.chunk_by(|a, b| (a.stamp, a.dot.writer) == (b.stamp, b.dot.writer)) {
            let own = times
                .range(
                    Dot {
                        counter: 0,
                        ..batch[0].dot
                    }..batch[0].dot,
                )
                .next_back()
                .map(|(_, time)| time);
            let replaced = batch
                .iter()
                .flat_map(|version| dots(&version.context))
                .filter_map(|dot| times.get(&dot));
            let millis = match replaced.chain(own).max() {
                Some(earlier) => earlier.millis + 1,
                None => first.millis.saturating_sub(1),
            };
            let dated = batch.iter().map(|version| (version.dot, Stamp { millis, logical: 0 }));
            times.extend(dated.clone());
            self.corrections.extend(dated);
        }
        self.sorted()
    }

    /// When a version was written.
    #[must_use]
    pub fn time(&self, version: &Intent) -> Stamp {
        self.corrections.get(&version.dot).copied().unwrap_or(version.stamp)
    }

    fn sorted(mut self) -> Self {
        let mut objects = std::mem::take(&mut self.objects);
        for versions in objects.values_mut() {
            versions.sort_unstable_by_key(|version| self.rank(version));
        }
        Self { objects, ..self }
    }

    /// The sort key of versions. Of concurrent ones, the highest is visible.
    fn rank(&self, version: &Signed<Intent>) -> impl Ord + use<> {
        (self.time(version.value()), version.value().dot.writer, version.digest())
    }

    /// The keys of the objects that have at least one version in the timeline.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.objects.keys()
    }

    /// The writes to all objects in the timeline, newest first.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry<'_>> {
        let mut entries: Vec<_> = self
            .objects
            .values()
            .flat_map(|versions| self.entries_of(versions))
            .collect();
        entries.sort_unstable_by_key(|entry| std::cmp::Reverse(self.rank(entry.version)));
        entries
    }

    /// The state of an object at `moment`, according to the writers' timestamps.
    #[must_use]
    pub fn at(&self, key: &Key, moment: Stamp) -> ObjectState<'_> {
        let versions = self.objects.get(key).map(Vec::as_slice).unwrap_or_default();
        let (before, after) =
            versions.split_at(versions.partition_point(|version| self.time(version.value()) <= moment));
        if self.has_gap(before, after) {
            return ObjectState::Unknown;
        }
        let is_dominated =
            |version: &Signed<Intent>| before.iter().any(|other| other.value().dominates(version.value()));
        match before.iter().rev().find(|version| !is_dominated(version)) {
            Some(shown) if shown.value().body.is_some() => ObjectState::Shown(shown),
            Some(_) | None => ObjectState::Absent,
        }
    }

    /// Whether this node lacks a version that the object may have had at some time. `before` and `after` are the
    /// object's known versions up to and after that time.
    fn has_gap(&self, before: &[Signed<Intent>], after: &[Signed<Intent>]) -> bool {
        let mut replaced = VersionVector::default();
        before
            .iter()
            .for_each(|version| replaced.join(&version.value().context));
        let mut seen = after.iter().flat_map(|version| dots(&version.value().context));
        seen.any(|dot| !self.dots.contains(&dot) && !replaced.contains(dot))
    }

    /// Works out for each version of one object whether it created, changed or deleted the object.
    fn entries_of<'a>(&'a self, versions: &'a [Signed<Intent>]) -> impl Iterator<Item = Entry<'a>> {
        let known: BTreeMap<Dot, &Intent> = versions
            .iter()
            .map(|version| (version.value().dot, version.value()))
            .collect();
        versions.iter().map(move |version| {
            let context = &version.value().context;
            let replaced: Vec<&Intent> = dots(context).filter_map(|dot| known.get(&dot).copied()).collect();
            let is_replaced = |dot: Dot| replaced.iter().any(|older| older.context.contains(dot));
            let gap = dots(context).any(|dot| !self.dots.contains(&dot) && !is_replaced(dot));
            let changes = |older: &&Intent| is_latest(older, &replaced) && older.body.is_some();
            let act = match version.value().body {
                None => ChangeKind::Deleted,
                Some(_) if gap || replaced.iter().any(changes) => ChangeKind::Changed,
                Some(_) => ChangeKind::Created,
            };
            Entry { version, act, gap }
        })
    }
}

/// Whether none of `others` supersedes `version`.
fn is_latest(version: &Intent, others: &[&Intent]) -> bool {
    !others.iter().any(|other| other.dominates(version))
}

fn dots(context: &VersionVector) -> impl Iterator<Item = Dot> {
    context.0.iter().map(|(&writer, &counter)| Dot { writer, counter })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::batch::Batch;
    use crate::replica::Replica;
    use crate::sim::fixture::{Host, domain, stamp, write};

    /// Writes the test object at time `millis`, or deletes it if `text` is `None`. Returns the new version.
    fn write_version(host: &Host, replica: &mut Replica, millis: u64, text: Option<&str>) -> Signed<Intent> {
        let made = host.write_intents(replica, &domain("red"), millis, vec![write("a", text)]);
        match made.batch {
            Batch::Intents(batch) => batch.versions()[0].clone(),
            Batch::Facts(_) => unreachable!("expected an intent batch"),
        }
    }

    fn key() -> Key {
        Key::new("K", "a")
    }

    /// The test object's content at each of the given times: `-` if it was absent, `?` if that is unknown.
    fn contents_at(timeline: &Timeline, moments: impl IntoIterator<Item = u64>) -> Vec<String> {
        let content_at = |moment| match timeline.at(&key(), stamp(moment)) {
            ObjectState::Absent => "-".to_owned(),
            ObjectState::Unknown => "?".to_owned(),
            ObjectState::Shown(version) => {
                let body = version.value().body.as_ref().unwrap();
                String::from_utf8(body.bytes.to_vec()).unwrap()
            }
        };
        moments.into_iter().map(content_at).collect()
    }

    #[test]
    fn timeline_reports_visible_version_at_each_time() {
        let (host, mut replica) = (Host::new(1), Replica::default());
        let texts = [Some("1"), Some("2"), None, Some("4")];
        let versions: Vec<_> = (1..)
            .zip(texts)
            .map(|(at, text)| write_version(&host, &mut replica, at * 10, text))
            .collect();
        let timeline = Timeline::new(versions.iter().rev().chain(&versions).cloned());
        assert_eq!(
            contents_at(&timeline, [9, 10, 19, 20, 30, 39, 40, 99]),
            ["-", "1", "1", "2", "-", "-", "4", "4"]
        );
        let acts: Vec<_> = timeline.entries().iter().map(|entry| (entry.act, entry.gap)).collect();
        let all = [
            ChangeKind::Created,
            ChangeKind::Deleted,
            ChangeKind::Changed,
            ChangeKind::Created,
        ];
        assert_eq!(acts, all.map(|act| (act, false)));
        assert_eq!(timeline.keys().collect::<Vec<_>>(), [&key()]);
        assert_eq!(timeline.at(&Key::new("K", "b"), stamp(50)), ObjectState::Absent);
    }

    /// A node lacks a version if it trimmed it from its history, or was offline until the version was replaced.
    #[test]
    fn object_state_is_unknown_at_times_whose_version_is_missing() {
        let (host, mut replica) = (Host::new(1), Replica::default());
        let [one, two, three] = [10, 20, 30].map(|at| write_version(&host, &mut replica, at, Some(&at.to_string())));
        let forgotten = Timeline::new([two.clone(), three.clone()]);
        assert_eq!(contents_at(&forgotten, [5, 15, 20, 30]), ["?", "?", "20", "30"]);
        let gaps = |timeline: &Timeline| timeline.entries().iter().map(|entry| entry.gap).collect::<Vec<_>>();
        assert_eq!(gaps(&forgotten), [false, true]);
        let away = Timeline::new([one, three]);
        assert_eq!(contents_at(&away, [5, 10, 20, 30]), ["?", "?", "?", "30"]);
        assert_eq!(gaps(&away), [true, false]);
        assert_eq!(contents_at(&Timeline::new([two]), [20, 99]), ["20", "20"]);
    }

    /// A new object's first version lists earlier writes to other objects as seen, because peers may still store
    /// deletions that this node has garbage-collected. Those writes are not missing versions of the new object.
    #[test]
    fn earlier_writes_to_other_objects_are_not_reported_as_missing_versions() {
        let (host, mut replica) = (Host::new(1), Replica::default());
        let writes = |replica: &mut Replica, name, millis, text| {
            let made = host.write_intents(replica, &domain("red"), millis, vec![write(name, text)]);
            match made.batch {
                Batch::Intents(batch) => batch.versions()[0].clone(),
                Batch::Facts(_) => unreachable!("expected an intent batch"),
            }
        };
        let other = writes(&mut replica, "b", 10, Some("other"));
        let gone = writes(&mut replica, "b", 20, None);
        let dot = gone.value().dot;
        replica.set_floor(&domain("red"), VersionVector([(dot.writer, dot.counter)].into()));
        let one = writes(&mut replica, "a", 30, Some("1"));
        assert!(one.value().context.contains(dot), "the context includes the floor");
        let timeline = Timeline::new([other, gone, one]);
        assert_eq!(contents_at(&timeline, [5, 25, 30]), ["-", "-", "1"]);
        let newest = timeline.entries()[0];
        assert_eq!((newest.act, newest.gap), (ChangeKind::Created, false));
    }

    #[test]
    fn timeline_shows_the_later_of_two_concurrent_writes() {
        let (one, two) = (Host::new(1), Host::new(2));
        let (mut here, mut there) = (Replica::default(), Replica::default());
        let a = write_version(&one, &mut here, 10, Some("a"));
        let b = write_version(&two, &mut there, 20, Some("b"));
        let batch = crate::record::batch::IntentBatch::new(domain("red"), vec![b.clone()]).unwrap();
        here.merge(&Batch::Intents(batch)).unwrap();
        let c = write_version(&one, &mut here, 30, Some("c"));
        let timeline = Timeline::new([a.clone(), b.clone(), c.clone()]);
        assert_eq!(contents_at(&timeline, [5, 10, 20, 30]), ["-", "a", "b", "c"]);
        let acts: Vec<_> = timeline.entries().iter().map(|entry| entry.act).collect();
        assert_eq!(acts, [ChangeKind::Changed, ChangeKind::Created, ChangeKind::Created]);
        let half = Timeline::new([b, c]);
        assert_eq!(
            contents_at(&half, [5, 20, 30]),
            ["?", "?", "c"],
            "a may have been visible"
        );
    }
}
