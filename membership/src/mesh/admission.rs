//! Admission checks after the TLS handshake. TLS has verified that the certificate, if any, chains to a cluster root;
//! this module checks its contents against the connection's protocol and expected peer. Every refusal has a counter and
//! a close code that the peer sees.

use std::time::Duration;

use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, ConnectionError, VarInt};
use rustls::pki_types::CertificateDer;

use super::tls::{JOIN_ALPN, MESH_ALPN};
use crate::counter::Counter;
use crate::id::NodeId;
use crate::pki::{Leaf, PkiError, Roots};
use crate::wire;

/// Application error codes (RFC 9000 section 20.2) with which connections are closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Close {
    /// The node is shutting down.
    Shutdown = 0x01,
    /// The two nodes have another connection.
    Duplicate = 0x02,
    /// The mesh protocol requires a certificate.
    NoCertificate = 0x03,
    /// The certificate does not belong to a member.
    Certificate = 0x04,
    /// The peer violated the protocol.
    Protocol = 0x05,
    /// A deadline passed.
    Slow = 0x06,
    /// The connection ended normally.
    Done = 0x07,
    /// No wire version in common.
    WireVersion = 0x08,
    /// A concurrency limit was reached; retry later.
    Busy = 0x09,
    /// The node was removed from the cluster.
    Removed = 0x0a,
    /// Another process with the same key is connected.
    Cloned = 0x0b,
}

impl Close {
    /// The reason phrase sent to the peer.
    fn reason_phrase(self) -> &'static [u8] {
        match self {
            Self::Shutdown => b"the node is shutting down",
            Self::Duplicate => b"duplicate connection",
            Self::NoCertificate => b"a certificate of this cluster is needed: join it first",
            Self::Certificate => b"the certificate does not belong to a member of this cluster",
            Self::Protocol => b"protocol error",
            Self::Slow => b"too slow",
            Self::Cloned => b"this node already runs on another host",
            Self::Done => b"done",
            Self::WireVersion => b"no wire version in common",
            Self::Busy => b"busy, try again",
            Self::Removed => b"this node was removed from the cluster",
        }
    }

    /// Closes a connection for this reason.
    pub(crate) fn close(self, connection: &Connection) {
        self.close_with_reason(connection, self.reason_phrase());
    }

    /// Closes a connection with this code and a custom reason phrase.
    pub(super) fn close_with_reason(self, connection: &Connection, words: &[u8]) {
        connection.close(VarInt::from_u32(self as u32), words);
    }

    /// Whether a connection ended for this reason.
    pub(crate) fn is_reason(self, error: &ConnectionError) -> bool {
        matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == VarInt::from_u32(self as u32))
    }
}

/// Whether the peer closed the connection because this node was removed.
pub(crate) fn removed_us(error: &ConnectionError) -> bool {
    Close::Removed.is_reason(error)
}

/// The peer's reason phrase, if it closed the connection for lack of a common wire version.
pub(super) fn wire_mismatch_reason(error: &ConnectionError) -> Option<String> {
    match error {
        ConnectionError::ApplicationClosed(close) if Close::WireVersion.is_reason(error) => {
            Some(wire::sanitize_peer_text(&String::from_utf8_lossy(&close.reason)))
        }
        _ => None,
    }
}

/// Whether the peer refused this node's certificate. A client learns this only after its own handshake completes.
pub(crate) fn refused_us(error: &ConnectionError) -> bool {
    let by_tls = matches!(error, ConnectionError::ConnectionClosed(_))
        && handshake_failure_counter(error) == Counter::RefusedCertificate;
    by_tls || Close::Certificate.is_reason(error) || Close::NoCertificate.is_reason(error)
}

/// Describes a handshake failure for operators, replacing a TLS name mismatch with its likely cause.
pub(super) fn describe_handshake_error(error: &ConnectionError) -> String {
    let words = error.to_string();
    // This is rustls's wording, which also appears in the peer's close reason.
    match words.contains("not valid for name") {
        true => {
            "an unexpected node answers at that address: two nodes advertise the same address, or a node was reset and \
         its old entry was not removed (`fabricctl peers`, `fabricctl node remove`)"
                .to_owned()
        }
        false => words,
    }
}

