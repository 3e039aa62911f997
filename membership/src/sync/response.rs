//! Read-only builders for repair messages: root hashes, summaries of a scope, and the records that a requester lacks.

use std::collections::{BTreeMap, BTreeSet};

use super::RESPONSE_BYTES_MAX;
use crate::id::{NodeId, Scope};
use crate::replica::facts::{self, OriginFacts};
use crate::replica::{Replica, Siblings};
use crate::wire::{BucketListing, FRAME_MAX, HeadSummary, Item, Message, Part, Pull, ShortDigest, short_digest};

/// Scopes with at most this many objects are listed in the first pull, which saves a round trip.
const EAGER_LIST_MAX: usize = 512;
/// Maximum number of objects listed in one pull. At 32 bytes each, they must fit in a frame.
const LISTED_MAX: usize = 24_000;
/// Root hashes per frame. A scope and its hash take about 100 bytes.
const ROOTS_MAX: usize = 8_000;
/// Record bytes per response part. The rest of the frame is reserved for encoding overhead.
const PART_BYTES: usize = FRAME_MAX - 64 * 1024;

/// The root hashes of all scopes, split into messages.
pub(super) fn roots(replica: &Replica) -> Vec<Message> {
    let roots: Vec<_> = replica
        .scopes()
        .map(|scope| (scope.clone(), replica.root(scope)))
        .collect();
    roots
        .chunks(ROOTS_MAX)
        .map(|roots| Message::Roots(roots.to_vec()))
        .collect()
}

/// The stored heads of a scope. Omits origins for which `whole` is true, so that their full fact sets are sent.
pub(super) fn heads(replica: &Replica, scope: &Scope, whole: impl Fn(NodeId) -> bool) -> Vec<HeadSummary> {
    let have = |held: &OriginFacts| {
        let head = held.head.value();
        HeadSummary {
            origin: head.origin,
            epoch: head.epoch,
            seq: head.seq,
            head: held.head.digest(),
        }
    };
    replica
        .heads(scope)
        .map(have)
        .filter(|have| !whole(have.origin))
        .collect()
}

/// The non-zero bucket sums of a scope, truncated for the wire.
pub(super) fn sums(replica: &Replica, scope: &Scope) -> Vec<(u8, ShortDigest)> {
    let sums = replica
        .sums(scope)
        .into_iter()
        .flat_map(|sums| sums.buckets().iter().map(short_digest));
    (0..=u8::MAX)
        .zip(sums)
        .filter(|(_, sum)| *sum != ShortDigest::default())
        .collect()
}

/// Lists the objects in these buckets, or in all buckets if none are given and the scope is small. Also returns whether
/// the result was truncated.
pub(super) fn lists(replica: &Replica, scope: &Scope, buckets: Option<&BTreeSet<u8>>) -> (Vec<BucketListing>, bool) {
    let small = replica.shared_intents(scope).take(EAGER_LIST_MAX + 1).count() <= EAGER_LIST_MAX;
    if buckets.is_none() && !small {
        return (Vec::new(), false);
    }
    let mut lists: BTreeMap<u8, Vec<(ShortDigest, ShortDigest)>> = BTreeMap::new();
    for (_, siblings) in replica.shared_intents(scope) {
        let bucket = siblings.bucket();
        if buckets.is_none_or(|buckets| buckets.contains(&bucket)) {
            lists.entry(bucket).or_default().push(entry(siblings));
        }
    }
    let mut room = LISTED_MAX;
    let all = lists.len();
    let fits = |(bucket, objects): (u8, Vec<_>)| {
        room = room.checked_sub(objects.len())?;
        Some(BucketListing { bucket, objects })
    };
    let listed: Vec<_> = lists.into_iter().map_while(fits).collect();
    let partial = listed.len() < all;
    (listed, partial)
}

fn entry(siblings: &Siblings) -> (ShortDigest, ShortDigest) {
    (short_digest(&siblings.key_digest()), short_digest(&siblings.digest()))
}

/// The differing buckets that are non-empty at the requester but not listed in its pull. If there are none, the
/// response can be exact.
pub(super) fn unlisted(replica: &Replica, pull: &Pull) -> BTreeSet<u8> {
    let listed: BTreeSet<u8> = pull.listed.iter().map(|listed| listed.bucket).collect();
    let held: BTreeSet<u8> = pull.sums.iter().map(|&(bucket, _)| bucket).collect();
    &(&differing(replica, pull) & &held) - &listed
}

/// The buckets whose sums differ from the requester's.
pub(super) fn differing(replica: &Replica, pull: &Pull) -> BTreeSet<u8> {
    let mine: BTreeSet<_> = sums(replica, &pull.scope).into_iter().collect();
    let theirs: BTreeSet<_> = pull.sums.iter().copied().collect();
    mine.symmetric_difference(&theirs).map(|&(bucket, _)| bucket).collect()
}

