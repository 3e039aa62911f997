//! Tests with a misbehaving member.

mod connections;
mod floods;
mod gigabyte;
mod records;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connection, ConnectionError, Endpoint, VarInt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::counter::Counters;
use crate::liveness::gossip::syn_of;
use crate::mesh::frame::{FRAME_MAX, GOSSIP, RECORDS};
use crate::mesh::{Close, Handlers, Settings, tls};
use crate::pki;
use crate::record::batch::{Batch, RawFacts};
use crate::record::signed::Signed;
use crate::record::{Dot, Fact, Intent, VersionVector};
use crate::replica::writer::{self, Write};
use crate::service::*;
use crate::service::{rpc, setup};
use crate::sim::fixture::{stamp, write};
use crate::store::data_dir::{DataDir, NodeFiles};
use crate::wire::versions::Hello;
use crate::wire::{self, Message, RawBatch};

const DEADLINE: Duration = Duration::from_secs(30);

type ReplyFuture = BoxFuture<'static, Result<Bytes, String>>;

pub(crate) async fn until(what: &str, holds: impl FnMut() -> bool) {
    within(DEADLINE, what, holds).await;
}

async fn within(deadline: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let waits = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(timeout(deadline, waits).await.is_ok(), "timed out: {what}");
}

pub(crate) fn label(text: &str) -> Label {
    text.parse().unwrap()
}

pub(crate) fn red() -> Scope {
    Scope::Domain(label("red"))
}

/// A node's configuration and temporary data directory.
pub(crate) struct Host {
    pub(crate) config: Config,
    _dir: tempfile::TempDir,
}

impl Host {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = Config {
            data: dir.path().join("data"),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: Vec::new(),
            certificate_life: pki::LEAF_LIFETIME,
            intent: true,
            wire: Versions::SUPPORTED,
        };
        Self { config, _dir: dir }
    }

    pub(crate) async fn start(&self) -> Membership {
        let silent = |_: NodeId, _: Bytes| -> ReplyFuture { Box::pin(std::future::ready(Ok(Bytes::new()))) };
        Membership::start(self.config.clone(), Arc::new(silent)).await.unwrap()
    }

    async fn joined(name: &str, anchor: &Membership) -> Self {
        let host = Self::new();
        let token = anchor.create_token(1, Duration::from_secs(60)).await.unwrap();
        join(&host.config, label(name), &token).await.unwrap();
        host
    }
}

fn address(peer: &Membership) -> SocketAddr {
    let members = peer.members();
    let own = members.iter().find(|member| member.id == peer.id());
    own.unwrap().record.addresses[0]
}

pub(crate) fn counter(peer: &Membership, name: &str) -> u64 {
    let found = peer.counters().into_iter().find(|(of, _)| *of == name);
    found.map_or(0, |(_, n)| n)
}

/// Whether the peer has an alarm with this name whose message contains all these words.
fn has_alarm(peer: &Membership, name: &str, words: &[&str]) -> bool {
    let fits = |alarm: &Alarm| alarm.name == name && words.iter().all(|word| alarm.message.contains(word));
    peer.alarms().iter().any(fits)
}

fn liveness(peer: &Membership, of: NodeId) -> Option<Liveness> {
    let members = peer.members();
    members
        .iter()
        .find(|member| member.id == of)
        .map(|member| member.liveness)
}

/// Two honest peers and an attacker, which has a valid certificate but runs only a mesh endpoint.
struct Harness {
    a: Membership,
    b: Membership,
    attacker: NodeFiles,
    /// The attacker's replica of its own facts.
    replica: Replica,
    mesh: Mesh,
    hosts: [Host; 3],
    _events: mpsc::Receiver<crate::mesh::Event>,
}

impl Harness {
    async fn new() -> Self {
        let one = Host::new();
        setup::init(&one.config, label("one"), label("lab"), None).unwrap();
        let a = one.start().await;
        let two = Host::joined("two", &a).await;
        let b = two.start().await;
        let three = Host::joined("three", &a).await;
        let enemy = DataDir::at(&three.config.data).node().unwrap().unwrap();
        let (events, receiver) = mpsc::channel(1_024);
        let roots = Roots::new(enemy.manifest.cluster, &enemy.bootstrap.cluster.roots).unwrap();
        let settings = Settings {
            key: &enemy.key,
            certificate: &enemy.certificate,
            roots,
            listen: three.config.listen,
            counters: Arc::new(Counters::default()),
            wire: Versions::SUPPORTED,
            agreed: 1,
        };
        let no = |_: Class, _: NodeId, _: Bytes| -> ReplyFuture { Box::pin(std::future::ready(Err("no".to_owned()))) };
        let ignore = |_: Connection| -> BoxFuture<'static, ()> { Box::pin(std::future::ready(())) };
        let nothing = Handlers {
            answer: Arc::new(no),
            join: Arc::new(ignore),
        };
        let mesh = Mesh::start(settings, nothing, events).unwrap();
        mesh.set_members(BTreeMap::from([(a.id(), vec![address(&a)])]));
        let stage = Self {
            a,
            b,
            attacker: enemy,
            replica: Replica::default(),
            mesh,
            hosts: [one, two, three],
            _events: receiver,
        };
        until("the attacker is connected", || stage.mesh.is_connected(stage.a.id())).await;
        stage.wait_until_converged().await;
        stage
    }

