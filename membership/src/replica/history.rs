//! Reconstructs the history of objects from the versions still known.
//!
//! A version's context lists every write to the object that its writer saw, so missing versions are detected, and the
//! affected times are reported as unknown. A context may also include the scope's garbage collection floor (see
//! `writer`). Those dots belong to other objects, and are not gaps if their versions are known.

use std::collections::{BTreeMap, BTreeSet};

use crate::record::hlc::Stamp;
use crate::record::signed::Signed;
use crate::record::{Dot, Intent, Key, VersionVector};

/// The known versions of the objects of one scope.
#[derive(Debug, Clone, Default)]
pub struct Timeline {
    /// Each object's versions, in ascending order of rank.
    objects: BTreeMap<Key, Vec<Signed<Intent>>>,
    /// The dots of all known versions.
    dots: BTreeSet<Dot>,
}

/// The state of an object at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Then<'a> {
    /// It was not yet written, or was deleted.
    Absent,
    /// This version was visible.
    Shown(&'a Signed<Intent>),
    /// A version that may have been visible is missing on this node.
    Unknown,
}

/// The effect of a version on its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// It created the object.
    Created,
    /// It overwrote the object, possibly with the same content.
    Changed,
    /// It deleted the object.
    Deleted,
}

/// One known version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The signed version.
    pub version: &'a Signed<Intent>,
    /// Its effect on the object.
    pub act: Act,
    /// Whether it replaced a version that is not known here.
    pub gap: bool,
}

impl Timeline {
    /// Builds the timeline from versions of one scope, ignoring duplicates.
    #[must_use]
    pub fn of(versions: impl IntoIterator<Item = Signed<Intent>>) -> Self {
        let (mut objects, mut known) = (BTreeMap::<Key, Vec<_>>::new(), BTreeSet::new());
        for version in versions {
            if known.insert(version.digest()) {
                objects.entry(version.value().key.clone()).or_default().push(version);
            }
        }
        for versions in objects.values_mut() {
            versions.sort_unstable_by_key(rank);
        }
        let all = objects.values().flatten();
        let dots = all.map(|version| version.value().dot).collect();
        Self { objects, dots }
    }

    /// The objects that have at least one known version.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.objects.keys()
    }

    /// All versions known, newest first.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry<'_>> {
        let mut entries: Vec<_> = self
            .objects
            .values()
            .flat_map(|versions| self.entries_of(versions))
            .collect();
        entries.sort_unstable_by_key(|entry| std::cmp::Reverse(rank(entry.version)));
        entries
    }

    /// The state of an object at `moment`, according to the writers' timestamps.
    #[must_use]
    pub fn at(&self, key: &Key, moment: Stamp) -> Then<'_> {
        let versions = self.objects.get(key).map(Vec::as_slice).unwrap_or_default();
        let (before, after) = versions.split_at(versions.partition_point(|version| version.value().stamp <= moment));
        if self.is_missing(before, after) {
            return Then::Unknown;
        }
        let is_dominated =
            |version: &Signed<Intent>| before.iter().any(|other| other.value().dominates(version.value()));
        match before.iter().rev().find(|version| !is_dominated(version)) {
            Some(shown) if shown.value().body.is_some() => Then::Shown(shown),
            Some(_) | None => Then::Absent,
        }
    }

    /// Whether a version in `after` replaced an unknown one, which may have been visible at the time in question.
    fn is_missing(&self, before: &[Signed<Intent>], after: &[Signed<Intent>]) -> bool {
        let mut replaced = VersionVector::default();
        before
            .iter()
            .for_each(|version| replaced.join(&version.value().context));
        let mut saw = after.iter().flat_map(|version| dots(&version.value().context));
        saw.any(|dot| !self.dots.contains(&dot) && !replaced.contains(dot))
    }

    /// The entries for one object's versions.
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
                None => Act::Deleted,
                Some(_) if gap || replaced.iter().any(changes) => Act::Changed,
                Some(_) => Act::Created,
            };
            Entry { version, act, gap }
        })
    }
}

/// Whether none of `others` dominates `version`.
fn is_latest(version: &Intent, others: &[&Intent]) -> bool {
    !others.iter().any(|other| other.dominates(version))
}

fn dots(context: &VersionVector) -> impl Iterator<Item = Dot> {
    context.0.iter().map(|(&writer, &counter)| Dot { writer, counter })
}

