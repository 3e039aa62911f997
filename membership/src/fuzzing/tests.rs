//! Generates valid inputs for every fuzz target, and replays them with the corpus.

use super::replay::replay;
use super::*;
use crate::id::{ClusterId, Scope};
use crate::join::token::{Secret, TokenId};
use crate::join::{self, Grant};
use crate::liveness::gossip;
use crate::pki::identity::NodeKey;
use crate::pki::{Authority, request};
use crate::record::batch::Batch;
use crate::record::{Digest, VersionVector};
use crate::replica::writer;
use crate::service::{Config, Outcome, rpc, set_up};
use crate::sim::fixture::{Host, domain, stamp, write};
use crate::store::ClaimRow;
use crate::store::data_dir::DataDir;
use crate::wire::{self, BucketListing, HeadSummary, Item, Part, Pull};

/// Valid messages of each kind.
fn frames() -> Vec<Vec<u8>> {
    let (host, red) = (Host::new(1), domain("red"));
    let mut replica = Replica::default();
    let record = writer::facts(&replica, &host, &Scope::System, vec![host.record()], stamp(1)).unwrap();
    let facts = host.write_facts(&mut replica, &red, 2, vec![write("a", Some("1")), write("b", None)]);
    let wants = host.write_intents(&mut replica, &red, 3, vec![write("c", Some("2"))]);
    let push = |batch: &Batch| match batch {
        Batch::Facts(facts) => Message::Push(RawBatch::Facts(facts.to_raw())),
        Batch::Intents(intents) => Message::Push(RawBatch::Intents {
            scope: domain("red"),
            after: VersionVector::default(),
            versions: intents.versions().iter().map(|version| version.raw().clone()).collect(),
        }),
    };
    let Batch::Facts(of_host) = &facts.batch else {
        unreachable!()
    };
    let head = Item::Head(of_host.head().raw().clone());
    let items = of_host.facts().iter().map(|fact| Item::Fact(fact.raw().clone()));
    let messages = [
        Message::Hello { root: Digest([1; 32]) },
        Message::Roots(vec![(Scope::System, Digest([2; 32])), (red.clone(), Digest([3; 32]))]),
        Message::Pull(Pull {
            id: 1,
            scope: red,
            vector: vec![HeadSummary {
                origin: NodeId::of_key(&[3; 32]),
                epoch: 1,
                seq: 2,
                head: Digest([4; 32]),
            }],
            sums: vec![(1, [5; 16])],
            listed: vec![BucketListing {
                bucket: 1,
                objects: vec![([6; 16], [7; 16])],
            }],
            partial: false,
            back: true,
        }),
        Message::Detail {
            id: 1,
            buckets: vec![1, 2],
        },
        Message::Part(Part {
            id: 0,
            index: 0,
            last: true,
            more: false,
            items: std::iter::once(head).chain(items).collect(),
        }),
        push(&record.batch),
        push(&facts.batch),
        push(&wants.batch),
    ];
    messages
        .iter()
        .map(|message| wire::encode(message).unwrap().to_vec())
        .collect()
}

fn records() -> Vec<Vec<u8>> {
    let (host, red, mut replica) = (Host::new(1), domain("red"), Replica::default());
    let facts = host.write_facts(&mut replica, &red, 2, vec![write("a", Some("1"))]);
    let wants = host.write_intents(&mut replica, &red, 3, vec![write("c", Some("2"))]);
    let (Batch::Facts(facts), Batch::Intents(wants)) = (facts.batch, wants.batch) else {
        unreachable!()
    };
    vec![
        facts.head().raw().as_bytes().to_vec(),
        facts.facts()[0].raw().as_bytes().to_vec(),
        wants.versions()[0].raw().as_bytes().to_vec(),
    ]
}

/// Runs `init` and returns the key, certificate, bootstrap data and manifest that it writes.
fn initialized_node() -> (NodeKey, Vec<u8>, Bootstrap, Vec<u8>) {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        data: dir.path().join("data"),
        listen: "127.0.0.1:0".parse().unwrap(),
        advertise: vec!["192.0.2.1:7790".parse().unwrap()],
        certificate_life: crate::pki::LEAF_LIFETIME,
        intent: true,
        wire: Versions::SUPPORTED,
    };
    let outcome = set_up(&config, "one".parse().unwrap(), "lab".parse().unwrap(), None);
    assert!(matches!(outcome, Ok(Outcome::Made { .. })));
    let files = DataDir::at(&config.data).node().unwrap().unwrap();
    let manifest = std::fs::read(config.data.join("node.json")).unwrap();
    (files.key, files.certificate.to_vec(), files.bootstrap, manifest)
}

