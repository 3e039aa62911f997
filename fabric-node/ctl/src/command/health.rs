//! `status --wait`: polls the node until it is healthy.

use std::time::Duration;

use fabric_client::Client;
use fabric_client::exit::Exit;
use fabric_client::types::Status;

use crate::error::Problem;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Alarms that mean this node cannot forward or accept changes. The others are advisory, or concern other nodes.
const BLOCKING_ALARMS: [&str; 11] = [
    "certificate-expired",
    "clock-off",
    "cluster-recovered",
    "encryption-failed",
    "node-removed",
    "not-programmed",
    "store-failed",
    "store-unavailable",
    "takeover-pending",
    "tunnel-address",
    "wire-version-too-old",
];

/// The first healthy status, or the last problem seen before the timeout.
pub(super) async fn wait(client: &Client, timeout: Duration) -> Result<Status, Problem> {
    let mut last = Problem::Silent("timed out".to_owned());
    let poll = async {
        loop {
            match client.status().await.map_err(Problem::from).and_then(healthy) {
                Err(problem) if matches!(problem.exit(), Exit::NoDaemon | Exit::TryAgain) => last = problem,
                result => return result,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let result = tokio::time::timeout(timeout, poll).await;
    result.unwrap_or(Err(last))
}

fn healthy(status: Status) -> Result<Status, Problem> {
    let alarms = status
        .alarms
        .iter()
        .filter(|alarm| BLOCKING_ALARMS.contains(&alarm.name.as_str()));
    let mut reasons: Vec<String> = alarms
        .map(|alarm| format!("{}: {}", alarm.name, alarm.message))
        .collect();
    let pending = status.domains.iter().filter(|domain| !domain.programmed);
    reasons.extend(pending.map(|domain| format!("domain {} is not programmed", domain.name)));
    reasons.extend(status.datapath.self_test.problems.iter().cloned());
    if status.bgp_settling {
        reasons.push("its BGP prefixes are still announced as a last resort".to_owned());
    }
    // A node that has just joined may know the anchors before it knows any peer.
    let has_peers =
        status.peers.suspect + status.peers.dead > 0 || status.cluster.anchors.iter().any(|id| *id != status.node.id);
    if has_peers && status.peers.live == 0 {
        reasons.push("no peer is reachable: check that the mesh port is open between the hosts".to_owned());
    }
    match reasons.is_empty() {
        true => Ok(status),
        false => Err(Problem::Unhealthy(reasons.join("; "))),
    }
}
