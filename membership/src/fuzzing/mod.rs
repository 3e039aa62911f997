//! Fuzz targets for all code that parses external input, used only by the fuzzers (`tests/fuzz`) and the corpus replay
//! test. A target must not panic or allocate out of proportion to its input, and decoded values must round-trip.

use std::time::Duration;

use bytes::Bytes;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::consensus::claim::Claim;
use crate::consensus::config_change;
use crate::id::{NodeId, Scope};
use crate::join::token::{Token, Tokens};
use crate::join::{self, Denied, RenewalResponse};
use crate::liveness::gossip;
use crate::mesh;
use crate::pki::identity::NodeKey;
use crate::pki::{Leaf, request};
use crate::record::batch::{Batch, FactBatch, RawFacts};
use crate::record::hlc::Stamp;
use crate::record::keyring::{Certify, Keyring};
use crate::record::node::{Cluster, NodeRecord};
use crate::record::signed::{Content, Raw, Signed};
use crate::record::{Body, Digest, Fact, Head, Intent, Key};
use crate::replica::facts::{BatchVerdict, judge};
use crate::replica::gc::Seen;
use crate::replica::{Replica, writer};
use crate::service::ca::authority;
use crate::service::cluster::handover;
use crate::service::rpc;
use crate::store::Store;
use crate::store::data_dir::{Bootstrap, LegacyBootstrap, Manifest};
use crate::sync::{Event, Replicator};
use crate::wire::versions::Hello;
use crate::wire::{self, Message, RawBatch, Versions};

/// A fuzz target.
pub type Target = fn(&[u8]);

/// All targets, with the names of their corpora.
pub const TARGETS: &[(&str, Target)] = &[
    ("membership-frame", frame),
    ("membership-sync", sync),
    ("membership-member", member),
    ("membership-record", record),
    ("membership-store", store),
    ("membership-bodies", bodies),
    ("membership-token", token),
    ("membership-join", join),
    ("membership-mesh", mesh),
    ("membership-gossip", gossip),
    ("membership-certificate", certificate),
    ("membership-files", files),
];

/// A certifier that treats the certificate's bytes as the public key.
struct StubCertifier;

impl Certify for StubCertifier {
    fn public_key(&self, record: &NodeRecord) -> Option<[u8; 32]> {
        record.certificate.as_ref().try_into().ok()
    }
}

/// Fuzzes replication frames and the batches in them.
pub fn frame(bytes: &[u8]) {
    let Ok(message) = wire::decode(bytes) else { return };
    if let Ok(again) = wire::encode(&message) {
        assert_eq!(wire::decode(&again).as_ref(), Ok(&message));
    }
    if let Message::Push(RawBatch::Facts(facts)) = message {
        // Verification may fail, but must not panic.
        let _checked = facts.verify(&Keyring::default(), &StubCertifier);
    }
}

/// Feeds the input, in frames of up to 1 KiB, to a replica that has no members.
pub fn sync(bytes: &[u8]) {
    let (own, peer) = ([1; 32], NodeId::of_key(&[2; 32]));
    let (mut sync, mut rng) = (
        Replicator::new(&own, Replica::default(), Box::new(StubCertifier)),
        StdRng::seed_from_u64(1),
    );
    drop(sync.handle(Event::PeerUp(peer), Duration::ZERO, &mut rng));
    for (n, frame) in (0..).zip(bytes.chunks(1_024)) {
        let event = Event::Frame(peer, Bytes::copy_from_slice(frame));
        drop(sync.handle(event, Duration::from_secs(n), &mut rng));
        drop(sync.handle(Event::Tick, Duration::from_secs(n), &mut rng));
    }
}

/// Fuzzes validly signed fact batches from a malicious member. Each pair of input bytes selects an honest batch and how
/// to corrupt it. Any set that the replica accepts must also be acceptable to the next node.
pub fn member(bytes: &[u8]) {
    let (attacker, own) = (NodeKey::from_seed(&[2; 32]), [1; 32]);
    let mut known = Replica::default();
    known.add_key(&attacker.public());
    let (mut sync, mut rng) = (
        Replicator::new(&own, known, Box::new(StubCertifier)),
        StdRng::seed_from_u64(1),
    );
    drop(sync.handle(Event::PeerUp(attacker.id()), Duration::ZERO, &mut rng));
    let mut replica = Replica::default();
    for (n, [what, wrong]) in (1..).zip(bytes.as_chunks().0.iter().take(16)) {
        let Some(facts) = corrupted_batch(&attacker, &mut replica, n, *what, *wrong) else {
            continue;
        };
        let Ok(frame) = wire::encode(&Message::Push(RawBatch::Facts(facts))) else {
            continue;
        };
        let (frame, now) = (Event::Frame(attacker.id(), frame), Duration::from_secs(n));
        drop(sync.handle(frame, now, &mut rng));
        for held in sync
            .replica()
            .scopes()
            .filter_map(|scope| sync.replica().origin(scope, attacker.id()))
        {
            let whole = FactBatch::new(held.head.clone(), held.after(0));
            assert!(whole.is_ok_and(|whole| matches!(judge(None, &whole), BatchVerdict::Applies(_))));
        }
    }
}

