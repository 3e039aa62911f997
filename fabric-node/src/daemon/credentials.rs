//! Keeps the HTTPS API's TLS credentials current when the node's certificate is renewed or the roots change.

use std::collections::BTreeSet;
use std::sync::Arc;

use membership::pki::PkiError;
use membership::service::Membership;
use tokio::sync::watch;

use crate::api::server::https::Credentials;
use crate::config::Config;
use crate::tasks::Tasks;

/// Keeps the API's certificate valid for the node's name, its addresses and the configured names.
pub(super) fn request(config: &Config, membership: &Membership, tasks: &Tasks) {
    let own = membership
        .members()
        .into_iter()
        .find(|member| member.id == membership.id());
    let (Some(listener), Some(own)) = (config.api.https, own) else {
        return;
    };
    let addresses = own
        .record
        .addresses
        .iter()
        .chain([&listener.0])
        .map(|address| address.ip());
    let mut names = BTreeSet::from_iter(addresses.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
    names.extend(config.api.names.iter().cloned().chain([own.record.name.to_string()]));
    let membership = membership.clone();
    tasks.spawn("the renewal of the API's certificate", async move {
        membership.certify_api(Vec::from_iter(names)).await
    });
}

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
