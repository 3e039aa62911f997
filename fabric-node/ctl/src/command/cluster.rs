//! The `cluster` commands.

use fabric_client::types::recovery::Recovered;
use fabric_client::types::upgrade::{Upgrade, UpgradeNode};
use fabric_client::{Client, Error};

use crate::output::tables::{grid, state};

/// Describes a recovery, and the steps that are left.
pub(super) fn recovery(recovered: &Recovered) -> String {
    let mut text = match recovered.dry_run {
        true => "Nothing was changed. With --yes, this node becomes the only anchor, with a new CA.\n",
        false => "This node is now the only anchor, with a new CA.\n",
    }
    .to_owned();
    for (heading, names) in [
        ("Nodes that do not answer, and are removed", &recovered.removed),
        ("Users that need `fabricctl user renew NAME`", &recovered.users),
        (
            "Nodes that need `fabricctl cluster recover --token TOKEN`",
            &recovered.survivors,
        ),
    ] {
        if !names.is_empty() {
            text += &format!("{heading}: {}\n", names.join(", "));
        }
    }
    text.extend(recovered.token.iter().map(|token| format!("Token: {token}\n")));
    text
}

/// Returns the resulting upgrade state.
pub(super) async fn upgrade(client: &Client, finish: bool) -> Result<Upgrade, Error> {
    match finish {
        false => client.get("/v1/cluster/upgrade").await,
        true => client.post("/v1/cluster/upgrade/finish", &serde_json::json!({})).await,
    }
}

/// Formats the nodes' versions as a table, followed by the next step.
pub(super) fn table(upgrade: &Upgrade) -> String {
    let rows = upgrade.nodes.iter().map(|node| {
        vec![
            node.name.clone(),
            node.id.clone(),
            node.software.clone(),
            version_range(node),
            state(node.state).to_owned(),
            node.obstacle.clone().unwrap_or_else(|| "-".to_owned()),
        ]
    });
    let rows = grid(&["NAME", "ID", "SOFTWARE", "WIRE", "STATE", "OBSTACLE"], rows);
    let agreed = format!("The cluster version is {}.", upgrade.agreed);
    let next = match upgrade.next {
        None => "This node supports nothing newer.".to_owned(),
        Some(next) if upgrade.nodes.iter().any(|node| node.obstacle.is_some()) => {
            format!(
                "Version {next} is blocked: upgrade, bring back or remove those nodes, or raise their [wire] max and restart them."
            )
        }
        Some(next) => {
            format!(
                "All nodes support version {next}: `fabricctl cluster upgrade --finish` on the host of an anchor \
                 moves to the newest version that all support."
            )
        }
    };
    format!("{rows}{agreed} {next}\n")
}

fn version_range(node: &UpgradeNode) -> String {
    match node.oldest == node.newest {
        true => node.newest.to_string(),
        false => format!("{} to {}", node.oldest, node.newest),
    }
}
