//! TLS and QUIC configuration of the endpoint: mutual TLS 1.3 with cluster certificates, no resumption (which would
//! skip the certificate check), and small flow control windows.
//!
//! One endpoint serves both the mesh and the join protocol. A client certificate is optional in TLS, because a joining
//! node has none; [`admission`] closes mesh connections without one.
//!
//! [`admission`]: super::admission

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig, IdleTimeout, TransportConfig, VarInt};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::id::ClusterId;
use crate::pki::identity::NodeKey;
use crate::pki::{PinnedKeyVerifier, Roots};

/// The ALPN protocol between members. Its number is not the wire version, which the first frame negotiates.
pub(crate) const MESH_ALPN: &[u8] = b"fabric/1";
/// The ALPN protocol for joins and renewals.
pub(crate) const JOIN_ALPN: &[u8] = b"fabric-join/1";

/// For joins, and for all connections of releases up to 0.3. QUIC uses the lower of the two ends' timeouts.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(2);
const IDLE_MILLIS: u32 = 8_000;
/// Between members the watchdog finds failures. These keep-alives only refresh stateful firewalls.
const MEMBER_KEEP_ALIVE: Duration = Duration::from_secs(60);
const MEMBER_IDLE_MILLIS: u32 = 150_000;
/// Maximum streams that a peer may open. Each can make this node buffer one frame.
const STREAMS: u32 = 16;
const STREAM_WINDOW: u32 = 256 * 1024;
const CONNECTION_WINDOW: u32 = 1024 * 1024;
const DATAGRAM_BUFFER: usize = 64 * 1024;
/// Maximum incoming connections waiting to be accepted.
const INCOMING: usize = 256;
/// Bytes of a connection id.
const CONNECTION_ID_LEN: usize = 8;

/// Why the endpoint cannot be set up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    /// The key does not match the certificate, or the library lacks a cipher suite.
    #[error("TLS cannot be set up: {0}")]
    Config(String),
}

fn config_error(error: impl std::fmt::Display) -> TlsError {
    TlsError::Config(error.to_string())
}

/// The server configuration for both protocols, presenting `certificate` (DER).
pub(crate) fn server(key: &NodeKey, certificate: &Bytes, roots: &Roots) -> Result<quinn::ServerConfig, TlsError> {
    let mut tls = ServerConfig::builder_with_provider(crate::pki::tls::provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(config_error)?
        .with_client_cert_verifier(roots.verifier())
        .with_single_cert(chain(certificate), private_key_der(key)?)
        .map_err(config_error)?;
    tls.alpn_protocols = vec![MESH_ALPN.to_vec(), JOIN_ALPN.to_vec()];
    tls.send_tls13_tickets = 0;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).map_err(config_error)?));
    server.transport_config(Arc::new(transport(MESH_ALPN)));
    server.max_incoming(INCOMING);
    Ok(server)
}

/// The client configuration for dialling members.
pub(crate) fn member(key: &NodeKey, certificate: &Bytes, roots: &Roots) -> Result<quinn::ClientConfig, TlsError> {
    let tls = client(roots.store())?
        .with_client_auth_cert(chain(certificate), private_key_der(key)?)
        .map_err(config_error)?;
    quic_client_config(tls, MESH_ALPN)
}

/// The client configuration for joining: it trusts the cluster's roots, and presents no certificate.
pub(crate) fn joiner(roots: &Roots) -> Result<quinn::ClientConfig, TlsError> {
    quic_client_config(client(roots.store())?.with_no_client_auth(), JOIN_ALPN)
}

/// The client configuration for renewing: it pins the anchor's key, and presents no certificate.
pub(crate) fn renewer(cluster: ClusterId, anchor: [u8; 32]) -> Result<quinn::ClientConfig, TlsError> {
    let provider = crate::pki::tls::provider();
    let tls = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .map_err(config_error)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedKeyVerifier::new(cluster, anchor, provider)))
        .with_no_client_auth();
    quic_client_config(tls, JOIN_ALPN)
}

type ClientBuilder = rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>;

fn client(roots: Arc<RootCertStore>) -> Result<ClientBuilder, TlsError> {
    Ok(ClientConfig::builder_with_provider(crate::pki::tls::provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(config_error)?
        .with_root_certificates(roots))
}

fn quic_client_config(mut tls: ClientConfig, protocol: &[u8]) -> Result<quinn::ClientConfig, TlsError> {
    tls.alpn_protocols = vec![protocol.to_vec()];
    tls.resumption = rustls::client::Resumption::disabled();
    let mut client = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(config_error)?));
    client.transport_config(Arc::new(transport(protocol)));
    Ok(client)
}

fn chain(certificate: &Bytes) -> Vec<CertificateDer<'static>> {
    vec![CertificateDer::from(certificate.to_vec())]
}

fn private_key_der(key: &NodeKey) -> Result<PrivateKeyDer<'static>, TlsError> {
    let der = key.to_der().map_err(config_error)?;
    Ok(PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(der.to_vec())))
}

fn transport(protocol: &[u8]) -> TransportConfig {
    let (keep_alive, idle_millis) = match protocol {
        MESH_ALPN => (MEMBER_KEEP_ALIVE, MEMBER_IDLE_MILLIS),
        _ => (KEEP_ALIVE, IDLE_MILLIS),
    };
    let mut transport = TransportConfig::default();
    transport
        .keep_alive_interval(Some(keep_alive))
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(idle_millis))))
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS))
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(u64::from(CONNECTION_WINDOW))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER))
        .datagram_send_buffer_size(DATAGRAM_BUFFER);
    transport
}

/// The endpoint configuration. The stateless reset key (RFC 9000 section 10.3) is derived from the node's key, so that
/// peers detect a restart of this node immediately.
pub(crate) fn endpoint(key: &NodeKey) -> EndpointConfig {
    let reset = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key.derive("stateless reset").as_slice());
    let mut endpoint = EndpointConfig::new(Arc::new(reset));
    endpoint.cid_generator(|| Box::new(RandomIds));
    endpoint
}

/// Generates random connection IDs, which stay valid across restarts. With the default generator, packets for earlier
/// IDs would be dropped instead of answered with a stateless reset.
struct RandomIds;

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&rand::random::<[u8; CONNECTION_ID_LEN]>())
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
