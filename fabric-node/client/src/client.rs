//! HTTP requests. Each has its own connection, a timeout and a limit on the response size.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::address::Api;
use crate::error::Error;
use crate::nodes::Nodes;
use crate::stream;
use crate::types::error::{ApiError, Code};
use crate::types::version::Precondition;

/// The wait for a response. It exceeds the daemon's own timeout, so that the daemon's error arrives first.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
/// Maximum response size in bytes, enough for a list of a million objects.
const RESPONSE_BYTES_MAX: usize = 1 << 30;
/// A write to these paths changes the host that receives it.
const HOST_PATHS: [&str; 4] = ["/v1/endpoints/", "/v1/functions", "/v1/leave", "/v1/quarantine"];

/// A client of one node, or of any of several. Clones share the choice of node.
///
/// A request goes to the next node if one cannot be reached. A read is also repeated there if its response is lost. A
/// write is never sent twice.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) nodes: Arc<Nodes>,
}

/// A response whose body is read as it arrives.
#[derive(Debug)]
pub struct Chunks {
    status: StatusCode,
    body: Incoming,
    peer: Peer,
    _connection: AbortOnDropHandle<hyper::Result<()>>,
}

/// The node that a request was sent to.
#[derive(Debug)]
struct Peer {
    nodes: Arc<Nodes>,
    index: usize,
}

impl Client {
    /// Connects to nothing yet. An `https` address needs an `identity` file from `fabricctl user create`.
    pub fn new(api: Api, identity: Option<&Path>) -> Result<Self, Error> {
        let nodes = Nodes::new(api, identity)?.into();
        Ok(Self { nodes })
    }

    /// Sends a GET request to any route.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.request(Method::GET, path, Bytes::new(), None).await
    }

    /// Sends a DELETE request to any route.
    pub async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.delete_if(path, None).await
    }

    /// Sends a DELETE request with an optional version precondition.
    pub async fn delete_if<T: DeserializeOwned>(&self, path: &str, only_if: Option<&Precondition>) -> Result<T, Error> {
        self.request(Method::DELETE, path, Bytes::new(), only_if).await
    }

    /// Sends a POST request to any route.
    pub async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, Error> {
        self.post_if(path, body, None).await
    }

    /// Sends a POST request with an optional version precondition.
    pub async fn post_if<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        only_if: Option<&Precondition>,
    ) -> Result<T, Error> {
        let body = serde_json::to_vec(body).map_err(bad_request)?;
        self.request(Method::POST, path, body.into(), only_if).await
    }

    /// Sends a request whose response is a stream.
    pub async fn open(&self, method: Method, path: &str, body: Bytes) -> Result<Chunks, Error> {
        let response = self.send(method, path, body, None).await?;
        if response.status.is_success() {
            return Ok(response);
        }
        let (status, body) = response.collect().await?;
        Err(error_from_response(status, &body))
    }

    /// Returns the status and the body of a response, also if it is an error.
    pub async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        only_if: Option<&Precondition>,
    ) -> Result<(StatusCode, Bytes), Error> {
        let mut attempts = if method == Method::GET {
            self.nodes.addresses.len()
        } else {
            1
        };
        loop {
            let response = async {
                self.send(method.clone(), path, body.clone(), only_if)
                    .await?
                    .collect()
                    .await
            };
            match response.await {
                Err(Error::NoResponse(_) | Error::Rejected { .. }) if attempts > 1 => attempts -= 1,
                result => return result,
            }
        }
    }

    async fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        only_if: Option<&Precondition>,
    ) -> Result<T, Error> {
        match self.exchange(method, path, body, only_if).await? {
            (status, body) if status.is_success() => decode(&body),
            (status, body) => Err(error_from_response(status, &body)),
        }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        only_if: Option<&Precondition>,
    ) -> Result<Chunks, Error> {
        let changes_host = method != Method::GET && HOST_PATHS.iter().any(|prefix| path.starts_with(prefix));
        if changes_host && self.nodes.addresses.len() > 1 {
            return Err(bad_request(
                "this request changes the host that receives it: give only that host's address",
            ));
        }
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "fabric")
            .header("content-type", "application/json");
        if let Some((name, value)) = only_if.map(Precondition::header) {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(body)).map_err(bad_request)?;
        let (index, stream) = self.nodes.connect().await?;
        let peer = Peer {
            nodes: self.nodes.clone(),
            index,
        };
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, connection) = peer.within(REQUEST_TIMEOUT, handshake).await?;
        // The connection's errors also surface through the request.
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let response = peer.within(REQUEST_TIMEOUT, sender.send_request(request)).await?;
        Ok(Chunks {
            status: response.status(),
            body: response.into_body(),
            peer,
            _connection,
        })
    }
}

impl Chunks {
    /// The next chunk, or `None` at the end. Fails if nothing arrives within `pause`.
    pub async fn next(&mut self, pause: Duration) -> Result<Option<Bytes>, Error> {
        let frame = self
            .peer
            .within(pause, async { self.body.frame().await.transpose() })
            .await?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    /// Makes the client's next request start with another node.
    pub(crate) fn avoid_node(&self) {
        self.peer.nodes.avoid(self.peer.index);
    }

    async fn collect(self) -> Result<(StatusCode, Bytes), Error> {
        let body = async {
            Limited::new(self.body, RESPONSE_BYTES_MAX)
                .collect()
                .await
                .map_err(std::io::Error::other)
        };
        Ok((self.status, self.peer.within(REQUEST_TIMEOUT, body).await?.to_bytes()))
    }
}

impl Peer {
    /// Runs one step of an exchange. After a failure, the client prefers another node.
    async fn within<T, E>(&self, limit: Duration, step: impl Future<Output = Result<T, E>>) -> Result<T, Error>
    where
        E: std::error::Error + 'static,
    {
        let error = match timeout(limit, step).await {
            Ok(Ok(value)) => return Ok(value),
            // A node also breaks the connection to reject a certificate (RFC 8446 section 4.4.2.4).
            Ok(Err(error)) => stream::tls_error(&self.nodes.addresses[self.index].to_string(), &error)
                .unwrap_or_else(|| Error::no_response(error)),
            Err(_) => Error::NoResponse(format!("no response within {} s", limit.as_secs())),
        };
        self.nodes.avoid(self.index);
        Err(error)
    }
}

pub(crate) fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json).map_err(|error| Error::NoResponse(format!("not understood: {error}")))
}

pub(crate) fn bad_request(cause: impl ToString) -> Error {
    ApiError::bad_request(cause.to_string()).into()
}

fn error_from_response(status: StatusCode, body: &[u8]) -> Error {
    let unreadable = |_| ApiError::new(Code::Internal, format!("the daemon answered {status}"));
    Error::Api(serde_json::from_slice(body).unwrap_or_else(unreadable))
}
