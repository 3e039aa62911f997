//! The cluster's domain, through the local daemon's API.

use fabric_client::types::error::{ApiError, Code};
use fabric_client::types::watch::WatchQuery;
use fabric_client::types::{self, Apply, kinds};
use fabric_client::{Api, Kind, Watch};
use serde_json::{Value, json};

use crate::domain::{Attachment, Condition, Id, OWNER, Status, Stored};
use crate::render::Object;

pub(crate) const DEFAULT_API: &str = "unix:/run/fabric/api.sock";

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The same request may succeed later.
    #[error("fabric-node is unavailable: {0}")]
    Unavailable(String),
    #[error(transparent)]
    Refused(ApiError),
}

#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) api: fabric_client::Client,
    pub(crate) domain: String,
}

impl Client {
    pub(crate) fn new(api: &str, domain: &str) -> anyhow::Result<Self> {
        let Ok(socket @ Api::Unix(_)) = api.parse() else {
            anyhow::bail!("api must be the local daemon's socket, as unix:PATH");
        };
        let is_name = !domain.is_empty()
            && domain
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        anyhow::ensure!(is_name, "{domain:?} is not the name of a domain");
        Ok(Self {
            api: fabric_client::Client::new(socket, None)?,
            domain: domain.into(),
        })
    }

    pub(crate) async fn get(&self, id: &Id) -> Result<Stored, Error> {
        Ok(self.api.object(kind(id)?, &self.domain, &id.name).await?.into())
    }

    pub(crate) async fn cluster_version(&self) -> Result<u16, Error> {
        let version = self.api.node().await?.cluster_version;
        version.ok_or_else(|| Error::Unavailable("it reports no cluster version".into()))
    }

    /// Succeeds if the object does not exist.
    pub(crate) async fn delete(&self, id: &Id) -> Result<(), Error> {
        match self.api.delete_object(kind(id)?, &self.domain, &id.name).await {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Returns the objects' new versions, in their order.
    pub(crate) async fn apply(&self, objects: &[&Object]) -> Result<Vec<Value>, Error> {
        let request = Apply {
            objects: objects.iter().map(|object| object.manifest(&self.domain)).collect(),
            owner: Some(OWNER.into()),
            ..Apply::default()
        };
        let applied = self.api.apply(&request).await?;
        Ok(applied.objects.iter().map(|object| json!(object.version)).collect())
    }

    /// `kinds` are separated by commas. With `seconds`, the daemon ends each stream after that time.
    pub(crate) fn watch(&self, kinds: &str, seconds: Option<u16>) -> Watch {
        self.api.watch(WatchQuery {
            kinds: Some(kinds.into()),
            domain: Some(self.domain.clone()),
            seconds,
        })
    }
}

fn kind(id: &Id) -> Result<Kind, Error> {
    kinds::parse(&id.kind).map_err(|message| Error::Refused(ApiError::bad_request(message)))
}

impl From<fabric_client::Error> for Error {
    fn from(error: fabric_client::Error) -> Self {
        match error {
            fabric_client::Error::Api(error)
                if !matches!(error.code, Code::TryAgain | Code::Internal | Code::Forbidden) =>
            {
                Self::Refused(error)
            }
            // Its message advises `systemctl`, which does not apply to a pod.
            fabric_client::Error::NoDaemon(path) => Self::Unavailable(format!("nothing listens on {}", path.display())),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl From<types::Object> for Stored {
    fn from(object: types::Object) -> Self {
        let status = object.status;
        let condition = |types::Condition { reason, message }| Condition { reason, message };
        Self {
            id: Id::new(&object.kind, object.name),
            version: json!(object.version),
            spec: object.spec,
            status: Status {
                addresses: status.addresses.iter().filter_map(|text| text.parse().ok()).collect(),
                attachment: status.attachment.map(|_| Attachment {}),
                conditions: status.conditions.into_iter().map(condition).collect(),
            },
        }
    }
}
