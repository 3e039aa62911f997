//! Keeps the HTTPS API's TLS credentials current when the node's certificate is renewed or the roots change.

use std::sync::Arc;

use membership::pki::PkiError;
use membership::service::Membership;
use tokio::sync::watch;

use crate::api::server::https::Credentials;
use crate::tasks::Tasks;

/// Returns a channel with the current credentials, which a task updates.
pub(super) fn follow(membership: &Membership, tasks: &Tasks) -> Result<watch::Receiver<Credentials>, PkiError> {
    let mut changes = membership.credentials_changed();
    changes.mark_unchanged();
    let (sender, receiver) = watch::channel(current(membership)?);
    let membership = membership.clone();
    tasks.spawn("the update of the API's certificate", async move {
        while changes.changed().await.is_ok() {
            match current(&membership) {
                Ok(credentials) => drop(sender.send_replace(credentials)),
                Err(error) => tracing::error!("the API keeps its previous certificate: {error}"),
            }
        }
    });
    Ok(receiver)
}

fn current(membership: &Membership) -> Result<Credentials, PkiError> {
    let (tls, roots) = membership.api_tls()?;
    Ok(Credentials {
        tls: Arc::new(tls),
        roots,
    })
}