fn encode_value<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_stdvec(value).unwrap()
}

fn claim_row(holder: NodeId) -> ClaimRow {
    ClaimRow {
        scope: "red".to_owned(),
        key: "10.0.0.1".to_owned(),
        holder,
    }
}

/// A test CA's key and certificate, as one anchor sends them to another.
fn authority() -> Vec<u8> {
    let (cluster, key) = (ClusterId::from_random([1; 16]), NodeKey::from_seed(&[1; 32]));
    let made = Authority::create(cluster, key, Duration::from_secs(1_800_000_000)).unwrap();
    let pem = made.key().to_pem().unwrap();
    encode_value(&(pem.as_str(), &made.certificate()[..]))
}

fn valid(target: &str) -> Vec<Vec<u8>> {
    let (key, certificate, bootstrap, manifest) = initialized_node();
    let secret = Secret([9; 32]);
    match target {
        "membership-frame" | "membership-sync" => frames(),
        "membership-record" => records(),
        "membership-store" => {
            let row = |(table, row): (u8, &Vec<u8>)| {
                let length = u16::try_from(row.len()).unwrap().to_le_bytes();
                [&[table][..], &length, row].concat()
            };
            let all: Vec<_> = (0..).zip(&records()).map(row).collect();
            vec![all.concat(), all[2].clone(), all[1].clone()]
        }
        "membership-bodies" => vec![
            Host::new(1).record().body.unwrap().bytes.to_vec(),
            encode_value(&bootstrap.cluster),
            encode_value(&rpc::Request::Claim {
                scope: domain("red"),
                key: "10.0.0.1".to_owned(),
            }),
            encode_value(&rpc::Claimed::Held(key.id())),
            encode_value(&Seen::default()),
            encode_value(&(vec![claim_row(key.id())], true)),
            authority(),
        ],
        "membership-token" => {
            let token = Token {
                cluster: bootstrap.cluster.id,
                anchor: key.id(),
                seeds: vec!["192.0.2.1:7790".parse().unwrap()],
                root: certificate.into(),
                id: TokenId([1; 8]),
                secret,
            };
            vec![token.to_string().into_bytes()]
        }
        "membership-join" => {
            let request = join::Request {
                version: 1,
                token: TokenId([1; 8]),
                secret,
                name: "two".parse().unwrap(),
                key: key.public(),
                proof: Bytes::from_static(&[3; 64]),
            };
            let grant = Grant {
                certificate: certificate.into(),
                bootstrap,
            };
            let older = (&grant.certificate, (&grant.bootstrap.cluster, &grant.bootstrap.nodes));
            let renewed = RenewalResponse {
                certificate: grant.certificate.clone(),
                decrees: Vec::new(),
            };
            vec![
                encode_value(&request),
                encode_value(&Ok::<_, Denied>(&grant)),
                encode_value(&Err::<Grant, _>(Denied::CellFull(800))),
                encode_value(&Ok::<_, Denied>(older)),
                encode_value(&Ok::<_, Denied>(renewed)),
            ]
        }
        "membership-mesh" => vec![
            encode_value(&Hello::new(Versions::SUPPORTED)),
            vec![1, 0, 0, 3, 0xe8, 7, 7],
        ],
        "membership-gossip" => gossip::valid_messages(),
        "membership-certificate" => {
            let request = request::make(&key, &"alice".parse().unwrap()).unwrap();
            vec![certificate, request.into_bytes()]
        }
        "membership-member" => {
            let input = |wrong: fn(u8) -> u8| (0..64).flat_map(|n: u8| [n.wrapping_mul(11), wrong(n)]).collect();
            vec![input(|_| 0), input(|n| if n % 3 == 0 { n.wrapping_mul(4) } else { 0 })]
        }
        "membership-files" => {
            let mut tokens = Tokens::default();
            let (id, hour) = (TokenId([1; 8]), Duration::from_secs(3_600));
            tokens.create(id, &secret, 2, hour, hour).unwrap();
            vec![encode_value(&bootstrap), encode_value(&tokens), manifest]
        }
        other => panic!("no inputs for {other}"),
    }
}

#[test]
fn targets_pass_on_corpus_and_its_mutations() {
    for (name, target) in TARGETS {
        let made = valid(name);
        replay(name, *target, made);
    }
}
