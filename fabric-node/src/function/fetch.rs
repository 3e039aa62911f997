//! Fetches missing packages from other nodes. Every node keeps all packages, because any workload may move to it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay::function::Digest;
use overlay::object::Kind;
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;
use crate::packages;
use crate::rpc::Client;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum interval between two scans of the Function objects.
const SCAN_PAUSE: Duration = Duration::from_millis(200);
/// How often the stored packages are checked again and unused ones deleted.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Nodes to ask in one attempt.
const PEERS_PER_ATTEMPT: usize = 8;

/// The longest pause between attempts for one package.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Spaces the attempts for a package that no node has, so that it does not delay the others.
struct Backoff {
    since: Instant,
    next: Instant,
}

impl Backoff {
    fn new() -> Self {
        Self {
            since: Instant::now(),
            next: Instant::now(),
        }
    }
}

pub(crate) async fn run(context: Context) {
    let mut missing = BTreeMap::<Digest, Backoff>::new();
    let (mut present, mut reviewed) = (BTreeSet::new(), Instant::now());
    loop {
        let mut changes = context.membership.changes();
        let wanted = wanted(&context);
        if reviewed.elapsed() >= RECHECK_INTERVAL {
            (present, reviewed) = (BTreeSet::new(), Instant::now());
            if let Err(error) = context.packages.expire(&wanted) {
                tracing::warn!(%error, "cannot delete unused packages");
            }
        }
        missing.retain(|digest, _| wanted.contains(digest));
        for digest in &wanted - &present {
            let Backoff { since, next } = missing.entry(digest).or_insert_with(Backoff::new);
            if context.packages.get(&digest).is_some() || *next <= Instant::now() && fetch(&context, digest).await {
                present.insert(digest);
                missing.remove(&digest);
            } else if *next <= Instant::now() {
                *next = Instant::now() + (since.elapsed() / 8).min(RETRY_MAX);
            }
        }
        sleep(SCAN_PAUSE).await;
        let _ = timeout(
            if wanted.is_subset(&present) {
                RECHECK_INTERVAL
            } else {
                SCAN_PAUSE
            },
            changes.recv(),
        )
        .await;
    }
}

fn wanted(context: &Context) -> BTreeSet<Digest> {
    context.membership.read(|replica| {
        let functions = replica
            .scopes()
            .flat_map(|scope| replica.intents_of(scope, Kind::Function.as_str()));
        functions
            .flat_map(|(_, versions)| versions.all())
            .filter_map(packages::digest)
            .collect()
    })
}

async fn fetch(context: &Context, digest: Digest) -> bool {
    let mut peers = context.live_peers();
    peers.shuffle(&mut rand::rng());
    for peer in peers.into_iter().take(PEERS_PER_ATTEMPT) {
        if let Ok(Some(bytes)) = Client::new(context, peer, CALL_TIMEOUT).package(digest).await
            && Digest::of(&bytes) == digest
        {
            return context
                .store_package(bytes)
                .await
                .inspect_err(|error| tracing::warn!(%digest, %error))
                .is_ok();
        }
    }
    false
}
