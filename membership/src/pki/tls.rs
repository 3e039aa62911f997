//! TLS configuration for the API: mutual TLS 1.3 with cluster certificates, and no resumption, which would skip the
//! certificate check. The mesh has its own configuration for QUIC.
//!
//! A node's certificate contains no host name or address, so clients verify the server name that all of the cluster's
//! nodes share.

use std::sync::Arc;

use bytes::Bytes;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};

use super::identity::NodeKey;
use super::{PkiError, Roots, any_peer_name};

/// The ALPN protocol (RFC 7301).
const PROTOCOL: &[u8] = b"http/1.1";

/// Builds a server configuration that presents `certificate` (DER) and accepts any client certificate of the cluster,
/// including a node's. The caller must check the client's identity.
pub fn server(key: &NodeKey, certificate: &Bytes, roots: &Roots) -> Result<ServerConfig, PkiError> {
    let provider = provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.store(), provider.clone())
        .clear_root_hint_subjects()
        .build()
        .map_err(setup_error)?;
    let mut tls = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(setup_error)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain(certificate), private_key_der(key)?)
        .map_err(setup_error)?;
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    tls.send_tls13_tickets = 0;
    Ok(tls)
}

/// Builds a client configuration that presents `certificate` (DER).
pub fn client(key: &NodeKey, certificate: &Bytes, roots: &Roots) -> Result<ClientConfig, PkiError> {
    let mut tls = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(setup_error)?
        .with_root_certificates(roots.store())
        .with_client_auth_cert(chain(certificate), private_key_der(key)?)
        .map_err(setup_error)?;
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    tls.resumption = rustls::client::Resumption::disabled();
    tls.enable_sni = false;
    Ok(tls)
}

/// The server name that matches any node of the cluster.
pub fn any_node(roots: &Roots) -> Result<ServerName<'static>, PkiError> {
    ServerName::try_from(any_peer_name(roots.cluster())).map_err(setup_error)
}

fn chain(certificate: &Bytes) -> Vec<CertificateDer<'static>> {
    vec![CertificateDer::from(certificate.to_vec())]
}

fn private_key_der(key: &NodeKey) -> Result<PrivateKeyDer<'static>, PkiError> {
    let der = key.to_der().map_err(setup_error)?;
    Ok(PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(der.to_vec())))
}

fn setup_error(error: impl std::fmt::Display) -> PkiError {
    PkiError::Untrusted(format!("TLS cannot be set up: {error}"))
}

/// The cryptographic primitives of all TLS connections.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but certificates and QUIC already need it"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
