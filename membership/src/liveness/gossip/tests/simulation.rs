//! Simulates gossip on a lossy network.
//!
//! Random message loss is the only simulated link fault, apart from explicit partitions.
//!
//! The ignored benchmark reads its parameters from the environment, and prints its results as one line of JSON.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chitchat::transport::{ChannelTransport, TransportExt as _};
use tokio::time::{Duration, Instant, sleep, timeout};

use crate::liveness::gossip::*;
use crate::liveness::gossip::{address, config, view};

/// Timeout for detecting a dead node, and for discovering all nodes at startup.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Gossip must lose a node by the time at which the watchdog does, or it would delay `dead`.
const DETECTION_MAX: Duration = Duration::from_secs(8);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Fleet {
    ids: Vec<NodeId>,
    handles: Vec<ChitchatHandle>,
    wire: ChannelTransport,
    loss: f64,
    /// Incremented for each restart of a node.
    generation: u64,
}

fn id(n: usize) -> NodeId {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&n.to_le_bytes());
    NodeId::of_key(&key)
}

async fn spawn_node(own: NodeId, generation: u64, wire: &ChannelTransport, loss: f64) -> ChitchatHandle {
    let lossy = wire.clone().drop_message(loss);
    let config = || config::of(own, ClusterId::from_random([1; 16]), generation);
    // The node's previous instance may still hold the address briefly.
    let begun = async {
        loop {
            match spawn_chitchat(config(), Vec::new(), &*lossy).await {
                Ok(handle) => return handle,
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    };
    timeout(TIMEOUT, begun).await.expect("the address is free")
}

impl Fleet {
    /// Starts `peers` nodes and waits until each sees all the others.
    async fn start(peers: usize, loss: f64) -> Self {
        let (wire, ids): (_, Vec<_>) = (ChannelTransport::default(), (0..peers).map(id).collect());
        let mut handles = Vec::new();
        for own in &ids {
            handles.push(spawn_node(*own, 1, &wire, loss).await);
        }
        // Gossip with every peer, as a node does when its connections come up.
        for (own, handle) in ids.iter().zip(&handles) {
            for other in ids.iter().filter(|other| *other != own) {
                handle.gossip(address::of(*other)).unwrap();
            }
        }
        let fleet = Self {
            ids,
            handles,
            wire,
            loss,
            generation: 1,
        };
        fleet.wait_for_full_view().await;
        fleet
    }

    async fn wait_for_full_view(&self) {
        let whole = async {
            for n in 0..self.ids.len() {
                while self.live_view(n).await.len() < self.ids.len() - 1 {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        assert!(timeout(TIMEOUT, whole).await.is_ok(), "some nodes do not see all peers");
    }

    /// Restarts a node immediately with a new generation, and connects it to all peers.
    async fn restart(&mut self, n: usize) {
        self.handles[n].abort();
        self.generation += 1;
        let handle = spawn_node(self.ids[n], self.generation, &self.wire, self.loss);
        self.handles[n] = handle.await;
        for other in self.ids.iter().filter(|other| **other != self.ids[n]) {
            self.handles[n].gossip(address::of(*other)).unwrap();
        }
    }

    /// The number of generations that a node tracks, including its own and dead ones.
    async fn tracked_generations(&self, n: usize) -> usize {
        self.handles[n]
            .with_chitchat(|chitchat| chitchat.node_states().len())
            .await
    }

    /// Partitions the first `these` nodes from the rest if `apart` is set, and otherwise heals that partition.
    async fn split(&self, these: usize, apart: bool) {
        for (a, b) in (0..these).flat_map(|a| (these..self.ids.len()).map(move |b| (a, b))) {
            let (a, b) = (address::of(self.ids[a]), address::of(self.ids[b]));
            match apart {
                true => {
                    self.wire.remove_link(a, b).await;
                    self.wire.remove_link(b, a).await;
                }
                false => {
                    self.wire.add_link(a, b).await;
                    self.wire.add_link(b, a).await;
                }
            }
        }
    }

    async fn live_view(&self, n: usize) -> BTreeSet<NodeId> {
        let chitchat = self.handles[n].chitchat();
        let chitchat = chitchat.lock().await;
        view::live(
            chitchat.node_states().keys(),
            chitchat.live_nodes(),
            self.ids[n],
            |_| None,
        )
    }

    /// Kills a node, and returns how long each other node took to detect that.
    async fn kill(&self, victim: usize) -> Vec<Duration> {
        self.handles[victim].abort();
        let (died, gone) = (Instant::now(), self.ids[victim]);
        let mut waiting: Vec<_> = (0..self.ids.len()).filter(|n| *n != victim).collect();
        let mut took = Vec::new();
        while !waiting.is_empty() {
            assert!(
                died.elapsed() < TIMEOUT,
                "{} nodes still see the dead one",
                waiting.len()
            );
            sleep(POLL_INTERVAL).await;
            let mut still = Vec::new();
            for n in waiting {
                if self.live_view(n).await.contains(&gone) {
                    still.push(n);
                } else {
                    took.push(died.elapsed());
                }
            }
            waiting = still;
        }
        took
    }

    /// Waits for `long`, and counts how often a live node was considered dead.
    async fn false_alarms(&self, long: Duration) -> u64 {
        let (count, stop) = (Arc::new(AtomicU64::new(0)), CancellationToken::new());
        for handle in &self.handles {
            let mut live = handle.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
            let (count, stop) = (count.clone(), stop.clone());
            tokio::spawn(async move {
                let names = |seen: &std::collections::BTreeMap<chitchat::ChitchatId, _>| -> BTreeSet<_> {
                    seen.keys().map(|id| id.node_id.clone()).collect()
                };
                let mut before = names(&live.borrow_and_update());
                while let Some(Ok(())) = stop.run_until_cancelled(live.changed()).await {
                    let seen = names(&live.borrow_and_update());
                    let lost = u64::try_from(before.difference(&seen).count()).unwrap();
                    count.fetch_add(lost, Ordering::Relaxed);
                    before = seen;
                }
            });
        }
        sleep(long).await;
        stop.cancel();
        count.load(Ordering::Relaxed)
    }
}

/// The results of a run.
struct Measurements {
    peers: usize,
    loss: f64,
    death_p50: Duration,
    death_max: Duration,
    false_alarms: u64,
    pair_hours: f64,
    bytes_per_second: u64,
}

impl Measurements {
    fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "peers": self.peers,
            "loss": self.loss,
            "death_seen_by_half_ms": self.death_p50.as_millis(),
            "death_seen_by_all_ms": self.death_max.as_millis(),
            "false_alarms": self.false_alarms,
            "pair_hours": self.pair_hours,
            "bytes_per_second_and_peer": self.bytes_per_second,
        })
    }
}

async fn run(peers: usize, loss: f64, quiet: Duration) -> Measurements {
    let fleet = Fleet::start(peers, loss).await;
    let before = fleet.wire.statistics().num_bytes_total;
    let false_alarms = fleet.false_alarms(quiet).await;
    let bytes = fleet.wire.statistics().num_bytes_total - before;
    let mut took = fleet.kill(peers / 2).await;
    took.sort();
    let pairs = (peers * (peers - 1)) as f64;
    Measurements {
        peers,
        loss,
        death_p50: took[took.len() / 2],
        death_max: took[took.len() - 1],
        false_alarms,
        pair_hours: pairs * quiet.as_secs_f64() / 3_600.0,
        bytes_per_second: bytes / quiet.as_secs().max(1) / peers as u64,
    }
}

#[tokio::test(start_paused = true)]
async fn failures_are_detected_quickly_without_false_alarms() {
    for (peers, loss) in [(12, 0.0), (16, 0.1)] {
        let found = run(peers, loss, Duration::from_secs(60)).await;
        assert_eq!(found.false_alarms, 0, "{}", found.to_json());
        assert!(found.death_max <= DETECTION_MAX, "{}", found.to_json());
    }
}

/// Each restart leaves a dead generation behind.
#[tokio::test(start_paused = true)]
async fn rolling_restarts_cause_no_false_alarms() {
    const PEERS: usize = 4;
    let mut fleet = Fleet::start(PEERS, 0.0).await;
    let began = Instant::now();
    for n in (0..PEERS).cycle().take(3 * PEERS) {
        fleet.restart(n).await;
        fleet.wait_for_full_view().await;
    }
    assert!(began.elapsed() < Duration::from_secs(120), "{:?}", began.elapsed());
    assert_eq!(
        fleet.false_alarms(Duration::from_secs(30)).await,
        0,
        "dead generations cause no false alarms"
    );
    sleep(Duration::from_secs(180)).await;
    for n in 0..PEERS {
        assert_eq!(fleet.tracked_generations(n).await, PEERS, "dead generations are purged");
    }
    fleet.wait_for_full_view().await;
    let took = fleet.kill(1).await;
    assert!(took.iter().all(|took| *took <= DETECTION_MAX), "{took:?}");
}

/// After five minutes each half has purged the other. The test then requests gossip exchanges, as a reconnect does.
#[tokio::test(start_paused = true)]
async fn partition_longer_than_grace_period_heals() {
    const HALF: usize = 3;
    let fleet = Fleet::start(2 * HALF, 0.0).await;
    fleet.split(HALF, true).await;
    sleep(Duration::from_secs(300)).await;
    for n in 0..2 * HALF {
        assert_eq!(fleet.live_view(n).await.len(), HALF - 1);
        assert_eq!(fleet.tracked_generations(n).await, HALF, "the other half is purged");
    }
    fleet.split(HALF, false).await;
    for (a, b) in (0..HALF).flat_map(|a| (HALF..2 * HALF).map(move |b| (a, b))) {
        fleet.handles[a].gossip(address::of(fleet.ids[b])).unwrap();
    }
    fleet.wait_for_full_view().await;
    assert_eq!(fleet.false_alarms(Duration::from_secs(30)).await, 0);
}

/// `FABRIC_PEERS=33 FABRIC_LOSS=0.1 FABRIC_SECONDS=900 cargo test --release -p membership --lib -- --ignored
/// --nocapture liveness::gossip::tests::simulation`
#[tokio::test(start_paused = true)]
#[ignore = "takes minutes; it measures"]
async fn measured() {
    fn from<T: std::str::FromStr>(name: &str, otherwise: T) -> T {
        let text = std::env::var(name).ok();
        text.and_then(|text| text.parse().ok()).unwrap_or(otherwise)
    }
    let seconds = Duration::from_secs(from("FABRIC_SECONDS", 60));
    let found = run(from("FABRIC_PEERS", 33), from("FABRIC_LOSS", 0.0), seconds).await;
    println!("{}", found.to_json());
}
