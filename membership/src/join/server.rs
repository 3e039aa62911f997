//! The server side of the join protocol, which runs on anchors.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quinn::Connection;
use serde::Serialize;
use tokio::time::timeout;

use super::token::{Secret, TokenId};
use super::{
    Denied, Grant, RENEWAL_VERSION, REQUEST_MAX, RenewalRequest, RenewalResponse, Request, VERSION, keying_material,
    proof_message, renewal_message,
};
use crate::id::{Label, NodeId};
use crate::mesh::Close;
use crate::pki::identity;
use crate::store::data_dir::Bootstrap;
use crate::wire::versions::{FIRST, Versions};

/// Timeout for receiving a request. Slots for unauthenticated clients are few, and idle clients must not hold them.
const REQUEST_DEADLINE: Duration = Duration::from_secs(3);
/// Timeout for the client to read a successful response.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for the client to read a denial.
const DENIAL_DEADLINE: Duration = Duration::from_secs(2);

/// A host that asks to join, and its credentials.
#[derive(Debug, Clone)]
pub(crate) struct Applicant {
    /// The requested node name.
    pub(crate) name: Label,
    /// Its public key. Possession of the private key has been verified.
    pub(crate) key: [u8; 32],
    pub(crate) token: TokenId,
    pub(crate) secret: Secret,
    /// The wire versions that it supports.
    pub(crate) wire: Versions,
}

/// The anchor's enrollment service, as used by the join protocol.
pub(crate) trait Enrollment: Send + Sync {
    /// Spends one use of the token on the applicant's key and returns its certificate (DER). Both are persisted before
    /// this returns.
    fn admit(&self, applicant: Applicant) -> BoxFuture<'_, Result<Bytes, Denied>>;

    /// Issues a new certificate (DER) to a member that has proved possession of `key`, and returns it with the
    /// configuration changes after version `since`.
    fn renew(&self, key: &[u8; 32], since: u64) -> Result<RenewalResponse, Denied>;

    /// The cluster state that a new node starts from.
    fn bootstrap(&self) -> Bootstrap;
}

/// A decoded request.
#[derive(Debug)]
pub(crate) enum DecodedRequest {
    /// Join the cluster.
    Join(Request, Versions),
    /// Renew a member's certificate.
    Renew(RenewalRequest),
}

/// The outcome of a successful request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Served {
    /// A node joined.
    Joined(NodeId),
    /// A member renewed its certificate.
    Renewed(NodeId),
}

/// Serves one connection and returns the outcome, or the reason for the denial.
pub(crate) async fn serve(connection: &Connection, registrar: &Arc<dyn Enrollment>) -> Result<Served, Denied> {
    let lost = |_| Denied::Failed("the connection was lost".to_owned());
    let asked = async {
        let (send, mut receive) = connection.accept_bi().await.map_err(lost)?;
        let request = receive.read_to_end(REQUEST_MAX).await;
        Ok((send, request.map_err(|error| Denied::Failed(error.to_string()))?))
    };
    let (mut send, request) = timeout(REQUEST_DEADLINE, asked)
        .await
        .unwrap_or_else(|_| Err(Denied::Failed("its request did not come in time".to_owned())))?;
    let decided = handle_request(connection, registrar, &request).await;
    let (answer, outcome) = match decided {
        Ok((served, answer)) => (Ok(answer), Ok(served)),
        Err(denied) => (encode_response(&Err::<(), _>(denied.clone())), Err(denied)),
    };
    let patience = if outcome.is_ok() {
        RESPONSE_DEADLINE
    } else {
        DENIAL_DEADLINE
    };
    if let Ok(bytes) = answer {
        let written = timeout(patience, send.write_all(&bytes)).await;
        if matches!(written, Ok(Ok(()))) && send.finish().is_ok() {
            // The client closes the connection once it has read the response.
            let _late = timeout(patience, connection.closed()).await;
        }
    }
    Close::Done.close(connection);
    outcome
}

async fn handle_request(
    connection: &Connection,
    registrar: &Arc<dyn Enrollment>,
    request: &[u8],
) -> Result<(Served, Vec<u8>), Denied> {
    match read(request)? {
        DecodedRequest::Join(request, wire) => {
            let (node, grant) = admit(connection, registrar, request, wire).await?;
            Ok((Served::Joined(node), encode_response(&Ok(grant))?))
        }
        DecodedRequest::Renew(request) => {
            verify_proof(connection, &request.key, &request.proof, renewal_message)?;
            let renewed = registrar.renew(&request.key, request.since)?;
            Ok((
                Served::Renewed(NodeId::of_key(&request.key)),
                encode_response(&Ok(renewed))?,
            ))
        }
    }
}

fn encode_response<T: Serialize>(answer: &Result<T, Denied>) -> Result<Vec<u8>, Denied> {
    postcard::to_stdvec(answer).map_err(|error| Denied::Failed(error.to_string()))
}

/// Verifies the client's proof of possession of `key`.
fn verify_proof(
    connection: &Connection,
    key: &[u8; 32],
    proof: &[u8],
    message: fn(&[u8; 32]) -> Vec<u8>,
) -> Result<(), Denied> {
    let material = keying_material(connection, key).ok_or(Denied::Proof)?;
    let signature = <&[u8; 64]>::try_from(proof).map_err(|_| Denied::Proof)?;
    if identity::verify(key, &message(&material), signature) {
        Ok(())
    } else {
        Err(Denied::Proof)
    }
}

async fn admit(
    connection: &Connection,
    registrar: &Arc<dyn Enrollment>,
    request: Request,
    wire: Versions,
) -> Result<(NodeId, Grant), Denied> {
    verify_proof(connection, &request.key, &request.proof, proof_message)?;
    let node = NodeId::of_key(&request.key);
    let Request {
        name,
        key,
        token,
        secret,
        ..
    } = request;
    let certificate = registrar
        .admit(Applicant {
            name,
            key,
            token,
            secret,
            wire,
        })
        .await?;
    Ok((
        node,
        Grant {
            certificate,
            bootstrap: registrar.bootstrap(),
        },
    ))
}

/// Decodes a request. A join request is followed by the client's wire versions; clients that predate version
/// negotiation omit them.
pub(crate) fn read(bytes: &[u8]) -> Result<DecodedRequest, Denied> {
    // The version comes first, so that a newer protocol can be distinguished from garbage.
    let (version, _) = postcard::take_from_bytes::<u16>(bytes).map_err(|_| Denied::Version(0))?;
    let unreadable = || Denied::Failed("the request cannot be read".to_owned());
    if version == RENEWAL_VERSION {
        let renewal = postcard::from_bytes(bytes).map_err(|_| unreadable())?;
        return Ok(DecodedRequest::Renew(renewal));
    }
    if version != VERSION {
        return Err(Denied::Version(version));
    }
    let (request, rest) = postcard::take_from_bytes(bytes).map_err(|_| unreadable())?;
    let versions: (u16, u16) = match rest {
        [] => (FIRST, FIRST),
        rest => postcard::from_bytes(rest).map_err(|_| unreadable())?,
    };
    Ok(DecodedRequest::Join(
        request,
        versions.try_into().map_err(|()| unreadable())?,
    ))
}
