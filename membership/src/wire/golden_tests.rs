//! Tests that recorded version 1 messages decode and encode bit for bit.
//!
//! Lines of `version-1.txt` are never changed.

use std::collections::BTreeMap;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::versions::Hello;
use super::*;
use crate::consensus::config_change::{
    self, Ballot, ClusterConfig, ConfigAction, DecidedChange, Removal, SignedAccept, StoredChain,
};
use crate::id::ClusterId;
use crate::record::batch::Batch;
use crate::record::node::{Anchors, Cluster, NodeRecord};
use crate::record::signed::{Content, Signed, Signer as _};
use crate::record::{Fact, Head, Intent};
use crate::replica::{Replica, writer};
use crate::service::rpc::{Claimed, Request};
use crate::sim::fixture::{Host, domain, stamp, write};

const RECORDED: &str = include_str!("version-1.txt");

/// An encoded sample, with a check that such bytes decode and re-encode unchanged.
struct Sample {
    name: String,
    bytes: Vec<u8>,
    round_trips: fn(&[u8]) -> bool,
}

fn recorded() -> BTreeMap<&'static str, Vec<u8>> {
    let lines = RECORDED.lines().filter(|line| !line.starts_with('#'));
    let read = |line: &'static str| {
        let (name, hex) = line.split_once(' ').unwrap();
        (name, HEXLOWER.decode(hex.as_bytes()).unwrap())
    };
    lines.map(read).collect()
}

#[test]
fn version_1_encoding_is_unchanged() {
    let (recorded, samples) = (recorded(), samples());
    let missing = samples.iter().filter(|it| !recorded.contains_key(it.name.as_str()));
    let missing: String = missing
        .map(|it| format!("{} {}\n", it.name, HEXLOWER.encode(&it.bytes)))
        .collect();
    assert!(missing.is_empty(), "not recorded:\n{missing}");
    for Sample {
        name,
        bytes,
        round_trips: reads,
    } in &samples
    {
        let kept = &recorded[name.as_str()];
        assert!(reads(kept), "{name} does not round-trip");
        assert_eq!(kept, bytes, "{name} is encoded differently");
    }
    assert_eq!(recorded.len(), samples.len(), "every recorded line must have a sample");
}

fn frame_round_trips(bytes: &[u8]) -> bool {
    let old = Versions::up_to(1).unwrap();
    let again = |supported| decode_as(bytes, supported).and_then(|message| encode_as(&message, 1));
    again(old).as_deref() == Ok(bytes) && again(Versions::SUPPORTED).as_deref() == Ok(bytes)
}

fn record_round_trips<T: Content + Clone>(bytes: &[u8]) -> bool {
    let key = ed25519_dalek::VerifyingKey::from_bytes(&Host::new(1).public()).unwrap();
    let raw = Raw::new(Bytes::copy_from_slice(bytes)).unwrap();
    Signed::<T>::verify(raw, &key).is_ok_and(|signed| {
        let again = Signed::<T>::sign(signed.value().clone(), &Host::new(1));
        again.is_ok_and(|again| again.raw().as_bytes() == bytes)
    })
}

fn value_round_trips<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    let read = postcard::from_bytes::<T>(bytes);
    read.is_ok_and(|value| postcard::to_stdvec(&value).as_deref() == Ok(bytes))
}

fn samples() -> Vec<Sample> {
    let mut all = records();
    all.extend(frames());
    all.extend(calls());
    all.extend(config_changes());
    all
}

fn encode_value(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).unwrap()
}

fn sample(name: &str, bytes: Vec<u8>, reads: fn(&[u8]) -> bool) -> Sample {
    let name = name.to_owned();
    Sample {
        name,
        bytes,
        round_trips: reads,
    }
}

/// Two facts and two object versions from one node. The second of each is a deletion.
fn batches() -> (RawFacts, Vec<Raw>, Scope) {
    let (host, red, replica) = (Host::new(1), domain("red"), &mut Replica::default());
    replica.add_key(&host.public());
    let writes = || vec![write("a", Some("one")), write("b", None)];
    let facts = host.write_facts(replica, &red, 1_000, writes()).batch;
    let wants = writer::intents(replica, &host, &red, "alice@h1", writes(), stamp(2_000)).unwrap();
    match (facts, wants.batch) {
        (Batch::Facts(facts), Batch::Intents(wants)) => (facts.to_raw(), wants.to_raw(), red),
        other => panic!("{other:?}"),
    }
}

fn records() -> Vec<Sample> {
    let (facts, wants, _) = batches();
    let bytes = |raw: &Raw| raw.as_bytes().to_vec();
    let node = Host::new(1).record().body.unwrap().bytes.to_vec();
    vec![
        sample("record-head", bytes(&facts.head), record_round_trips::<Head>),
        sample("record-fact", bytes(&facts.facts[0]), record_round_trips::<Fact>),
        sample("record-withdrawn", bytes(&facts.facts[1]), record_round_trips::<Fact>),
        sample("record-object", bytes(&wants[0]), record_round_trips::<Intent>),
        sample("record-tombstone", bytes(&wants[1]), record_round_trips::<Intent>),
        sample("body-node", node, value_round_trips::<NodeRecord>),
    ]
}

