//! The history of objects, and the state of a domain at a past time.

use std::collections::{BTreeMap, BTreeSet};

use membership::history::{Entry, ObjectState, Timeline};
use membership::hlc::Stamp;
use membership::id::{Label, NodeId, Scope};
use membership::record::{Body, Digest, Intent, Key};
use membership::replica::Siblings;
use membership::signed::Signed;
use overlay::object::{Kind, Spec};
use serde_json::Value;

use super::version;
use crate::api::types::changes::{Diff, History, HistoryEntry, ObjectDiff, Side, VersionState};
use crate::api::types::error::ApiError;
use crate::api::types::moment::{Moment, end_of};
use crate::display::{domain_not_found, node_names, rfc3339, title};
use crate::reconcile::views::ViewReader;
use crate::wallclock;

/// Limit on the encoded size of the objects in one response. Their JSON is a few times larger.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// The known versions of a domain's objects.
pub(crate) async fn timeline(view_reader: &ViewReader, domain: &Label) -> Result<Timeline, ApiError> {
    let versions = view_reader.membership.history(&scope(domain)).await?;
    if versions.is_empty() && !view_reader.has_records(domain) {
        return Err(domain_not_found(domain));
    }
    Ok(Timeline::new(versions).corrected(view_reader.membership.stamp()))
}

/// Versions of a domain's objects, newest first.
pub(crate) async fn history(
    view_reader: &ViewReader,
    domain: &Label,
    (kind, name): (Option<Kind>, Option<&Label>),
    limit: usize,
) -> Result<History, ApiError> {
    let (timeline, names) = (timeline(view_reader, domain).await?, view_reader.node_names());
    let current = current_versions(view_reader, domain);
    let wanted = |entry: &Entry<'_>| {
        let Some((of, called)) = Kind::of_key(&entry.version.value().key) else {
            return false;
        };
        kind.is_none_or(|kind| kind == of) && name.is_none_or(|name| *name == called)
    };
    let (mut entries, mut bytes, mut more) = (Vec::new(), 0, false);
    for entry in timeline.entries().iter().filter(|entry| wanted(entry)) {
        bytes += entry.version.raw().len();
        if entries.len() == limit || bytes > RESPONSE_BYTES_MAX {
            more = true;
            break;
        }
        entries.push(history_entry(
            entry,
            timeline.time(entry.version.value()),
            &current,
            &names,
        ));
    }
    Ok(History {
        domain: domain.to_string(),
        entries,
        more,
    })
}

/// The versions that have not been superseded, each labelled as its object's current version or a conflicting one.
fn current_versions(view_reader: &ViewReader, domain: &Label) -> BTreeMap<Digest, VersionState> {
    view_reader.membership.read(|replica| {
        let states = |siblings: &Siblings| {
            let states = std::iter::once(VersionState::Shown).chain(std::iter::repeat(VersionState::Sibling));
            let versions = siblings.versions().map(Signed::digest);
            versions.zip(states).collect::<Vec<_>>()
        };
        let scope = scope(domain);
        let objects = replica.intents(&scope);
        objects.flat_map(|(_, siblings)| states(siblings)).collect()
    })
}

fn history_entry(
    entry: &Entry<'_>,
    time: Stamp,
    current: &BTreeMap<Digest, VersionState>,
    names: &BTreeMap<NodeId, Label>,
) -> HistoryEntry {
    let intent = entry.version.value();
    let state = current.get(&entry.version.digest());
    HistoryEntry {
        stamp: rfc3339(time),
        version: version::of_record(entry.version),
        kind: intent.key.kind.to_string(),
        name: intent.key.name.to_string(),
        action: entry.act.into(),
        author: intent.author.to_string(),
        node: intent.dot.writer.to_string(),
        node_name: node_names(&[intent.dot.writer], names).concat(),
        state: state.copied().unwrap_or(VersionState::Replaced),
        gap: entry.gap,
        spec: spec(intent),
    }
}

/// A version's spec as JSON, or `None` if it is a deletion or cannot be decoded.
pub(crate) fn spec(intent: &Intent) -> Option<Value> {
    let (kind, _) = Kind::of_key(&intent.key)?;
    let spec = Spec::decode(kind, intent.body.as_ref()?).ok()?;
    serde_json::to_value(&spec).ok()
}