    /// Waits until the honest peers see each other as live and have converged.
    async fn wait_until_converged(&self) {
        until("the honest peers see each other as live", || {
            liveness(&self.a, self.b.id()) == Some(Liveness::Live)
                && liveness(&self.b, self.a.id()) == Some(Liveness::Live)
        })
        .await;
        until("the honest peers converge", || {
            self.a.read(Replica::root_of_roots) == self.b.read(Replica::root_of_roots)
        })
        .await;
    }

    fn name(&self) -> String {
        self.attacker.key.id().to_string()
    }

    /// Pushes a batch to the first peer.
    fn push(&self, batch: RawBatch) {
        self.send(wire::encode(&Message::Push(batch)).unwrap());
    }

    fn send(&self, frame: Bytes) {
        assert!(self.mesh.send(self.a.id(), frame), "the send queue is full");
    }

    /// Builds a valid batch of the attacker's own facts.
    fn sign_facts(&mut self, scope: &Scope, writes: Vec<Write>) -> RawFacts {
        let made = writer::facts(&self.replica, &self.attacker.key, scope, writes, stamp(1)).unwrap();
        self.replica.merge(&made.batch).unwrap();
        let Batch::Facts(batch) = made.batch else {
            unreachable!()
        };
        batch.to_raw()
    }

    /// Publishes the attacker's node record, so that peers accept its records.
    async fn publish_node_record(&mut self) {
        let record = NodeRecord {
            name: label("three"),
            certificate: self.attacker.certificate.clone(),
            addresses: Vec::new(),
            wire: Versions::SUPPORTED.pair(),
            intent: true,
            software: String::new(),
        };
        let write = Write {
            key: Key::new(crate::record::node::NODE_KIND, crate::record::keyring::NODE_NAME),
            body: Some(Body {
                version: 1,
                bytes: postcard::to_stdvec(&record).unwrap().into(),
            }),
        };
        let batch = self.sign_facts(&Scope::System, vec![write]);
        self.push(RawBatch::Facts(batch));
        let id = self.attacker.key.id();
        until("both peers list the attacker as a member", || {
            [&self.a, &self.b].iter().all(|peer| liveness(peer, id).is_some())
        })
        .await;
    }

    async fn expect_bad_frame(&self, before: u64) {
        until("the frame is rejected and counted", || {
            counter(&self.a, "bad_frames") > before
        })
        .await;
        assert!(
            has_alarm(&self.a, "bad-frame", &[&self.name()]),
            "{:?}",
            self.a.alarms()
        );
    }

    /// Opens a raw QUIC connection from the attacker to the first peer.
    async fn connect(&self) -> (Endpoint, Connection) {
        let roots = Roots::new(self.attacker.manifest.cluster, &self.attacker.bootstrap.cluster.roots).unwrap();
        let client = tls::member(&self.attacker.key, &self.attacker.certificate, &roots).unwrap();
        let endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        let name = pki::dns_name(self.a.id(), self.attacker.manifest.cluster);
        let connecting = endpoint.connect_with(client, address(&self.a), &name).unwrap();
        let connection = timeout(DEADLINE, connecting).await.unwrap().unwrap();
        (endpoint, connection)
    }

    /// Sends bytes on the first stream of a new connection, and returns the peer's close code.
    async fn close_code_after(&self, first: &[u8]) -> VarInt {
        let (_endpoint, connection) = self.connect().await;
        let mut stream = connection.open_uni().await.unwrap();
        stream.write_all(first).await.unwrap();
        match timeout(DEADLINE, connection.closed()).await.unwrap() {
            ConnectionError::ApplicationClosed(close) => close.error_code,
            other => panic!("{other}"),
        }
    }
}

/// Encodes the start of a record stream with this first frame.
fn record_stream(frame: &[u8]) -> Vec<u8> {
    let length = u32::try_from(frame.len()).unwrap().to_be_bytes();
    [&[RECORDS][..], &length, frame].concat()
}

fn hello(wire: (u16, u16)) -> Vec<u8> {
    record_stream(&postcard::to_stdvec(&Hello { wire }).unwrap())
}

/// A pending request stays in memory, where it is much larger than on the wire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_and_oversized_confirmation_requests_are_refused() {
    let stage = Harness::new().await;
    let versions = |names: std::ops::Range<u64>| {
        let writer = stage.attacker.key.id();
        let version = |counter| (Key::new("K", "absent"), Dot { writer, counter });
        let (scope, versions) = (red(), names.map(version).collect());
        Mark::Intents { scope, versions }
    };
    for marks in [vec![], vec![versions(0..0); 100], vec![versions(0..10_000)]] {
        let request = postcard::to_stdvec(&rpc::Request::Keep(marks)).unwrap();
        let answer = stage.mesh.call(stage.a.id(), Class::Internal, request.into(), DEADLINE);
        assert!(matches!(answer.await, Err(CallError::Refused(_, why)) if why.contains("at once")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_anchor_with_completed_handover_frees_keys() {
    let stage = Harness::new().await;
    let freed = |by: &Membership| {
        let state = by.0.state.clone();
        async move { rpc::release(&state, state.id(), red(), "10.0.0.1".to_owned()).await }
    };
    assert_eq!(freed(&stage.a).await, Ok(()));
    assert_eq!(freed(&stage.b).await, Err(rpc::HANDOVER_PENDING.to_owned()));
}