/// Whether the requester has facts that this replica lacks.
pub(super) fn lacks_facts(replica: &Replica, pull: &Pull) -> bool {
    pull.vector.iter().any(|have| {
        let mine = replica
            .origin(&pull.scope, have.origin)
            .map(|held| facts::rank(&held.head));
        mine < Some((have.epoch, have.seq, have.head))
    })
}

/// The records that the requester lacks, including objects only if `objects` is set. Also returns whether the response
/// was truncated.
pub(super) fn items(replica: &Replica, pull: &Pull, objects: bool) -> (Vec<Item>, bool) {
    let mut answer = ResponseBuilder::default();
    facts_for(replica, &pull.scope, &pull.vector, &mut answer);
    if objects && !answer.more {
        objects_for(replica, pull, &mut answer);
    }
    (answer.items, answer.more)
}

#[derive(Default)]
struct ResponseBuilder {
    items: Vec<Item>,
    bytes: usize,
    more: bool,
}

impl ResponseBuilder {
    /// Adds a group of records atomically, unless the response is full. A group that exceeds the limit is sent alone.
    fn add(&mut self, items: Vec<Item>) {
        let bytes: usize = items.iter().map(Item::len).sum();
        if self.bytes > 0 && self.bytes + bytes > RESPONSE_BYTES_MAX {
            self.more = true;
        }
        if !self.more {
            self.bytes += bytes;
            self.items.extend(items);
        }
    }
}

fn facts_for(replica: &Replica, scope: &Scope, vector: &[HeadSummary], answer: &mut ResponseBuilder) {
    let known: BTreeMap<_, _> = vector.iter().map(|have| (have.origin, have)).collect();
    // Start with the origins that use the least storage, so that one origin's flood cannot starve the others.
    let mut heads: Vec<_> = replica.heads(scope).collect();
    heads.sort_by_key(|held| replica.usage(held.head.value().origin).fact_bytes);
    for held in heads {
        let head = held.head.value();
        let after = match known.get(&head.origin) {
            Some(have) if (have.epoch, have.seq, have.head) >= facts::rank(&held.head) => continue,
            Some(have) if can_continue(have, held) => have.seq,
            _ => 0,
        };
        let facts = held.after(after).into_iter().map(|fact| Item::Fact(fact.raw().clone()));
        answer.add(
            std::iter::once(Item::Head(held.head.raw().clone()))
                .chain(facts)
                .collect(),
        );
    }
}

/// Whether the requester can catch up incrementally: it has the same epoch, and has missed no withdrawal whose marker
/// was already dropped (those below `floor`).
fn can_continue(have: &HeadSummary, held: &OriginFacts) -> bool {
    let head = held.head.value();
    have.epoch == head.epoch && have.seq < head.seq && have.seq.saturating_add(1) >= head.floor
}

fn objects_for(replica: &Replica, pull: &Pull, answer: &mut ResponseBuilder) {
    let wanted = &differing(replica, pull) - &unlisted(replica, pull);
    if wanted.is_empty() {
        return;
    }
    let theirs: BTreeMap<_, _> = pull
        .listed
        .iter()
        .flat_map(|listed| listed.objects.iter().copied())
        .collect();
    let lacking = |siblings: &&Siblings| {
        wanted.contains(&siblings.bucket()) && {
            let (key, versions) = entry(siblings);
            theirs.get(&key) != Some(&versions)
        }
    };
    let all = replica.shared_intents(&pull.scope).map(|(_, siblings)| siblings);
    let mut objects: Vec<_> = all.filter(lacking).collect();
    objects.sort_by_key(|siblings| replica.usage(siblings.visible().dot.writer).version_bytes);
    for siblings in objects {
        let versions = siblings.versions().map(|version| Item::Intent(version.raw().clone()));
        answer.add(versions.collect());
        if answer.more {
            break;
        }
    }
}

/// Splits a response into frames. Even an empty response has a last part.
pub(super) fn parts(id: u64, items: Vec<Item>, more: bool) -> Vec<Message> {
    let mut parts: Vec<Vec<Item>> = vec![Vec::new()];
    let mut bytes = 0;
    for item in items {
        // Each item also needs a tag and a length prefix.
        bytes += item.len() + 4;
        if bytes > PART_BYTES {
            bytes = item.len() + 4;
            parts.push(Vec::new());
        }
        if let Some(part) = parts.last_mut() {
            part.push(item);
        }
    }
    let count = parts.len();
    let message = |(index, items)| {
        let last = index + 1 == count;
        Message::Part(Part {
            id,
            index: u32::try_from(index).unwrap_or(u32::MAX),
            last,
            more: last && more,
            items,
        })
    };
    parts.into_iter().enumerate().map(message).collect()
}