/// An object that differs between a past time and the present.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    pub(crate) key: Key,
    pub(crate) then: Option<Signed<Intent>>,
    pub(crate) now: Option<Siblings>,
}

/// The comparison of a domain at a past time with the present.
#[derive(Debug, Clone)]
pub(crate) struct Changes {
    pub(crate) at: Stamp,
    /// Sorted by key.
    pub(crate) changes: Vec<Change>,
    /// Objects that are unchanged.
    pub(crate) same: Vec<Signed<Intent>>,
    /// Objects whose version at that time is not in the history.
    pub(crate) unknown: BTreeSet<Key>,
}

/// Compares a domain at a past time with the present.
pub(crate) async fn changes(view_reader: &ViewReader, domain: &Label, moment: &Moment) -> Result<Changes, ApiError> {
    let timeline = timeline(view_reader, domain).await?;
    let at = stamp(&timeline, domain, moment)?;
    let held: BTreeMap<Key, Siblings> = view_reader.membership.read(|replica| {
        let scope = scope(domain);
        let objects = replica.intents(&scope);
        objects.map(|(key, siblings)| (key.clone(), siblings.clone())).collect()
    });
    Ok(compare(&timeline, &held, at))
}

fn compare(timeline: &Timeline, held: &BTreeMap<Key, Siblings>, at: Stamp) -> Changes {
    let mut all = Changes {
        at,
        changes: Vec::new(),
        same: Vec::new(),
        unknown: BTreeSet::new(),
    };
    let keys: BTreeSet<&Key> = timeline.keys().chain(held.keys()).collect();
    for key in keys {
        let then = match timeline.at(key, at) {
            ObjectState::Unknown => {
                all.unknown.insert(key.clone());
                continue;
            }
            ObjectState::Absent => None,
            ObjectState::Shown(version) => Some(version.clone()),
        };
        let now = held.get(key);
        if differ(
            key,
            body(then.as_ref().map(Signed::value)),
            body(now.map(Siblings::visible)),
        ) {
            let (key, now) = (key.clone(), now.cloned());
            all.changes.push(Change { key, then, now });
        } else {
            all.same.extend(then);
        }
    }
    all
}

/// Compares the decoded specs, because bodies with the same spec may differ in the age that they record.
fn differ(key: &Key, then: Option<&Body>, now: Option<&Body>) -> bool {
    let spec = |body: Option<&Body>| Spec::decode(Kind::of_key(key)?.0, body?).ok();
    then != now && spec(then).is_none_or(|then| Some(then) != spec(now))
}

fn body(version: Option<&Intent>) -> Option<&Body> {
    version.and_then(|version| version.body.as_ref())
}

/// Converts a point in the past, given as a time, an age or a version, to the latest write timestamp that it covers.
fn stamp(timeline: &Timeline, domain: &Label, moment: &Moment) -> Result<Stamp, ApiError> {
    let now = wallclock::since_epoch();
    match moment {
        Moment::Time(time) if *time > now => Err(ApiError::bad_request(format!(
            "{moment} lies in the future by this node's clock"
        ))),
        Moment::Time(time) => Ok(end_of(*time)),
        Moment::Ago(ago) => Ok(end_of(now.saturating_sub(*ago))),
        Moment::Version(wanted) => {
            let entries = timeline.entries();
            let found = entries
                .iter()
                .find(|entry| version::of_record(entry.version) == *wanted);
            found.map(|entry| timeline.time(entry.version.value())).ok_or_else(|| {
                ApiError::not_found(format!(
                    "no version {wanted} is known here in domain {domain}; `fabricctl history -d {domain}` lists those that are"
                ))
            })
        }
    }
}

