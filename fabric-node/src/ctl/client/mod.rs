//! The API client. Each request uses its own HTTP/1.1 connection, with a timeout and a limit on the response size.

pub(crate) mod identity;
pub(crate) mod stream;

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use self::identity::Identity;
use self::stream::Stream;
use super::args::Api;
use super::error::Problem;

use crate::api::types::error::{ApiError, Code};
use crate::api::types::version::Precondition;

/// The request timeout. It exceeds the daemon's own, so that the daemon's error arrives first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
/// Maximum response size in bytes, enough for a list of a million objects.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// A client for one daemon's API.
#[derive(Debug)]
pub(crate) enum Client {
    /// The local daemon, over its unix socket.
    Unix(PathBuf),
    /// A remote daemon, over TLS.
    Https {
        /// The URL, for error messages.
        api: String,
        /// Name or address.
        host: String,
        /// TCP port.
        port: u16,
        /// The client's credentials.
        identity: Box<Identity>,
    },
}

impl Client {
    pub(crate) fn new(api: Api, identity: Option<&Path>) -> Result<Self, Problem> {
        let shown = api.to_string();
        match (api, identity) {
            (Api::Unix(path), _) => Ok(Self::Unix(path)),
            (Api::Https { .. }, None) => Err(Problem::NoIdentity(shown)),
            (Api::Https { host, port }, Some(file)) => Ok(Self::Https {
                api: shown,
                host,
                port,
                identity: Box::new(Identity::read(file)?),
            }),
        }
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, Problem> {
        match self {
            Self::Unix(socket) => stream::unix(socket).await,
            Self::Https {
                api,
                host,
                port,
                identity,
            } => stream::https(api, host, *port, identity).await,
        }
    }

    /// Classifies a broken connection, which is also how a node rejects a certificate (RFC 8446 section 4.4.2.4).
    fn connection_problem(&self, error: &(dyn Error + 'static)) -> Problem {
        let refused = match self {
            Self::Unix(_) => None,
            Self::Https { api, .. } => stream::tls_problem(api, error),
        };
        refused.unwrap_or_else(|| Problem::Silent(error.to_string()))
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Problem> {
        self.request(Method::GET, path, Bytes::new(), None).await
    }

    pub(crate) async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, Problem> {
        self.delete_if(path, None).await
    }

    /// Sends a DELETE request with an optional version precondition.
    pub(crate) async fn delete_if<T: DeserializeOwned>(
        &self,
        path: &str,
        only_if: Option<&Precondition>,
    ) -> Result<T, Problem> {
        self.request(Method::DELETE, path, Bytes::new(), only_if).await
    }

    pub(crate) async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, Problem> {
        self.post_if(path, body, None).await
    }

    /// Sends a POST request with an optional version precondition.
    pub(crate) async fn post_if<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        only_if: Option<&Precondition>,
    ) -> Result<T, Problem> {
        let body = serde_json::to_vec(body).map_err(|error| Problem::Silent(error.to_string()))?;
        self.request(Method::POST, path, body.into(), only_if).await
    }

    /// Streams the response of a GET request into `into`.
    pub(crate) async fn download(&self, path: &str, into: &mut impl io::Write) -> Result<(), Problem> {
        self.stream(Method::GET, path, Bytes::new(), REQUEST_TIMEOUT, into)
            .await
    }

    /// Streams the response of any request into `into`. `pause` is the longest allowed gap between chunks.
    pub(crate) async fn stream(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        pause: Duration,
        into: &mut impl io::Write,
    ) -> Result<(), Problem> {
        let mut chunks = self.open(method, path, body).await?;
        while let Some(chunk) = chunks.next(pause).await? {
            into.write_all(&chunk).map_err(Problem::Written)?;
        }
        Ok(())
    }

    /// Sends a request whose response is read as it arrives.
    pub(crate) async fn open(&self, method: Method, path: &str, body: Bytes) -> Result<Chunks, Problem> {
        let (response, _driver) = timeout(REQUEST_TIMEOUT, self.send(method, path, body, None))
            .await
            .map_err(silent)??;
        let status = response.status();
        let body = response.into_body();
        if !status.is_success() {
            let answer = timeout(REQUEST_TIMEOUT, Limited::new(body, RESPONSE_BYTES_MAX).collect())
                .await
                .map_err(silent)?;
            let answer = answer.map_err(|error| Problem::Silent(error.to_string()))?;
            return Err(error_from_response(status, &answer.to_bytes()));
        }
        Ok(Chunks { body, _driver })
    }

    async fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        only_if: Option<&Precondition>,
    ) -> Result<T, Problem> {
        let exchange = self.exchange(method, path, body, only_if);
        let (status, bytes) = match timeout(REQUEST_TIMEOUT, exchange).await {
            Ok(answer) => answer?,
            Err(_) => {
                return Err(Problem::Silent(format!(
                    "no response within {} s",
                    REQUEST_TIMEOUT.as_secs()
                )));
            }
        };
        if status.is_success() {
            return serde_json::from_slice(&bytes).map_err(|error| Problem::Silent(format!("not understood: {error}")));
        }
        Err(error_from_response(status, &bytes))
    }

    pub(crate) async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        only_if: Option<&Precondition>,
    ) -> Result<(StatusCode, Bytes), Problem> {
        let (response, _driver) = self.send(method, path, body, only_if).await?;
        let status = response.status();
        let answer = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        let answer = answer.map_err(|error| Problem::Silent(error.to_string()))?;
        Ok((status, answer.to_bytes()))
    }

    /// Sends a request and returns the response headers. The body can be read while the returned handle is alive.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        only_if: Option<&Precondition>,
    ) -> Result<(Response<Incoming>, AbortOnDropHandle<()>), Problem> {
        let stream = self.connect().await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| self.connection_problem(&error))?;
        // Connection errors also surface through the request, so ignore them here.
        let driver = AbortOnDropHandle::new(tokio::spawn(async move { drop(connection.await) }));
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "fabric")
            .header("content-type", "application/json");
        if let Some((name, value)) = only_if.map(Precondition::header) {
            request = request.header(name, value);
        }
        let request = request
            .body(Full::new(body))
            .map_err(|error| Problem::Silent(error.to_string()))?;
        let response = sender
            .send_request(request)
            .await
            .map_err(|error| self.connection_problem(&error))?;
        Ok((response, driver))
    }
}

/// The body of a response.
pub(crate) struct Chunks {
    body: Incoming,
    _driver: AbortOnDropHandle<()>,
}

impl Chunks {
    /// The next chunk, or `None` at the end. Fails if nothing arrives within `pause`.
    pub(crate) async fn next(&mut self, pause: Duration) -> Result<Option<Bytes>, Problem> {
        let frame = timeout(pause, self.body.frame()).await.map_err(silent)?.transpose();
        let frame = frame.map_err(|error| Problem::Silent(error.to_string()))?;
        Ok(frame.map(|it| it.into_data().unwrap_or_default()))
    }
}

fn silent(_: tokio::time::error::Elapsed) -> Problem {
    Problem::Silent(format!("no response within {} s", REQUEST_TIMEOUT.as_secs()))
}

fn error_from_response(status: StatusCode, answer: &[u8]) -> Problem {
    let unread = |_| ApiError::new(Code::Internal, format!("the daemon answered {status}"));
    Problem::Api(serde_json::from_slice(answer).unwrap_or_else(unread))
}
