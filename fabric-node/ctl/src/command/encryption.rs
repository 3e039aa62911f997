//! The `encryption` commands.

use std::time::Duration;

use fabric_client::Client;
use fabric_client::types::encryption::{ClusterEncryption, NodeEncryption, PeerEncryption};
use fabric_client::types::error::ApiError;
use tokio::time::{Instant, sleep};

use crate::args::EncryptionCommand;
use crate::error::Problem;
use crate::output::tables::grid;

const PATH: &str = "/v1/encryption";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const UNUSED: &str = "no node has a key: set `encryption` on a Domain, or see the alarms in `fabricctl status`";

/// Runs the command and returns the resulting state.
pub(super) async fn run(client: &Client, command: EncryptionCommand) -> Result<ClusterEncryption, Problem> {
    let (mut state, pending, args): (_, fn(&ClusterEncryption) -> Option<String>, _) = match command {
        EncryptionCommand::Status(args) => (
            client.get(PATH).await?,
            |it| unencrypted(it).or_else(|| rotation(it)),
            args,
        ),
        EncryptionCommand::Rotate(args) => {
            let started = client.post(&format!("{PATH}/rotate"), &serde_json::json!({})).await?;
            (started, rotation, args)
        }
    };
    let started = Instant::now();
    while let Some(why) = pending(&state).filter(|_| args.wait) {
        if started.elapsed() >= args.timeout {
            return Err(Problem::Api(ApiError::try_again(format!("timed out: {why}"))));
        }
        sleep(POLL_INTERVAL).await;
        state = client.get(PATH).await?;
    }
    Ok(state)
}

fn rotation(state: &ClusterEncryption) -> Option<String> {
    let nodes = &state.rotation_waits_for;
    (!nodes.is_empty()).then(|| format!("the key rotation waits for {}", nodes.join(", ")))
}

fn unencrypted(state: &ClusterEncryption) -> Option<String> {
    if state.epoch.is_none() {
        return Some(UNUSED.to_owned());
    }
    let node = state.nodes.iter().find(|it| !problems(it).is_empty())?;
    Some(format!(
        "not all tunnels of {} are encrypted: {}",
        node.name,
        problems(node).join(", ")
    ))
}

fn problems(node: &NodeEncryption) -> Vec<String> {
    let Some(peers) = &node.peers else {
        return vec!["the node does not answer".to_owned()];
    };
    let failed = peers.iter().filter(|(_, state)| **state != PeerEncryption::Encrypted);
    failed
        .map(|(peer, state)| format!("{peer} ({})", state.as_str()))
        .collect()
}

/// Formats the nodes as a table, followed by a summary.
pub(super) fn table(state: &ClusterEncryption) -> String {
    if state.epoch.is_none() {
        return UNUSED.to_owned();
    }
    let or_none = |text: Option<String>| text.filter(|it| !it.is_empty()).unwrap_or_else(|| "-".to_owned());
    let rows = state.nodes.iter().map(|node| {
        let encrypted = |peers: usize| format!("{} of {peers}", peers - problems(node).len());
        vec![
            node.name.clone(),
            or_none(node.epoch.map(|it| it.to_string())),
            or_none(node.public_key.clone()),
            or_none(node.peers.as_ref().map(|it| encrypted(it.len()))),
            or_none(Some(problems(node).join(", "))),
        ]
    });
    let summary = rotation(state).or_else(|| {
        unencrypted(state)
            .is_none()
            .then(|| "all tunnels are encrypted".to_owned())
    });
    grid(&["NAME", "EPOCH", "PUBLIC KEY", "ENCRYPTED", "NOT ENCRYPTED"], rows) + &summary.unwrap_or_default()
}
