//! Connects to a daemon over its unix socket or TLS.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use membership::pki::{PkiError, tls};
use rustls::{AlertDescription, CertificateError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::identity::Identity;
use crate::error::Error;
use crate::wallclock;

/// Timeout for the TCP connection, and separately for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A unix or TLS connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Connects to the local daemon.
pub(crate) async fn unix(socket: &Path) -> Result<Box<dyn Stream>, Error> {
    match UnixStream::connect(socket).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(match error.kind() {
            io::ErrorKind::PermissionDenied => Error::Permission(socket.to_owned()),
            io::ErrorKind::WouldBlock => Error::NoResponse("too many pending connections".to_owned()),
            _ => Error::NoDaemon(socket.to_owned()),
        }),
    }
}

/// Connects to a node over TLS. `api` is its URL, for error messages.
pub(crate) async fn https(api: &str, host: &str, port: u16, identity: &Identity) -> Result<Box<dyn Stream>, Error> {
    let unreachable = |why: String| Error::Unreachable {
        api: api.to_owned(),
        why,
    };
    let tcp = match timeout(CONNECT_TIMEOUT, TcpStream::connect((host, port))).await {
        Ok(Ok(tcp)) => tcp,
        Ok(Err(error)) => return Err(unreachable(error.to_string())),
        Err(_) => return Err(unreachable(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()))),
    };
    let unset = |error: PkiError| Error::NoResponse(error.to_string());
    let config = tls::client(&identity.key, &identity.certificate, &identity.roots).map_err(unset)?;
    let name = tls::any_node(&identity.roots).map_err(unset)?;
    let handshake = TlsConnector::from(Arc::new(config)).connect(name, tcp);
    let tls = match timeout(CONNECT_TIMEOUT, handshake).await {
        Ok(Ok(tls)) => tls,
        Ok(Err(error)) => {
            return Err(
                tls_error(api, &error).unwrap_or_else(|| Error::NoResponse(format!("it does not use TLS: {error}")))
            );
        }
        Err(_) => return Err(Error::NoResponse("the TLS handshake took too long".to_owned())),
    };
    check(&tls, identity).map_err(|error| Error::Untrusted {
        api: api.to_owned(),
        why: error.to_string(),
    })?;
    Ok(Box::new(tls))
}

/// Checks the node certificate's contents as the mesh does. TLS has already verified its signature.
fn check(tls: &TlsStream<TcpStream>, identity: &Identity) -> Result<(), PkiError> {
    let shown = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let shown = shown.ok_or(PkiError::Malformed("there is none"))?;
    identity.roots.check(shown, wallclock::since_epoch()).map(drop)
}

/// Interprets a TLS error: either the node's certificate is invalid, or the node rejected ours with an alert.
pub(crate) fn tls_error(api: &str, error: &(dyn std::error::Error + 'static)) -> Option<Error> {
    let api = api.to_owned();
    match find_tls_error(error)? {
        rustls::Error::InvalidCertificate(wrong) => Some(Error::Untrusted {
            api,
            why: match wrong {
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    "no root of that cluster signed its certificate; if its CA was replaced since, get a new identity with \
                     `fabricctl user renew NAME --out FILE` on an anchor"
                        .to_owned()
                }
                other => format!("its certificate is not valid: {other}"),
            },
        }),
        rustls::Error::AlertReceived(alert) => Some(Error::Rejected {
            api,
            why: match alert {
                AlertDescription::CertificateExpired => "its certificate has expired by that node's clock".to_owned(),
                AlertDescription::UnknownCA | AlertDescription::DecryptError => "it belongs to another cluster, or to a CA that is no longer trusted".to_owned(),
                other => format!("TLS alert {other:?}"),
            },
        }),
        _ => None,
    }
}

/// Finds a rustls error among the causes. It also looks inside I/O errors, whose `source` skips the wrapped error.
fn find_tls_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        let inside = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        if let Some(found) = inside.and_then(|inside| inside.downcast_ref()) {
            return Some(found);
        }
        next = error.source();
    }
    None
}