/// Builds a batch from `what`, then corrupts it as selected by the bits of `wrong`.
fn corrupted_batch(attacker: &NodeKey, replica: &mut Replica, n: u64, what: u8, wrong: u8) -> Option<RawFacts> {
    let stamp = Stamp { millis: n, logical: 0 };
    let write = |place: u8| writer::Write {
        key: Key::new("K", &(what.rotate_left(place.into()) % 5).to_string()),
        body: (what & 4 == 0).then(|| Body {
            version: 1,
            bytes: Bytes::copy_from_slice(&[what]),
        }),
    };
    let writes = (0..=u8::from(what & 1 != 0)).map(|place| write(place * 3)).collect();
    let made = writer::facts(replica, attacker, &Scope::System, writes, stamp).ok()?;
    // If the sender skips merging this batch, its next batch will not include these facts.
    if what & 2 == 0 {
        let _merged = replica.merge(&made.batch);
    }
    let Batch::Facts(batch) = &made.batch else { return None };
    let (mut head, mut facts) = (batch.head().value().clone(), batch.to_raw().facts);
    let is = |bit: u8| wrong & 1 << bit != 0;
    head.seq = head.seq.saturating_add(is(0).into());
    head.epoch = head.epoch.saturating_add(is(1).into());
    head.floor = if is(2) { head.seq } else { head.floor };
    head.count = head.count.saturating_add(is(3).into());
    head.chain = if is(4) { Digest([wrong; 32]) } else { head.chain };
    head.set = if is(5) { Digest::default() } else { head.set };
    if is(6) {
        facts.pop();
    }
    if is(7) {
        let known = replica.origin(&Scope::System, attacker.id());
        facts = known?.after(0).iter().map(|fact| fact.raw().clone()).collect();
    }
    let head = Signed::sign(head, attacker).ok()?.raw().clone();
    Some(RawFacts { head, facts })
}

/// Fuzzes signed records in their wire and disk form.
pub fn record(bytes: &[u8]) {
    fn of<T: Content>(bytes: &[u8]) {
        if let Ok(raw) = Raw::new(Bytes::copy_from_slice(bytes)) {
            let _read = Signed::<T>::decode_unverified(raw);
        }
    }
    of::<Fact>(bytes);
    of::<Head>(bytes);
    of::<Intent>(bytes);
}

/// Fuzzes loading a store. The input is a sequence of rows: table selector, length (u16, little-endian) and value.
pub fn store(mut bytes: &[u8]) {
    let rows = std::iter::from_fn(|| {
        let ([table, low, high], rest) = bytes.split_first_chunk()?;
        let length = usize::from(u16::from_le_bytes([*low, *high])).min(rest.len());
        let (row, rest) = rest.split_at(length);
        bytes = rest;
        Some((*table, row))
    });
    if let Ok(store) = Store::with_raw_rows(rows) {
        // The first load drops inconsistent rows, so a second load must give the same state.
        let first = store.load(NodeId::of_key(&[1; 32]));
        let second = store.load(NodeId::of_key(&[1; 32]));
        if let (Ok(first), Ok(second)) = (first, second) {
            assert_eq!(first.replica.root_of_roots(), second.replica.root_of_roots());
        }
    }
}

/// Fuzzes the record bodies that this crate decodes, and RPC requests and responses.
pub fn bodies(bytes: &[u8]) {
    assert_round_trip::<NodeRecord>(bytes);
    assert_round_trip::<Cluster>(bytes);
    assert_round_trip::<rpc::Request>(bytes);
    assert_round_trip::<rpc::Claimed>(bytes);
    assert_round_trip::<config_change::Reply>(bytes);
    assert_round_trip::<config_change::DecidedChange>(bytes);
    assert_round_trip::<config_change::StoredChain>(bytes);
    assert_round_trip::<Claim>(bytes);
    assert_round_trip::<Seen>(bytes);
    assert_round_trip::<handover::Page>(bytes);
    // The receiver of a CA key already knows the root certificate, so take that from the input too.
    if let Ok((_, root)) = postcard::from_bytes::<(&str, &[u8])>(bytes) {
        let _key = authority::decode_response(bytes, &Bytes::copy_from_slice(root));
    }
}

/// Checks that a value that decodes also round-trips.
fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(bytes: &[u8]) {
    let Ok(value) = postcard::from_bytes::<T>(bytes) else {
        return;
    };
    let written = postcard::to_stdvec(&value).ok();
    let again = written.and_then(|bytes| postcard::from_bytes(&bytes).ok());
    assert_eq!(again, Some(value));
}

/// Fuzzes the text form of join tokens.
pub fn token(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(token) = text.parse::<Token>() {
        assert_eq!(token.to_string().parse(), Ok(token));
    }
}

/// Fuzzes join and renewal requests and responses.
pub fn join(bytes: &[u8]) {
    let _request = join::read_request(bytes);
    let _answer = join::decode_response(bytes);
    let _renewed = postcard::from_bytes::<Result<RenewalResponse, Denied>>(bytes);
}

/// Fuzzes a connection's first frame and the RPC header.
pub fn mesh(bytes: &[u8]) {
    let _common = Hello::decode(bytes).map(|theirs| Versions::SUPPORTED.common(theirs, 1));
    let _call = mesh::read_call(&Bytes::copy_from_slice(bytes));
}

/// Fuzzes the gossip filter in front of chitchat.
pub fn gossip(bytes: &[u8]) {
    gossip::check_filter(bytes);
}

/// Fuzzes node certificates and users' certificate signing requests.
pub fn certificate(bytes: &[u8]) {
    let _leaf = Leaf::parse(bytes);
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _key = request::public_key(text);
    }
}

/// Fuzzes the data directory's files and the store's non-record rows.
pub fn files(bytes: &[u8]) {
    let _bootstrap = postcard::from_bytes::<Bootstrap>(bytes);
    let _older = postcard::from_bytes::<LegacyBootstrap>(bytes);
    let _tokens = postcard::from_bytes::<Tokens>(bytes);
    let _manifest = serde_json::from_slice::<Manifest>(bytes);
}

#[cfg(test)]
#[path = "../../../tests/fuzz/replay.rs"]
mod replay;
#[cfg(test)]
mod tests;
