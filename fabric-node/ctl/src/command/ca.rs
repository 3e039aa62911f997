//! The `ca` commands.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use fabric_client::types::ca::{Ca, CaRotate, CaStep};
use fabric_client::{Client, Error};
use serde::Serialize;

use super::pem_file::{file_problem, write};
use crate::args::{ExportArgs, RotateArgs};
use crate::error::Problem;
use crate::output::tables::grid;

/// Fetches the state of the CA.
pub(super) async fn show(client: &Client) -> Result<Ca, Error> {
    client.get("/v1/ca").await
}

/// Begins, finishes or cancels a rotation, and returns the resulting state.
pub(super) async fn rotate(client: &Client, args: &RotateArgs) -> Result<Ca, Error> {
    let step = match (args.finish, args.cancel) {
        (true, _) => CaStep::Finish,
        (false, true) => CaStep::Cancel,
        (false, false) => CaStep::Begin,
    };
    let force = args.force;
    client.post("/v1/ca/rotate", &CaRotate { step, force }).await
}

/// The summary of an export.
#[derive(Debug, Serialize)]
pub(crate) struct Exported {
    file: String,
    fingerprints: Vec<String>,
}

impl Exported {
    /// The human-readable form.
    pub(crate) fn text(&self) -> String {
        let roots: Vec<String> = self.fingerprints.iter().map(|root| format!("  {root}\n")).collect();
        format!(
            "{} has the certificates of these roots, and no key:\n{}",
            self.file,
            roots.concat()
        )
    }
}

/// Writes the root certificates to a world-readable file.
pub(super) async fn export(client: &Client, args: &ExportArgs) -> Result<Exported, Problem> {
    let ca = show(client).await?;
    let parts: Vec<&str> = ca.roots.iter().map(|root| &*root.pem).collect();
    let written = write(&args.file, &parts, args.force)
        .and_then(|()| std::fs::set_permissions(&args.file, Permissions::from_mode(0o644)));
    written.map_err(|error| file_problem(&args.file, error))?;
    Ok(Exported {
        file: args.file.display().to_string(),
        fingerprints: ca.roots.into_iter().map(|root| root.fingerprint).collect(),
    })
}

/// Formats the roots as a table, followed by the progress of certificate renewal.
pub(super) fn table(ca: &Ca) -> String {
    let rows = ca.roots.iter().map(|root| {
        let key = if root.key_here { "here" } else { "-" };
        let use_ = if root.issues { "issues" } else { "trusted" };
        vec![
            use_.to_owned(),
            root.not_before.clone(),
            root.not_after.clone(),
            root.certificates.to_string(),
            key.to_owned(),
            root.fingerprint.clone(),
        ]
    });
    let rows = grid(&["ROOT", "FROM", "UNTIL", "NODES", "KEY", "SHA-256"], rows);
    format!("{rows}{}\n", progress(ca))
}

fn progress(ca: &Ca) -> String {
    let done = ca.nodes.saturating_sub(ca.pending.len());
    let so_far = format!("{done} of {} nodes have a certificate from the issuing root", ca.nodes);
    let rotating = ca.roots.len() > 1;
    match (&ca.pending[..], rotating) {
        ([], false) => so_far,
        ([], true) => {
            format!(
                "{so_far}; renew all users (`fabricctl user list`), replace CA files (`fabricctl ca export FILE`), \
                 and next: fabricctl ca rotate --finish"
            )
        }
        (pending, _) => format!("{so_far}; not yet: {}", pending.join(", ")),
    }
}