fn frames() -> Vec<Sample> {
    let (facts, versions, scope) = batches();
    let (origin, digest) = (Host::new(1).id(), Digest::of(&[b"digest"]));
    let seen = VersionVector([(origin, 7)].into());
    let pull = Pull {
        id: 9,
        scope: scope.clone(),
        vector: vec![HeadSummary {
            origin,
            epoch: 1,
            seq: 2,
            head: digest,
        }],
        sums: vec![(3, short_digest(&digest))],
        listed: vec![BucketListing {
            bucket: 3,
            objects: vec![(short_digest(&digest), short_digest(&digest))],
        }],
        partial: true,
        back: false,
    };
    let part = Part {
        id: 9,
        index: 1,
        last: true,
        more: false,
        items: vec![
            Item::Head(facts.head.clone()),
            Item::Fact(facts.facts[0].clone()),
            Item::Intent(versions[0].clone()),
        ],
    };
    let intents = RawBatch::Intents {
        scope: scope.clone(),
        after: seen,
        versions,
    };
    let messages = [
        ("frame-hello", Message::Hello { root: digest }),
        (
            "frame-roots",
            Message::Roots(vec![(Scope::System, digest), (scope, digest)]),
        ),
        ("frame-pull", Message::Pull(pull)),
        (
            "frame-detail",
            Message::Detail {
                id: 9,
                buckets: vec![0, 255],
            },
        ),
        ("frame-part", Message::Part(part)),
        ("frame-push-facts", Message::Push(RawBatch::Facts(facts))),
        ("frame-push-objects", Message::Push(intents)),
    ];
    let mut all: Vec<Sample> = messages
        .iter()
        .map(|(name, message)| sample(name, encode_as(message, 1).unwrap().to_vec(), frame_round_trips))
        .collect();
    all.push(sample(
        "mesh-hello",
        encode_value(&Hello { wire: (1, 1) }),
        value_round_trips::<Hello>,
    ));
    all
}

fn calls() -> Vec<Sample> {
    let (scope, node, root) = (domain("red"), Host::new(1).id(), Digest::of(&[b"root"]));
    let (key, name) = ("10.0.0.1".to_owned(), "h1".parse().unwrap());
    let requests = [
        (
            "call-claim",
            Request::Claim {
                scope: scope.clone(),
                key: key.clone(),
            },
        ),
        ("call-release", Request::Release { scope, key }),
        (
            "call-decree",
            Request::Decree(config_change::Request::Prepare {
                version: 2,
                ballot: ballot(),
            }),
        ),
        ("call-admit", Request::Admit { node, name }),
        ("call-authority", Request::Authority { root }),
        (
            "call-claims",
            Request::Claims {
                list: 1,
                after: Some(("red".to_owned(), "k".to_owned())),
            },
        ),
        ("call-seen", Request::Seen { node }),
        ("call-leave", Request::Leave),
    ];
    let mut all: Vec<Sample> = requests
        .iter()
        .map(|(name, request)| sample(name, encode_value(request), value_round_trips::<Request>))
        .collect();
    all.push(sample(
        "answer-claimed",
        encode_value(&Claimed::Held(node)),
        value_round_trips::<Claimed>,
    ));
    all
}

fn ballot() -> Ballot {
    Ballot::above(None, Host::new(1).id())
}

fn initial_config() -> ClusterConfig {
    let host = Host::new(1);
    let cluster = Cluster {
        id: ClusterId::from_random([1; 16]),
        name: "lab".parse().unwrap(),
        roots: vec![Bytes::from_static(b"root")],
        anchors: Anchors::new(1, vec![host.id()]),
    };
    ClusterConfig::initial(&cluster, &[(host.id(), host.public())].into()).unwrap()
}

fn decided_change(config: &ClusterConfig, act: ConfigAction) -> DecidedChange {
    let (change, ballot) = (config.next_change(act), ballot());
    let accepts = vec![SignedAccept::sign(&Host::new(1), ballot, &change)];
    DecidedChange {
        decree: change,
        ballot,
        seals: accepts,
    }
}

/// Checks that a chain of configuration changes stored without a wire version field loads as wire version 1.
fn stored_chain_round_trips(bytes: &[u8]) -> bool {
    let Ok(kept) = postcard::from_bytes::<StoredChain>(bytes) else {
        return false;
    };
    let chain = config_change::Chain::restore(kept);
    let again = encode_value(&chain.to_stored());
    let same = again.strip_prefix(bytes) == Some(&[1]);
    same && chain.current().version() == 2 && chain.current().wire() == 1
}

fn config_changes() -> Vec<Sample> {
    let (config, other) = (initial_config(), Host::new(2));
    let removal = Removal {
        node: other.id(),
        key: other.public(),
        name: "h2".parse().unwrap(),
        cut: 7,
    };
    let acts = [
        ("decree-add-anchor", ConfigAction::AddAnchor(other.public())),
        ("decree-drop-anchor", ConfigAction::DropAnchor(other.id())),
        ("decree-remove", ConfigAction::Remove(removal)),
        ("decree-add-root", ConfigAction::AddRoot(Bytes::from_static(b"other"))),
        ("decree-drop-root", ConfigAction::DropRoot(Digest::of(&[b"root"]))),
    ];
    let of = |(name, act): &(&str, ConfigAction)| {
        sample(
            name,
            encode_value(&decided_change(&config, act.clone())),
            value_round_trips::<DecidedChange>,
        )
    };
    let mut all: Vec<Sample> = acts.iter().map(of).collect();
    let step = decided_change(&config, ConfigAction::AddAnchor(other.public()));
    all.push(sample(
        "kept-decrees",
        encode_value(&(&config, vec![step])),
        stored_chain_round_trips,
    ));
    all
}
