//! Serves HTTP/1.1 connections, up to a limit.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Extension};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::api::backend::Author;
use crate::api::disconnect::Closing;
use crate::api::routes::access::Certificate;

/// Timeout for receiving request headers, which is also the idle timeout of a connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection older than this accepts no further requests.
const LIFETIME_MAX: Duration = Duration::from_secs(300);
/// Time allowed for a connection's last request: receiving the body, queueing, handling and sending the response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum size of the request headers, in bytes.
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// Delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A connection permit, released on drop.
pub(crate) type Permit = OwnedSemaphorePermit;

/// The connections of one listener.
#[derive(Debug)]
pub(crate) struct Connections {
    router: Router,
    permits: Arc<Semaphore>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Connections {
    /// Allows up to `most` concurrent connections.
    pub(crate) fn new(router: Router, most: usize) -> Self {
        Self {
            router,
            permits: Arc::new(Semaphore::new(most)),
            tasks: TaskTracker::new(),
            shutdown: CancellationToken::new(),
        }
    }

    /// Waits for a connection permit.
    pub(crate) async fn acquire(&self) -> Permit {
        match self.permits.clone().acquire_owned().await {
            Ok(place) => place,
            // The semaphore is never closed.
            Err(_) => std::future::pending().await,
        }
    }

    /// Takes a connection permit if one is available.
    pub(crate) fn try_acquire(&self) -> Option<Permit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Serves a client in a task of its own, and drops `place`, its permits, afterwards.
    pub(crate) fn serve<S>(&self, stream: S, author: Author, certificate: Certificate, place: impl Send + 'static)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let ending = self.shutdown.child_token();
        let router = self
            .router
            .clone()
            .layer(Extension(Closing(ending.clone())))
            .layer(Extension(ConnectInfo(author)))
            .layer(Extension(certificate));
        self.tasks.spawn(async move {
            serve_connection(stream, router, ending).await;
            drop(place);
        });
    }

    /// Closes idle connections and waits for requests in progress to finish.
    pub(crate) async fn shut_down(&self) {
        self.shutdown.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

async fn serve_connection<S>(stream: S, router: Router, ending: CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX);
    let connection = http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        ended = &mut connection => Ok(ended),
        () = ending.cancelled() => Err(()),
        () = tokio::time::sleep(LIFETIME_MAX) => Err(()),
    };
    let ended = match ended {
        Ok(ended) => ended,
        Err(()) => {
            ending.cancel();
            connection.as_mut().graceful_shutdown();
            match tokio::time::timeout(DRAIN_TIMEOUT, connection).await {
                Ok(ended) => ended,
                Err(_) => return tracing::debug!("a client of the API was cut off: it took too long"),
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a API client disconnected, or was too slow");
    }
}

/// Accepts the next connection, retrying after errors.
pub(crate) async fn accept_with_retry<T, F: Future<Output = io::Result<T>>>(accept: impl Fn() -> F) -> T {
    loop {
        match accept().await {
            Ok(connection) => return connection,
            Err(error) => {
                tracing::warn!(%error, "the API could not accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::time::timeout;

    use super::*;

    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n";

    /// A server limited to one connection, and the client that occupies it.
    async fn full_server() -> (Connections, DuplexStream) {
        let router = Router::new().route("/", get(async || "x".repeat(4096)));
        let connections = Connections::new(router, 1);
        let (client, server) = tokio::io::duplex(1024);
        let place = connections.acquire().await;
        connections.serve(server, Author::Local("tester".to_owned()), Default::default(), place);
        assert!(connections.try_acquire().is_none());
        (connections, client)
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_never_reads_is_disconnected() {
        let (connections, mut client) = full_server().await;
        client.write_all(REQUEST).await.expect("sent");
        let freed = timeout(LIFETIME_MAX + DRAIN_TIMEOUT + HEADER_TIMEOUT, connections.acquire()).await;
        assert!(freed.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn busy_connection_is_closed_after_max_lifetime() {
        let (connections, mut client) = full_server().await;
        let mut answer = [0; 512];
        let mut often = tokio::time::interval(HEADER_TIMEOUT / 2);
        let asking = async {
            loop {
                often.tick().await;
                client.write_all(REQUEST).await?;
                while let Ok(read) = timeout(Duration::from_secs(1), client.read(&mut answer)).await {
                    if read? == 0 {
                        return io::Result::Ok(());
                    }
                }
            }
        };
        let ended = timeout(LIFETIME_MAX + HEADER_TIMEOUT, asking).await;
        assert!(ended.is_ok());
        assert!(connections.try_acquire().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_closes_idle_connections_immediately() {
        let (connections, mut client) = full_server().await;
        let mut answer = Vec::new();
        let (ended, read) = tokio::join!(
            timeout(Duration::from_millis(1), connections.shut_down()),
            client.read_to_end(&mut answer)
        );
        assert!(ended.is_ok());
        assert_eq!(read.ok(), Some(0));
    }
}
