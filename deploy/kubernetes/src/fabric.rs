//! A client for the local daemon's REST API.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::domain::{Id, LOAD_BALANCER, OWNER, POLICY, Stored};
use crate::render::Object;

pub(crate) const DEFAULT_API: &str = "unix:/run/fabric/api.sock";
/// It exceeds the daemon's own timeout, and the interval of a watch's heartbeats.
const TIMEOUT: Duration = Duration::from_secs(70);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The same request may succeed later.
    #[error("fabric-node is unavailable: {0}")]
    Unavailable(String),
    #[error("{}", .0.message)]
    Refused(Refusal),
}

/// The API's error.
#[derive(Debug, Deserialize)]
pub(crate) struct Refusal {
    pub(crate) code: String,
    pub(crate) message: String,
    #[serde(default)]
    pub(crate) details: Vec<Detail>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Detail {
    /// As `Network red/front`.
    pub(crate) object: Option<String>,
    pub(crate) message: String,
}

/// One line of the watch stream.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum Event {
    #[serde(alias = "modified")]
    Added {
        object: Stored,
    },
    Deleted(Id),
    Synced,
}

#[derive(Debug, Clone)]
pub(crate) struct Client {
    socket: PathBuf,
    pub(crate) domain: String,
}

/// An open watch stream.
pub(crate) struct Watch {
    body: Incoming,
    partial: Vec<u8>,
}

impl Client {
    pub(crate) fn new(api: &str, domain: &str) -> anyhow::Result<Self> {
        let socket = api.strip_prefix("unix:");
        let socket = socket.ok_or_else(|| anyhow::anyhow!("api must be the local daemon's socket, as unix:PATH"))?;
        let is_name = !domain.is_empty() && domain.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        anyhow::ensure!(is_name, "{domain:?} is not the name of a domain");
        Ok(Self {
            socket: socket.into(),
            domain: domain.into(),
        })
    }

    pub(crate) async fn get(&self, id: &Id) -> Result<Stored, Error> {
        self.call(
            Method::GET,
            &format!("{}?programmed=false", self.path(id)),
            &Value::Null,
        )
        .await
    }

    pub(crate) async fn cluster_version(&self) -> Result<u16, Error> {
        let node: Value = self.call(Method::GET, "/v1/node", &Value::Null).await?;
        u16::deserialize(&node["cluster_version"]).map_err(unavailable)
    }

    /// Succeeds if the object does not exist.
    pub(crate) async fn delete(&self, id: &Id) -> Result<(), Error> {
        match self.call::<Value>(Method::DELETE, &self.path(id), &Value::Null).await {
            Err(Error::Refused(refusal)) if refusal.code == "not_found" => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns the objects' new versions, in their order.
    pub(crate) async fn apply(&self, objects: &[&Object]) -> Result<Vec<Value>, Error> {
        let objects = Value::from_iter(objects.iter().map(|it| it.manifest(&self.domain)));
        let applied: Value = self
            .call(Method::POST, "/v1/apply", &json!({"objects": objects, "owner": OWNER}))
            .await?;
        Ok(applied["objects"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|it| it["version"].clone())
            .collect())
    }

    /// `query` holds further parameters.
    pub(crate) async fn watch(&self, query: &str) -> Result<Watch, Error> {
        let path = format!("/v1/watch?domain={}&{query}", self.domain);
        Ok(Watch {
            body: self.send(Method::GET, &path, &Value::Null).await?,
            partial: Vec::new(),
        })
    }

    fn path(&self, id: &Id) -> String {
        let collection = match &*id.kind {
            POLICY => "securitypolicies".to_owned(),
            LOAD_BALANCER => "loadbalancers".to_owned(),
            kind => format!("{}s", kind.to_ascii_lowercase()),
        };
        format!("/v1/domains/{}/{collection}/{}", self.domain, id.name)
    }

    async fn call<T: DeserializeOwned>(&self, method: Method, path: &str, body: &Value) -> Result<T, Error> {
        read(self.send(method, path, body).await?).await
    }

    async fn send(&self, method: Method, path: &str, body: &Value) -> Result<Incoming, Error> {
        let exchange = async {
            let stream = UnixStream::connect(&self.socket).await?;
            let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            let body = if body.is_null() {
                Bytes::new()
            } else {
                body.to_string().into()
            };
            let request = Request::builder().method(method).uri(path).header("host", "fabric");
            let request = request
                .header("content-type", "application/json")
                .body(Full::new(body))?;
            anyhow::Ok(sender.send_request(request).await?)
        };
        let response = timeout(TIMEOUT, exchange).await.map_err(unavailable)?;
        let response = response.map_err(|error| unavailable(format!("{}: {error}", self.socket.display())))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }
        let refusal: Refusal = read(response.into_body()).await?;
        match status.is_server_error() || status == StatusCode::FORBIDDEN {
            true => Err(Error::Unavailable(refusal.message)),
            false => Err(Error::Refused(refusal)),
        }
    }
}

impl Watch {
    /// The next events, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Event>>, Error> {
        let Some(frame) = timeout(TIMEOUT, self.body.frame()).await.map_err(unavailable)? else {
            return Ok(None);
        };
        self.partial
            .extend(frame.map_err(unavailable)?.into_data().unwrap_or_default());
        let end = self.partial.iter().rposition(|it| *it == b'\n').map_or(0, |it| it + 1);
        let events = serde_json::Deserializer::from_slice(&self.partial[..end]).into_iter();
        let events = events.collect::<Result<_, _>>().map_err(unavailable)?;
        self.partial.drain(..end);
        Ok(Some(events))
    }
}

async fn read<T: DeserializeOwned>(body: Incoming) -> Result<T, Error> {
    let body = timeout(TIMEOUT, body.collect()).await.map_err(unavailable)?;
    serde_json::from_slice(&body.map_err(unavailable)?.to_bytes()).map_err(unavailable)
}

fn unavailable(cause: impl ToString) -> Error {
    Error::Unavailable(cause.to_string())
}
