//! The certificate of the API server: a node certificate that also has the names under which clients know the host.
//! Without one, as with anchors of an earlier release, the API uses the node's own certificate.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::enrollment;
use crate::id::NodeId;
use crate::record::Digest;
use crate::service::Membership;
use crate::service::cluster::maintenance;
use crate::service::rpc::{self, Request};
use crate::service::shared::state::State;
use crate::wallclock;

const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Stored {
    names: Vec<String>,
    /// It is replaced together with this certificate of the node.
    node_certificate: Digest,
    certificate: Bytes,
}

impl Membership {
    /// Keeps the API's certificate valid for these DNS names and IP addresses. Runs until it is cancelled.
    pub async fn certify_api(&self, names: Vec<String>) {
        let (mut changes, mut pause) = (self.credentials_changed(), RETRY_MIN);
        loop {
            if let Err(why) = self.update_api_certificate(&names).await {
                tracing::debug!("the API has no certificate for its names yet: {why}");
                tokio::time::sleep(pause).await;
                pause = RETRY_MAX.min(pause * 2);
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn update_api_certificate(&self, names: &[String]) -> Result<(), String> {
        let (state, mesh, names) = (&self.0.state, &self.0.mesh, names.to_vec());
        let node_certificate = Digest::of(&[&state.identity().certificate]);
        // During a rotation, users' identity files know only the old root. Its certificate stays until it is distrusted.
        let is_current =
            |stored: &Stored| stored.node_certificate == node_certificate || !has_own_root(state, &stored.certificate);
        if load(state).is_some_and(|stored| stored.names == names && is_current(&stored)) {
            return Ok(());
        }
        let checked = |certificate: Bytes| {
            (is_valid(state, &certificate) && has_own_root(state, &certificate))
                .then_some(certificate)
                .ok_or("it is invalid".to_owned())
        };
        let mut issued = issue(state, state.id(), &names).and_then(checked);
        for anchor in self.cluster().anchors.nodes {
            if issued.is_err() && mesh.is_connected(anchor) {
                issued = rpc::ask(mesh, anchor, &Request::CertifyApi(names.clone()))
                    .await
                    .and_then(checked);
            }
        }
        let stored = Stored {
            names,
            node_certificate,
            certificate: issued?,
        };
        let bytes = postcard::to_stdvec(&stored).map_err(|error| error.to_string())?;
        state
            .data_dir
            .store_api_certificate(&bytes)
            .map_err(|error| error.to_string())?;
        state.credentials_changed.send_modify(|version| *version += 1);
        Ok(())
    }
}

/// The certificate that the API presents.
pub(super) fn current(state: &State) -> Bytes {
    load(state).map_or_else(|| state.identity().certificate.clone(), |stored| stored.certificate)
}

/// Answers [`Request::CertifyApi`].
pub(crate) fn issue(state: &State, node: NodeId, names: &[String]) -> Result<Bytes, String> {
    let cluster = state.roster().cluster().clone();
    let authority = enrollment::authority(state, &cluster).ok_or("this node has no CA key")?;
    let key = maintenance::key_of(state, node).ok_or("the node's record is not here yet")?;
    let name = enrollment::name_of(state, node);
    let issued = authority.issue_for_hosts(
        name.as_ref(),
        &key,
        names,
        state.certificate_life,
        wallclock::since_epoch(),
    );
    issued.map_err(|error| error.to_string())
}

fn load(state: &State) -> Option<Stored> {
    let stored: Stored = postcard::from_bytes(&state.data_dir.api_certificate()?).ok()?;
    is_valid(state, &stored.certificate).then_some(stored)
}

fn has_own_root(state: &State, certificate: &Bytes) -> bool {
    let roots = state.trust.roots();
    roots.signer(certificate) == roots.signer(&state.identity().certificate)
}

fn is_valid(state: &State, certificate: &Bytes) -> bool {
    let leaf = state.trust.roots().check(certificate, wallclock::since_epoch());
    leaf.is_ok_and(|leaf| leaf.node == state.id())
}