/// The application protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// Traffic between members.
    Mesh,
    /// A join or renewal, from a node without a valid certificate.
    Join,
}

/// Why a connection is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    /// An unknown application protocol.
    #[error("it uses another protocol")]
    Protocol,
    /// The peer uses the mesh protocol without a certificate.
    #[error("it showed no certificate")]
    NoCertificate,
    /// The certificate does not belong to a member.
    #[error("{0}")]
    Certificate(#[from] PkiError),
    /// The peer presented this node's own identity.
    #[error("it has this node's own identity: the key was copied to another machine")]
    OwnIdentity,
    /// The peer was removed from the cluster.
    #[error("node {0} was removed from the cluster")]
    Removed(NodeId),
    /// A different node than the dialled one answered.
    #[error("node {0} answered in place of the one that was dialled")]
    WrongPeer(NodeId),
}

impl Refused {
    /// The counter for this refusal.
    pub(crate) fn counter(&self) -> Counter {
        match self {
            Self::Protocol => Counter::RefusedProtocol,
            Self::NoCertificate => Counter::RefusedNoCertificate,
            Self::Certificate(PkiError::OtherCluster(_) | PkiError::NotItsKey { .. }) => Counter::RefusedIdentity,
            Self::Certificate(_) => Counter::RefusedCertificate,
            Self::OwnIdentity => Counter::RefusedOwnIdentity,
            Self::WrongPeer(_) => Counter::RefusedWrongPeer,
            Self::Removed(_) => Counter::RefusedRemoved,
        }
    }

    /// The close code sent to the peer.
    pub(crate) fn close(&self) -> Close {
        match self {
            Self::Protocol => Close::Protocol,
            Self::NoCertificate => Close::NoCertificate,
            Self::Removed(_) => Close::Removed,
            Self::Certificate(_) | Self::OwnIdentity | Self::WrongPeer(_) => Close::Certificate,
        }
    }
}

/// The protocol that a connection negotiated through ALPN.
pub(crate) fn protocol(connection: &Connection) -> Result<Protocol, Refused> {
    let data = connection
        .handshake_data()
        .and_then(|data| data.downcast::<HandshakeData>().ok());
    match data.and_then(|data| data.protocol).as_deref() {
        Some(MESH_ALPN) => Ok(Protocol::Mesh),
        Some(JOIN_ALPN) => Ok(Protocol::Join),
        _ => Err(Refused::Protocol),
    }
}

/// Authenticates the peer of a mesh connection. `now` is the time since 1970-01-01 UTC.
pub(crate) fn peer(connection: &Connection, roots: &Roots, own: NodeId, now: Duration) -> Result<NodeId, Refused> {
    let node = leaf(connection, roots, now)?.node;
    if node == own {
        Err(Refused::OwnIdentity)
    } else {
        Ok(node)
    }
}

/// Verifies and returns the peer's certificate.
pub(crate) fn leaf(connection: &Connection, roots: &Roots, now: Duration) -> Result<Leaf, Refused> {
    let shown = peer_certificate(connection).ok_or(Refused::NoCertificate)?;
    Ok(roots.check(&shown, now)?)
}

/// Whether one of `roots` signed the peer's certificate, ignoring expiry.
pub(crate) fn is_signed_by(connection: &Connection, roots: &Roots) -> bool {
    peer_certificate(connection).is_some_and(|shown| roots.check_record(&shown).is_ok())
}

fn peer_certificate(connection: &Connection) -> Option<CertificateDer<'static>> {
    let identity = connection.peer_identity()?;
    let chain = identity.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    chain.into_iter().next()
}

/// The counter for a failed handshake.
pub(crate) fn handshake_failure_counter(error: &ConnectionError) -> Counter {
    const NO_APPLICATION_PROTOCOL: u64 = 0x178;
    const CRYPTO: std::ops::RangeInclusive<u64> = 0x100..=0x1ff;
    let code = match error {
        ConnectionError::TransportError(error) => u64::from(error.code),
        ConnectionError::ConnectionClosed(close) => u64::from(close.error_code),
        _ => return Counter::RefusedTimeout,
    };
    match code {
        NO_APPLICATION_PROTOCOL => Counter::RefusedProtocol,
        code if CRYPTO.contains(&code) => Counter::RefusedCertificate,
        _ => Counter::RefusedProtocol,
    }
}
