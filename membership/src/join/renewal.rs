//! The client side of certificate renewal through the join listener, for a member that the mesh rejects because its
//! certificate expired or it missed a CA rotation.
//!
//! No token is needed: the member proves possession of the key in its node record, as in a join. The exchange yields a
//! certificate and grants no other access.

use std::time::Duration;

use bytes::Bytes;
use quinn::Connection;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Denied, JoinError, RENEWAL_VERSION, RESPONSE_MAX, keying_material, renewal_message};
use crate::consensus::config_change::DecidedChange;
use crate::id::ClusterId;
use crate::mesh::{Close, tls};
use crate::pki::identity::NodeKey;

/// Timeout for the exchange with one anchor.
const DEADLINE: Duration = Duration::from_secs(10);

/// A member's request for a new certificate.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RenewalRequest {
    pub(crate) version: u16,
    pub(crate) key: [u8; 32],
    /// The version of the member's cluster configuration.
    pub(crate) since: u64,
    /// Ed25519 signature by `key` over the renewal prefix and the session's keying material.
    pub(crate) proof: Bytes,
}

/// The response to a successful renewal.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RenewalResponse {
    /// The new certificate (DER).
    pub(crate) certificate: Bytes,
    /// The configuration changes that the member missed. It verifies them as usual.
    pub(crate) decrees: Vec<DecidedChange>,
}

/// Builds the client configuration for connecting to the anchor with this public key.
pub(crate) fn renewal_client_config(cluster: ClusterId, anchor: &[u8; 32]) -> Result<quinn::ClientConfig, JoinError> {
    tls::renewer(cluster, *anchor).map_err(|error| JoinError::Local(error.to_string()))
}

/// Requests a renewal over a connection to an anchor, then closes the connection.
pub(crate) async fn renew(connection: &Connection, key: &NodeKey, since: u64) -> Result<RenewalResponse, JoinError> {
    let answer = timeout(DEADLINE, exchange(connection, key, since)).await;
    Close::Done.close(connection);
    let late = || JoinError::Unreachable("no answer in time".to_owned());
    Ok(answer.map_err(|_| late())???)
}

async fn exchange(
    connection: &Connection,
    key: &NodeKey,
    since: u64,
) -> Result<Result<RenewalResponse, Denied>, JoinError> {
    let lost = |error: &dyn std::fmt::Display| JoinError::Unreachable(error.to_string());
    let material = keying_material(connection, &key.public())
        .ok_or_else(|| JoinError::Local("cannot export TLS keying material".to_owned()))?;
    let request = RenewalRequest {
        version: RENEWAL_VERSION,
        key: key.public(),
        since,
        proof: key.sign(&renewal_message(&material)).to_vec().into(),
    };
    let request = postcard::to_stdvec(&request).map_err(|error| lost(&error))?;
    let (mut send, mut receive) = connection.open_bi().await.map_err(|error| lost(&error))?;
    send.write_all(&request).await.map_err(|error| lost(&error))?;
    send.finish().map_err(|error| lost(&error))?;
    let answer = receive.read_to_end(RESPONSE_MAX).await.map_err(|error| lost(&error))?;
    postcard::from_bytes(&answer).map_err(|_| lost(&"its answer cannot be read"))
}
