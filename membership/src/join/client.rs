//! The client side of the join protocol.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use quinn::{Connection, ConnectionError, Endpoint, TransportErrorCode};
use rand::Rng as _;
use tokio::time::timeout;

use super::token::Token;
use super::{Denied, Grant, RESPONSE_MAX, Request, VERSION, decode_response, keying_material, proof_message};
use crate::id::Label;
use crate::mesh::{Close, tls};
use crate::pki::identity::NodeKey;
use crate::pki::{self, PkiError, Roots};
use crate::wallclock;
use crate::wire::Versions;

/// Timeout for one seed address, from the first packet to the response. A failed connection attempt times out much
/// earlier, but an anchor may need this long to hear from a quorum.
const ADDRESS_DEADLINE: Duration = Duration::from_secs(18);

/// How long to keep retrying a busy anchor: long enough for a few hundred hosts to join at once.
const BUSY_RETRY_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum pause between those retries.
const BUSY_RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Why a host did not join.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    /// The anchor denied the request.
    #[error("{0}")]
    Denied(#[from] Denied),
    /// The anchor could not be reached at any address.
    #[error("{0}")]
    Unreachable(String),
    /// An address responded, but not as a node of the token's cluster.
    #[error("{0}")]
    WrongCluster(String),
    /// The token's root or the issued certificate is invalid.
    #[error("{0}")]
    Certificate(#[from] PkiError),
    /// The anchor is at its limit of concurrent joins, or one of the two hosts was too slow.
    #[error("busy, try again")]
    Busy,
    /// A problem on this host, such as an endpoint that cannot be set up.
    #[error("{0}")]
    Local(String),
}

/// Redeems a token to get a certificate for `key`. `from` is the source address and may be unspecified; `now` is the
/// time since 1970-01-01 UTC.
pub(crate) async fn join(
    token: &Token,
    key: &NodeKey,
    name: &Label,
    (from, wire): (IpAddr, Versions),
    now: Duration,
) -> Result<Grant, JoinError> {
    let roots = Roots::new(token.cluster, std::slice::from_ref(&token.root))?;
    let mut reasons = Vec::new();
    let mut stranger = false;
    let patient = wallclock::monotonic() + BUSY_RETRY_TIMEOUT;
    for seed in &token.seeds {
        let answer = loop {
            let answer = timeout(
                ADDRESS_DEADLINE,
                join_via_seed(token, &roots, key, name, (from, wire), *seed),
            )
            .await;
            if !matches!(answer, Ok(Err(JoinError::Busy))) || wallclock::monotonic() >= patient {
                break answer;
            }
            let pause = BUSY_RETRY_PAUSE_MAX.mul_f64(rand::rng().random());
            tokio::time::sleep(pause).await;
        };
        match answer {
            Ok(Ok(grant)) => return validate_grant(token, key, name, grant, now),
            Ok(Err(JoinError::Unreachable(why))) => reasons.push(format!("{seed}: {why}")),
            Ok(Err(busy @ JoinError::Busy)) => reasons.push(format!("{seed}: {busy}")),
            Ok(Err(JoinError::WrongCluster(why))) => {
                stranger = true;
                reasons.push(format!("{seed}: {why}"));
            }
            Ok(Err(other)) => return Err(other),
            Err(_) => reasons.push(format!("{seed}: no answer in time")),
        }
    }
    let reasons = reasons.join("; ");
    Err(if stranger {
        JoinError::WrongCluster(reasons)
    } else {
        JoinError::Unreachable(reasons)
    })
}

/// Validates a grant against the roots that it contains. The token's root only authenticates the anchor, which may
/// issue from a different root.
fn validate_grant(token: &Token, key: &NodeKey, name: &Label, grant: Grant, now: Duration) -> Result<Grant, JoinError> {
    let roots = Roots::new(token.cluster, &grant.bootstrap.cluster.roots)?;
    let leaf = roots.check(&grant.certificate, now)?;
    if leaf.node != key.id() || grant.bootstrap.cluster.id != token.cluster {
        return Err(JoinError::Certificate(PkiError::Malformed(
            "it is of another node or cluster",
        )));
    }
    match leaf.name {
        Some(other) if other != *name => Err(JoinError::Local(format!(
            "this host was admitted as {other} before, and the reply was lost: join with --name {other}"
        ))),
        _ => Ok(grant),
    }
}

async fn join_via_seed(
    token: &Token,
    roots: &Roots,
    key: &NodeKey,
    name: &Label,
    (from, wire): (IpAddr, Versions),
    seed: SocketAddr,
) -> Result<Grant, JoinError> {
    let local = |error: &dyn std::fmt::Display| JoinError::Local(error.to_string());
    let source = source_address(from, seed);
    let mut endpoint = Endpoint::client(source).map_err(|error| {
        JoinError::Local(format!(
            "nothing can be sent from {}: {error}; give --listen an address of this host",
            source.ip()
        ))
    })?;
    endpoint.set_default_client_config(tls::joiner(roots).map_err(|error| local(&error))?);
    let connection = endpoint
        .connect(seed, &pki::dns_name(token.anchor, token.cluster))
        .map_err(|error| JoinError::Unreachable(error.to_string()))?
        .await
        .map_err(|error| classify_connect_error(&error))?;
    let answer = exchange(&connection, token, key, (name, wire)).await;
    let answer = answer.map_err(|error| match connection.close_reason() {
        // An anchor that gives up during the handshake cannot always say so.
        Some(reason) if is_overloaded(&reason) || reason == ConnectionError::TimedOut => JoinError::Busy,
        _ => error,
    });
    Close::Done.close(&connection);
    let _late = timeout(Duration::from_secs(1), endpoint.wait_idle()).await;
    Ok(answer??)
}

/// Classifies a connection failure. With a host of another cluster, the handshake ends in a TLS alert, which QUIC
/// reports as an error code from 0x100 up (RFC 9001 section 4.8).
fn classify_connect_error(error: &ConnectionError) -> JoinError {
    match error {
        ConnectionError::TransportError(failed) if (0x100..0x200).contains(&u64::from(failed.code)) => {
            JoinError::WrongCluster(error.to_string())
        }
        _ if is_overloaded(error) => JoinError::Busy,
        _ => JoinError::Unreachable(error.to_string()),
    }
}

/// Whether the anchor refused the connection at a limit, or gave it up at a deadline. The latter looks like a dropped
/// connection, which has the application's code 0, or `APPLICATION_ERROR` during the handshake. If that message is lost,
/// the anchor answers the next packet with a stateless reset.
fn is_overloaded(error: &ConnectionError) -> bool {
    use TransportErrorCode as Code;
    match error {
        ConnectionError::ConnectionClosed(close) => {
            [Code::CONNECTION_REFUSED, Code::APPLICATION_ERROR].contains(&close.error_code)
        }
        ConnectionError::ApplicationClosed(close) if close.error_code.into_inner() == 0 => true,
        ConnectionError::Reset => true,
        _ => Close::Busy.is_reason(error) || Close::Slow.is_reason(error),
    }
}

/// Chooses the local address: `from` if its family and scope suit the seed, otherwise the unspecified address.
fn source_address(from: IpAddr, seed: SocketAddr) -> SocketAddr {
    let any = if seed.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        IpAddr::from(Ipv6Addr::UNSPECIFIED)
    };
    let usable = from.is_ipv4() == seed.is_ipv4() && (!from.is_loopback() || seed.ip().is_loopback());
    SocketAddr::new(if usable { from } else { any }, 0)
}

async fn exchange(
    connection: &Connection,
    token: &Token,
    key: &NodeKey,
    (name, wire): (&Label, Versions),
) -> Result<Result<Grant, Denied>, JoinError> {
    let lost = |error: &dyn std::fmt::Display| JoinError::Unreachable(error.to_string());
    let material = keying_material(connection, &key.public())
        .ok_or_else(|| JoinError::Local("cannot export TLS keying material".to_owned()))?;
    let request = Request {
        version: VERSION,
        token: token.id,
        secret: token.secret.clone(),
        name: name.clone(),
        key: key.public(),
        proof: key.sign(&proof_message(&material)).to_vec().into(),
    };
    let request = postcard::to_stdvec(&request).map_err(|error| lost(&error))?;
    let request = postcard::to_extend(&wire.pair(), request).map_err(|error| lost(&error))?;
    let (mut send, mut receive) = connection.open_bi().await.map_err(|error| lost(&error))?;
    send.write_all(&request).await.map_err(|error| lost(&error))?;
    send.finish().map_err(|error| lost(&error))?;
    let answer = receive.read_to_end(RESPONSE_MAX).await.map_err(|error| lost(&error))?;
    decode_response(&answer).ok_or_else(|| lost(&"its answer cannot be read"))
}
