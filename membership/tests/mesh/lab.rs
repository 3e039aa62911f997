//! Real peers in one process, on loopback, with real disks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use membership::id::{Label, NodeId, Scope};
use membership::record::{Body, Key};
use membership::service::{
    Config, FactWrite, IntentWrite, Liveness, Mark, Membership, Outcome, StartError, init, join,
};

/// Timeout for any single wait.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// A node's configuration and temporary data directory.
pub(crate) struct Host {
    pub(crate) config: Config,
    _dir: tempfile::TempDir,
}

pub(crate) fn label(text: &str) -> Label {
    text.parse().unwrap()
}

impl Host {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = Config {
            data: dir.path().join("data"),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: Vec::new(),
            certificate_life: membership::pki::LEAF_LIFETIME,
            intent: true,
            wire: membership::wire::Versions::SUPPORTED,
        };
        Self { config, _dir: dir }
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.config.data.join(name)
    }

    /// Starts a peer whose RPC handler echoes requests.
    pub(crate) async fn start(&self) -> Membership {
        self.try_start().await.unwrap()
    }

    pub(crate) async fn try_start(&self) -> Result<Membership, StartError> {
        let echo = |_from: NodeId, request: Bytes| -> futures::future::BoxFuture<'static, Result<Bytes, String>> {
            Box::pin(async move {
                if request == "fail" {
                    Err("as asked".to_owned())
                } else {
                    Ok(request)
                }
            })
        };
        tokio::time::timeout(DEADLINE, Membership::start(self.config.clone(), Arc::new(echo)))
            .await
            .unwrap()
    }

    /// Starts the first node of a cluster.
    pub(crate) async fn start_first(name: &str) -> (Self, Membership) {
        Self::start_first_at(name, membership::wire::Versions::SUPPORTED.max()).await
    }

    /// Starts the first node of a cluster with this initial cluster version.
    pub(crate) async fn start_first_at(name: &str, version: u16) -> (Self, Membership) {
        let host = Self::new();
        let wire = membership::wire::Versions::up_to(version).unwrap();
        let founding = Config {
            wire,
            ..host.config.clone()
        };
        let outcome = init(&founding, label(name), label("lab")).await.unwrap();
        assert!(matches!(outcome, Outcome::Made { .. }));
        let peer = host.start().await;
        (host, peer)
    }

    /// Joins and starts another node.
    pub(crate) async fn join(name: &str, anchor: &Membership) -> (Self, Membership) {
        let token = anchor.create_token(1, Duration::from_secs(60)).await.unwrap();
        Self::join_with_token(name, &token).await
    }

    /// Like `join`, with an existing token.
    pub(crate) async fn join_with_token(name: &str, token: &str) -> (Self, Membership) {
        let host = Self::new();
        let outcome = join(&host.config, label(name), token).await.unwrap();
        assert!(matches!(outcome, Outcome::Made { .. }));
        let peer = host.start().await;
        (host, peer)
    }
}

/// Waits for a condition.
pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let met = tokio::time::timeout(DEADLINE, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    assert!(met.await.is_ok(), "timed out: {what}");
}

/// Frees a key of [`red`]. Like the daemon, it repeats a request that an anchor has not answered.
pub(crate) async fn free(peer: &Membership, key: &str) {
    let freed = tokio::time::timeout(DEADLINE, async { while !peer.free(&red(), key).await.unwrap() {} });
    assert!(freed.await.is_ok(), "timed out: {key} is freed");
}

/// Waits until the peer lists exactly these other members, with this liveness.
pub(crate) async fn wait_for_liveness(peer: &Membership, wanted: &[(&Membership, Liveness)]) {
    let mut wanted: Vec<_> = wanted.iter().map(|(other, liveness)| (other.id(), *liveness)).collect();
    wanted.push((peer.id(), Liveness::Live));
    wanted.sort();
    until("the members have the expected liveness", || {
        peer.members()
            .iter()
            .map(|member| (member.id, member.liveness))
            .eq(wanted.iter().copied())
    })
    .await;
}

pub(crate) fn red() -> Scope {
    Scope::Domain(label("red"))
}

pub(crate) fn body(text: &str) -> Option<Body> {
    Some(Body {
        version: 1,
        bytes: Bytes::copy_from_slice(text.as_bytes()),
    })
}

pub(crate) async fn write(peer: &Membership, name: &str, text: &str) -> Mark {
    let write = IntentWrite {
        key: Key::new("Network", name),
        body: body(text),
    };
    peer.write_intent(red(), "tester", vec![write]).await.unwrap()
}

pub(crate) async fn write_fact(peer: &Membership, name: &str, text: &str) -> Mark {
    let write = FactWrite {
        key: Key::new("Attachment", name),
        body: body(text),
    };
    peer.write_facts(red(), vec![write]).await.unwrap()
}

/// The visible body of an object on a peer.
pub(crate) fn visible_body(peer: &Membership, name: &str) -> Option<String> {
    peer.read(|replica| {
        let intent = replica.intent(&red(), &Key::new("Network", name))?.visible();
        Some(String::from_utf8(intent.body.clone()?.bytes.to_vec()).unwrap())
    })
}

pub(crate) fn counter(peer: &Membership, name: &str) -> u64 {
    peer.counters()
        .into_iter()
        .find(|(of, _)| *of == name)
        .map_or(0, |(_, n)| n)
}