/// The order that decides which sibling is visible.
fn rank(version: &Signed<Intent>) -> impl Ord + use<> {
    (version.value().stamp, version.value().dot.writer, version.digest())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::batch::Batch;
    use crate::replica::Replica;
    use crate::sim::fixture::{Host, domain, stamp, write};

    /// Writes `K/a` at `millis` and returns the version.
    fn wants(host: &Host, replica: &mut Replica, millis: u64, text: Option<&str>) -> Signed<Intent> {
        let made = host.wants(replica, &domain("red"), millis, vec![write("a", text)]);
        match made.batch {
            Batch::Intents(batch) => batch.versions()[0].clone(),
            Batch::Facts(_) => unreachable!("expected an intent batch"),
        }
    }

    fn key() -> Key {
        Key::new("K", "a")
    }

    /// The object's content at each time: `-` if absent, `?` if unknown.
    fn told(timeline: &Timeline, moments: impl IntoIterator<Item = u64>) -> Vec<String> {
        let said = |moment| match timeline.at(&key(), stamp(moment)) {
            Then::Absent => "-".to_owned(),
            Then::Unknown => "?".to_owned(),
            Then::Shown(version) => {
                let body = version.value().body.as_ref().unwrap();
                String::from_utf8(body.bytes.to_vec()).unwrap()
            }
        };
        moments.into_iter().map(said).collect()
    }

    #[test]
    fn timeline_reports_visible_version_at_each_time() {
        let (host, mut replica) = (Host::new(1), Replica::default());
        let texts = [Some("1"), Some("2"), None, Some("4")];
        let versions: Vec<_> = (1..)
            .zip(texts)
            .map(|(at, text)| wants(&host, &mut replica, at * 10, text))
            .collect();
        let timeline = Timeline::of(versions.iter().rev().chain(&versions).cloned());
        assert_eq!(
            told(&timeline, [9, 10, 19, 20, 30, 39, 40, 99]),
            ["-", "1", "1", "2", "-", "-", "4", "4"]
        );
        let acts: Vec<_> = timeline.entries().iter().map(|entry| (entry.act, entry.gap)).collect();
        let all = [Act::Created, Act::Deleted, Act::Changed, Act::Created];
        assert_eq!(acts, all.map(|act| (act, false)));
        assert_eq!(timeline.keys().collect::<Vec<_>>(), [&key()]);
        assert_eq!(timeline.at(&Key::new("K", "b"), stamp(50)), Then::Absent);
    }

    /// The oldest version was trimmed, or the node was offline while a version was replaced.
    #[test]
    fn missing_versions_are_reported_as_unknown() {
        let (host, mut replica) = (Host::new(1), Replica::default());
        let [one, two, three] = [10, 20, 30].map(|at| wants(&host, &mut replica, at, Some(&at.to_string())));
        let forgotten = Timeline::of([two.clone(), three.clone()]);
        assert_eq!(told(&forgotten, [5, 15, 20, 30]), ["?", "?", "20", "30"]);
        let gaps = |timeline: &Timeline| timeline.entries().iter().map(|entry| entry.gap).collect::<Vec<_>>();
        assert_eq!(gaps(&forgotten), [false, true]);
        let away = Timeline::of([one, three]);
        assert_eq!(told(&away, [5, 10, 20, 30]), ["?", "?", "?", "30"]);
        assert_eq!(gaps(&away), [true, false]);
        assert_eq!(told(&Timeline::of([two]), [20, 99]), ["20", "20"]);
    }

    /// A new object's context includes the scope's floor, because peers may still have collected tombstones.
    #[test]
    fn gc_floor_in_causal_context_is_not_reported_as_missing_versions() {
        let (host, mut replica) = (Host::new(1), Replica::default());
        let writes = |replica: &mut Replica, name, millis, text| {
            let made = host.wants(replica, &domain("red"), millis, vec![write(name, text)]);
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
        let timeline = Timeline::of([other, gone, one]);
        assert_eq!(told(&timeline, [5, 25, 30]), ["-", "-", "1"]);
        let newest = timeline.entries()[0];
        assert_eq!((newest.act, newest.gap), (Act::Created, false));
    }

    #[test]
    fn highest_ranked_sibling_is_visible_until_resolved() {
        let (one, two) = (Host::new(1), Host::new(2));
        let (mut here, mut there) = (Replica::default(), Replica::default());
        let a = wants(&one, &mut here, 10, Some("a"));
        let b = wants(&two, &mut there, 20, Some("b"));
        let batch = crate::record::batch::IntentBatch::new(domain("red"), vec![b.clone()]).unwrap();
        here.merge(&Batch::Intents(batch)).unwrap();
        let c = wants(&one, &mut here, 30, Some("c"));
        let timeline = Timeline::of([a.clone(), b.clone(), c.clone()]);
        assert_eq!(told(&timeline, [5, 10, 20, 30]), ["-", "a", "b", "c"]);
        let acts: Vec<_> = timeline.entries().iter().map(|entry| entry.act).collect();
        assert_eq!(acts, [Act::Changed, Act::Created, Act::Created]);
        let half = Timeline::of([b, c]);
        assert_eq!(told(&half, [5, 20, 30]), ["?", "?", "c"], "a may have been visible");
    }
}
