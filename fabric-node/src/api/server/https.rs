//! Serves the API over mutual TLS.
//!
//! Clients need a user certificate issued by the cluster. Node certificates are refused: a node has authority only over
//! its own host, where it can use the unix socket.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::header;
use axum::response::IntoResponse;
use membership::id::Label;
use membership::pki::{PkiError, Roots};
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{LocalSet, spawn_blocking, spawn_local};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::connections::{Connections, accept_with_retry};
use super::handshakes::{Handshake, Handshakes};
use super::refusals::{Reason, Refusals};
use super::unix::ServeError;
use crate::api::backend::Author;
use crate::api::routes::access::Certificate;
use crate::api::types::error::{ApiError, Code};
use crate::shares::Shares;
use crate::wallclock;

/// Maximum number of concurrent user connections.
const CONNECTIONS_MAX: usize = 256;
/// Maximum number of concurrent connections without a user certificate, which only get an error response.
const NON_USER_CONNECTIONS_MAX: usize = 16;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long, and for how many bytes, to keep reading from a refused client. Closing with unread data would make it lose
/// the TLS alert (RFC 8446 section 6.2).
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: u64 = 64 * 1024;

/// A node's TLS configuration and trusted roots.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// Requires a client certificate signed by a root of the cluster.
    pub tls: Arc<ServerConfig>,
    /// The roots of the cluster.
    pub roots: Roots,
}

/// Binds the address.
pub async fn bind(address: SocketAddr) -> Result<TcpListener, ServeError> {
    TcpListener::bind(address)
        .await
        .map_err(|source| ServeError::Address { address, source })
}

/// Serves until `stop` resolves, then finishes the requests in progress. Each connection keeps the credentials that
/// were current when it was accepted.
pub async fn serve(
    listener: TcpListener,
    credentials: watch::Receiver<Credentials>,
    router: Router,
    refusals: Arc<Refusals>,
    stop: impl Future<Output = ()> + Send,
) {
    let acceptor = Arc::new(Acceptor {
        credentials,
        users: Connections::new(router, CONNECTIONS_MAX),
        tenants: Shares::new(CONNECTIONS_MAX * 3 / 4),
        non_users: Connections::new(Router::new().fallback(not_a_user), NON_USER_CONNECTIONS_MAX),
        refusals,
    });
    // Handshakes have a thread of their own. On the runtime's workers, a burst of them would delay every step of the
    // reconciler, of gossip and of gateway failover.
    let stopped = CancellationToken::new();
    let stop_accepting = stopped.clone().drop_guard();
    let accept = stopped.run_until_cancelled_owned(acceptor.clone().accept(listener));
    let mut thread = spawn_blocking(|| Handle::current().block_on(LocalSet::new().run_until(accept)));
    let ended = tokio::select! {
        ended = &mut thread => ended,
        () = stop => {
            drop(stop_accepting);
            thread.await
        }
    };
    if let Err(error) = ended {
        tracing::error!(%error, "the API stopped accepting TLS connections");
    }
    tokio::join!(acceptor.users.shut_down(), acceptor.non_users.shut_down());
}

/// Authenticates incoming connections and hands them to the matching connection pool.
struct Acceptor {
    credentials: watch::Receiver<Credentials>,
    users: Connections,
    /// The part of `users` that editors and viewers may take.
    tenants: Shares<Label>,
    non_users: Connections,
    refusals: Arc<Refusals>,
}

impl Acceptor {
    /// Accepts connections forever. It must run in a [`LocalSet`].
    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let half_open = Arc::new(Handshakes::default());
        loop {
            let (stream, from) = accept_with_retry(|| listener.accept()).await;
            match half_open.try_start(from.ip()) {
                Some(handshake) => drop(spawn_local(self.clone().admit(stream, from, handshake))),
                None => self.refusals.record(Reason::Busy, from, "too many handshakes at once"),
            }
        }
    }

    async fn admit(self: Arc<Self>, stream: TcpStream, from: SocketAddr, handshake: Handshake) {
        let Credentials { tls, roots } = self.credentials.borrow().clone();
        let accepting = TlsAcceptor::from(tls).accept(stream).into_fallible();
        let stream = match timeout(HANDSHAKE_TIMEOUT, accepting).await {
            Ok(Ok(stream)) => stream,
            Ok(Err((error, stream))) => {
                self.refusals.record(Reason::Handshake, from, &error.to_string());
                return close_gracefully(stream).await;
            }
            Err(_) => return self.refusals.record(Reason::Slow, from, "the handshake took too long"),
        };
        drop(handshake);
        let (connections, (author, certificate)) = match authenticate(&stream, &roots) {
            Ok(user) => (&self.users, user),
            Err(why) => {
                self.refusals.record(Reason::NotUser, from, &why.to_string());
                (
                    &self.non_users,
                    (Author::Local("nobody".to_owned()), Certificate::default()),
                )
            }
        };
        let share = match &author {
            Author::Restricted(name, _) => self.tenants.try_acquire(name).map(Some),
            _ => Some(None),
        };
        match connections.try_acquire().zip(share) {
            Some(place) => connections.serve(stream, author, certificate, place),
            None => self.refusals.record(Reason::Busy, from, "too many connections at once"),
        }
    }
}

fn authenticate(stream: &TlsStream<TcpStream>, roots: &Roots) -> Result<(Author, Certificate), PkiError> {
    let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let shown = shown.ok_or(PkiError::NotUser("there is none"))?;
    let user = roots.check_user(shown, wallclock::since_epoch())?;
    let author = match user.role {
        Some(role) => Author::Restricted(user.name, role),
        None => Author::Certified(user.name),
    };
    Ok((author, Certificate(shown.to_vec())))
}

/// The response to every request from a client without a user certificate.
async fn not_a_user() -> impl IntoResponse {
    let message = "the certificate is not a user certificate, and node certificates give no API access; create one with `fabricctl \
     user create NAME --role ROLE` on an anchor";
    ([(header::CONNECTION, "close")], ApiError::new(Code::Forbidden, message))
}

/// Closes a connection gracefully, so that the refused client receives the TLS alert.
async fn close_gracefully(mut stream: TcpStream) {
    let parting = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
    };
    if let Ok(Err(error)) = timeout(LINGER_TIMEOUT, parting).await {
        tracing::debug!(%error, "a refused API client disconnected");
    }
}