/// Lists the objects that differ between a past time and the present, with both versions.
pub(crate) async fn diff(view_reader: &ViewReader, domain: &Label, moment: &Moment) -> Result<Diff, ApiError> {
    let changes = changes(view_reader, domain, moment).await?;
    let (mut objects, mut bytes, mut more) = (Vec::new(), 0, false);
    for change in &changes.changes {
        let shown = change.now.as_ref().and_then(|now| now.versions().next());
        bytes += [change.then.as_ref(), shown]
            .into_iter()
            .flatten()
            .map(|version| version.raw().len())
            .sum::<usize>();
        if bytes > RESPONSE_BYTES_MAX {
            more = true;
            break;
        }
        objects.push(ObjectDiff {
            kind: change.key.kind.to_string(),
            name: change.key.name.to_string(),
            then: change.then.as_ref().map(side),
            now: shown.filter(|shown| shown.value().body.is_some()).map(side),
        });
    }
    Ok(Diff {
        domain: domain.to_string(),
        at: rfc3339(changes.at),
        objects,
        unknown: changes.unknown.iter().map(|key| display_name(domain, key)).collect(),
        more,
    })
}

fn side(version: &Signed<Intent>) -> Side {
    let intent = version.value();
    Side {
        version: version::of_record(version),
        stamp: rfc3339(intent.stamp),
        author: intent.author.to_string(),
        spec: spec(intent),
    }
}

/// An object's name for messages, even if its kind is unknown.
pub(crate) fn display_name(domain: &Label, key: &Key) -> String {
    match Kind::of_key(key) {
        Some((kind, name)) => title(kind, domain, &name),
        None => format!("{} {domain}/{}", key.kind, key.name),
    }
}

pub(crate) fn scope(domain: &Label) -> Scope {
    Scope::Domain(domain.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::fixture::{Writer, lan};

    fn red() -> Label {
        "red".parse().expect("a label")
    }

    fn held(writer: &Writer) -> BTreeMap<Key, Siblings> {
        [(lan(), writer.lan())].into()
    }

    #[test]
    fn compare_finds_changed_unchanged_and_unknown_objects() {
        let mut writer = Writer::new();
        let texts = [Some("10.0.0.0/24"), Some("10.0.1.0/24"), None, Some("10.0.0.0/24")];
        let versions: Vec<_> = (1..).zip(texts).map(|(at, text)| writer.write_lan(at, text)).collect();
        let (timeline, held) = (Timeline::new(versions.clone()), held(&writer));
        let compared = |millis| {
            compare(
                &timeline,
                &held,
                Stamp {
                    millis,
                    logical: u32::MAX,
                },
            )
        };
        for (millis, then) in [(0, None), (2, Some(1)), (3, None)] {
            let changes = compared(millis);
            let [change] = &changes.changes[..] else {
                panic!("{millis}: {changes:?}")
            };
            assert_eq!(
                change.then.as_ref(),
                then.map(|index: usize| &versions[index]),
                "{millis}"
            );
            assert_eq!(change.now.as_ref(), Some(&writer.lan()));
            assert!(changes.same.is_empty() && changes.unknown.is_empty());
        }
        let same = compared(1);
        assert!(same.changes.is_empty(), "the same spec is not a change: {same:?}");
        assert_eq!(same.same, [versions[0].clone()]);
        let forgotten = compare(
            &Timeline::new(versions[1..].to_vec()),
            &held,
            Stamp { millis: 1, logical: 0 },
        );
        assert_eq!((forgotten.unknown.len(), forgotten.changes.len()), (1, 0));
    }

    #[test]
    fn moment_resolves_from_a_time_or_a_version() {
        let mut writer = Writer::new();
        let version = writer.write_lan(7, Some("10.0.0.0/24"));
        let timeline = Timeline::new([version.clone()]);
        let at = |text: &str| stamp(&timeline, &red(), &text.parse().expect("a moment"));
        assert_eq!(at(&version::of_record(&version).to_string()), Ok(version.value().stamp));
        assert_eq!(at("1970-01-01T00:00:09Z").map(|stamp| stamp.millis), Ok(9_000));
        let unknown = at("v0123456789abcdef").expect_err("an unknown version");
        assert!(unknown.message.contains("fabricctl history -d red"), "{unknown}");
        let future = at("2999-01-01T00:00:00Z").expect_err("a time in the future");
        assert!(future.message.contains("in the future"), "{future}");
    }
}
