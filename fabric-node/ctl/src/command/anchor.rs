//! The `anchor` commands.

use fabric_client::types::anchors::{AnchorRequest, Anchors};
use fabric_client::{Client, Error, path_segment};

use crate::args::AnchorCommand;
use crate::output::tables::{grid, state};

/// Runs the command and returns the resulting list of anchors.
pub(super) async fn run(client: &Client, command: AnchorCommand) -> Result<Anchors, Error> {
    match command {
        AnchorCommand::List => client.get("/v1/anchors").await,
        AnchorCommand::Add { node } => client.post("/v1/anchors", &AnchorRequest { node }).await,
        AnchorCommand::Remove { node } => client.delete(&format!("/v1/anchors/{}", path_segment(&node))).await,
    }
}

/// Formats the anchors as a table.
pub(super) fn table(anchors: &Anchors) -> String {
    let rows = anchors.anchors.iter().map(|anchor| {
        vec![
            anchor.name.clone(),
            anchor.id.clone(),
            state(anchor.state).to_owned(),
            anchor.since.to_string(),
        ]
    });
    let rows = grid(&["NAME", "ID", "STATE", "SINCE"], rows);
    let (version, majority) = (anchors.version, anchors.majority);
    format!(
        "{rows}{majority} of {} must agree; version {version} of the cluster record\n",
        anchors.anchors.len()
    )
}
