//! The `anchor` commands.

use crate::api::types::anchors::{AnchorRequest, Anchors};
use crate::ctl::args::AnchorCommand;
use crate::ctl::client::Client;
use crate::ctl::error::Problem;
use crate::ctl::output::tables::{grid, state};

/// Runs the command and returns the resulting list of anchors.
pub(super) async fn run(client: &Client, command: AnchorCommand) -> Result<Anchors, Problem> {
    match command {
        AnchorCommand::List => client.get("/v1/anchors").await,
        AnchorCommand::Add { node } => client.post("/v1/anchors", &AnchorRequest { node }).await,
        AnchorCommand::Remove { node } => client.delete(&format!("/v1/anchors/{}", segment(&node))).await,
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

/// Makes a node name or ID safe as a URL path segment (RFC 3986 section 3.3). Valid ones are unchanged, and the daemon
/// reports invalid ones.
pub(super) fn segment(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
    text.chars().map(|c| if plain(c) { c } else { '_' }).collect()
}
