//! Connections to etcd, for discovery and for the store.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions};
use tokio::time::timeout;

use crate::config::{Etcd, Server};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Length limit of an error message from a server, in characters.
const ERROR_LEN_MAX: usize = 200;

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    /// A configured file could not be read.
    #[error("{0}: {1}")]
    File(PathBuf, io::Error),
    /// A server or transport error.
    #[error("{}", describe_error(.0))]
    Etcd(#[from] etcd_client::Error),
    #[error("no answer within {} s", REQUEST_TIMEOUT.as_secs())]
    Timeout,
    /// The server closed a stream.
    #[error("it ended the session")]
    Ended,
    /// The server refused or cancelled the watch.
    #[error("it ended the watch")]
    WatchCancelled,
    #[error("it let this node's lease expire")]
    LeaseExpired,
    #[error("another client changed or deleted this node's entry")]
    Overwritten,
    #[error("{0}")]
    Other(String),
}

impl SessionError {
    /// The message for the operator, with a hint if the client certificate may be the cause.
    pub(crate) fn explain(&self, etcd: &Etcd) -> String {
        let words = self.to_string();
        let shows_certificate = etcd.tls.as_ref().is_some_and(|tls| tls.identity.is_some());
        if shows_certificate && is_connection_closed(&words) {
            return format!("{words}: does it refuse this node's certificate?");
        }
        words
    }
}

/// Whether the error is a closed connection. A TLS 1.3 client completes its handshake before the server checks its
/// certificate, so a rejected certificate may appear as a closed connection instead of a TLS alert.
fn is_connection_closed(words: &str) -> bool {
    ["connection closed", "roken pipe", "onnection reset"]
        .iter()
        .any(|end| words.contains(end))
}

pub(crate) async fn connect(etcd: &Etcd, server: &Server) -> Result<Client, SessionError> {
    let mut options = ConnectOptions::new().with_connect_timeout(REQUEST_TIMEOUT);
    if let Some(files) = &etcd.tls {
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read_file(&files.ca).await?));
        if let Some((certificate, key)) = &files.identity {
            tls = tls.identity(Identity::from_pem(read_file(certificate).await?, read_file(key).await?));
        }
        options = options.with_tls(tls);
    }
    if let Some((user, password)) = &etcd.login {
        let password = String::from_utf8_lossy(&read_file(password).await?)
            .trim_end()
            .to_owned();
        // Authentication tokens expire after a few minutes.
        options = options.with_user(user, password).with_auto_token_refresh(true);
    }
    with_timeout(Client::connect([server.url()], Some(options))).await
}

async fn read_file(path: &Path) -> Result<Vec<u8>, SessionError> {
    tokio::fs::read(path)
        .await
        .map_err(|error| SessionError::File(path.to_owned(), error))
}

pub(crate) async fn with_timeout<T>(
    answer: impl Future<Output = Result<T, etcd_client::Error>>,
) -> Result<T, SessionError> {
    match timeout(REQUEST_TIMEOUT, answer).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(SessionError::Timeout),
    }
}

/// Opens a stream for each renewal, because a stream keeps its token and ends when that expires.
pub(crate) async fn renew(client: &mut Client, lease: i64) -> Result<(), SessionError> {
    match with_timeout(client.lease_keep_alive(lease)).await {
        Err(SessionError::Etcd(etcd_client::Error::LeaseKeepAliveError(_))) => Err(SessionError::LeaseExpired),
        renewed => {
            // etcd counts a cancelled stream as a failed request, so close this end and wait for the other.
            let (requests, mut responses) = renewed?;
            drop(requests);
            with_timeout(responses.message()).await.map(drop)
        }
    }
}

/// Formats an error with its causes. The text is sanitized and truncated, because part of it comes from the server.
fn describe_error(error: &etcd_client::Error) -> String {
    let mut text = match error {
        etcd_client::Error::GRpcStatus(status) => status.message().to_owned(),
        other => other.to_string(),
    };
    let mut cause: Option<&dyn Error> = match error {
        etcd_client::Error::GRpcStatus(status) => status.source(),
        etcd_client::Error::TransportError(error) => error.source(),
        _ => None,
    };
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text.chars()
        .filter(|letter| !letter.is_control())
        .take(ERROR_LEN_MAX)
        .collect()
}
