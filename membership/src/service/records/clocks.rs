//! Measures clock skew, and refuses writes when most peers contradict this node's clock.
//!
//! [`crate::liveness::clock_skew`] decides which peer to query when, and whose clock is wrong.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::id::NodeId;
use crate::liveness::clock_skew::{ClockSample, Skew};
use crate::mesh::{Mesh, WeakMesh};
use crate::replica::Change;
use crate::service::WriteError;
use crate::service::rpc::{self, Request};
use crate::service::shared::state::State;
use crate::timer::interval;
use crate::wallclock;

const TICK: Duration = Duration::from_millis(500);
/// Timeout for a time request.
const DEADLINE: Duration = Duration::from_secs(2);
/// How far an honest timestamp can be ahead of this node's clock: 5 s each for the writer's skew, for the writer
/// following other nodes' timestamps, and for this node's skew in the opposite direction.
const FUTURE_STAMP_MAX: Duration = Duration::from_secs(15);

/// Runs until the peer stops.
pub(crate) async fn run(state: Weak<State>, mesh: WeakMesh) {
    let mut ticks = interval(TICK);
    loop {
        ticks.tick().await;
        let (Some(state), Some(mesh)) = (state.upgrade(), mesh.upgrade()) else {
            return;
        };
        let stop = state.stop.clone();
        tokio::select! {
            () = stop.cancelled() => return,
            () = query_peer(&state, &mesh) => {}
        }
    }
}

async fn query_peer(state: &Arc<State>, mesh: &Mesh) {
    if state.clocks().is_waiting(wallclock::since_boot()) {
        return;
    }
    let connected: Vec<NodeId> = mesh.peers().into_keys().collect();
    let due = state
        .clocks()
        .due(&connected, wallclock::since_boot(), &mut rand::rng());
    let Some(node) = due else { return };
    let asked = wallclock::since_boot();
    // Older releases do not support this request.
    let reply: Result<u64, String> = rpc::ask_with_timeout(mesh, node, &Request::Time, DEADLINE).await;
    if let Ok(millis) = reply {
        let sample = ClockSample {
            requested: asked,
            answered: wallclock::since_boot(),
            remote_time: Duration::from_millis(millis),
        };
        state.clocks().record_sample(node, sample);
    }
}

/// This node's time, in milliseconds since the Unix epoch.
pub(crate) fn now_millis() -> u64 {
    u64::try_from(wallclock::since_epoch().as_millis()).unwrap_or(u64::MAX)
}

/// Raises an alarm for writers whose timestamps are far in the future. Their versions are accepted, but win every
/// conflict with a concurrent version.
pub(crate) fn report_future_stamps(state: &State, change: &Change) {
    let Change::Intents(change) = change else { return };
    let limit = now_millis().saturating_add(FUTURE_STAMP_MAX.as_secs() * 1_000);
    let written = change.put.iter().map(|version| version.value());
    let ahead: Vec<NodeId> = written
        .filter(|version| version.stamp.millis > limit)
        .map(|version| version.dot.writer)
        .collect();
    if ahead.is_empty() || state.clock_skew().is_some() {
        return;
    }
    state.count("stamps_ahead", u64::try_from(ahead.len()).unwrap_or(u64::MAX));
    for writer in ahead.into_iter().collect::<BTreeSet<_>>() {
        let message = format!(
            "node {writer} wrote objects with a time far ahead of this node's clock: its versions win conflicts \
             until the objects are written again; check both clocks, or remove that node"
        );
        state.raise_alarm("stamps-ahead", message);
    }
}

impl State {
    /// This node's clock offset, if it exceeds the limit.
    pub(crate) fn clock_skew(&self) -> Option<Skew> {
        self.clocks().skew(wallclock::since_epoch(), wallclock::since_boot())
    }

    /// Fails if this node's clock disagrees with most of its peers.
    pub(crate) fn check_clock(&self) -> Result<(), WriteError> {
        self.clock_skew()
            .map_or(Ok(()), |off| Err(WriteError::Clock(off.to_string())))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::future::BoxFuture;

    use super::*;
    use crate::id::Scope;
    use crate::record::signed::Signer as _;
    use crate::record::{Body, Key};
    use crate::service::{Config, IntentWrite, Membership, join, setup};
    use crate::sim::fixture::Host;
    use crate::wire::Versions;

    async fn started(config: &Config) -> Membership {
        let silent = |_: NodeId, _: Bytes| -> BoxFuture<'static, Result<Bytes, String>> {
            Box::pin(std::future::ready(Ok(Bytes::new())))
        };
        Membership::start(config.clone(), Arc::new(silent)).await.unwrap()
    }

    async fn write(peer: &Membership) -> Result<(), WriteError> {
        let written = peer.write_intent(
            Scope::Domain("red".parse().unwrap()),
            "somebody",
            vec![IntentWrite {
                key: Key::new("network", "lan"),
                body: Some(Body {
                    version: 1,
                    bytes: Bytes::from_static(b"{}"),
                }),
            }],
        );
        written.await.map(drop)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn node_with_skewed_clock_refuses_writes() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let config = |at: usize| Config {
            data: dirs[at].path().join("data"),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: Vec::new(),
            certificate_life: crate::pki::LEAF_LIFETIME,
            intent: true,
            wire: Versions::SUPPORTED,
        };
        setup::init(&config(0), "one".parse().unwrap(), "lab".parse().unwrap(), None).unwrap();
        let a = started(&config(0)).await;
        let token = a.create_token(1, Duration::from_secs(60)).await.unwrap();
        join(&config(1), "two".parse().unwrap(), &token).await.unwrap();
        let b = started(&config(1)).await;
        let state = &a.0.state;
        let asked = async {
            while state.clocks().sample_count() == 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), asked).await.unwrap();
        assert_eq!(state.clock_skew(), None, "both have the same clock");
        write(&a).await.unwrap();

        // Three fake peers that are an hour behind, and are never queried again, outvote the two real nodes.
        for node in [1, 2, 3].map(|number| Host::new(number).id()) {
            let shows = wallclock::since_epoch() - Duration::from_secs(3600);
            let (asked, answered) = (wallclock::since_boot(), wallclock::since_boot());
            state.clocks().record_sample(
                node,
                ClockSample {
                    requested: asked,
                    answered,
                    remote_time: shows,
                },
            );
        }
        let refused = write(&a).await.unwrap_err().to_string();
        assert!(refused.contains("clock") && refused.contains("ahead"), "{refused}");
        let alarms = a.alarms();
        assert!(alarms.iter().any(|alarm| alarm.name == "clock-off"), "{alarms:?}");
        write(&b).await.unwrap();
    }
}
