//! Creates and deletes containers' endpoints, for any runtime. It keeps no state: an endpoint's name follows from its
//! node, container and interface.

use std::collections::{BTreeMap, BTreeSet};

use fabric_client::types::{Action, Apply, Attach, Attached, Release};
use fabric_client::{Api, Client, Error, Kind};
use membership::id::Label;
use overlay::object::services::DnsName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

/// The cluster version that introduced aliases, and how many an endpoint may have.
const ALIASES_SINCE: u16 = 7;
const ALIASES_MAX: usize = 32;

/// A container runtime's network, and the Fabric Network that it maps to.
pub(super) struct ContainerNetwork {
    /// The runtime's name for it.
    pub(super) name: String,
    pub(super) domain: Label,
    pub(super) network: Label,
    pub(super) labels: BTreeMap<String, Value>,
    pub(super) endpoint_prefix: Option<String>,
    pub(super) description: Option<String>,
    pub(super) client: Client,
}

/// One interface of one container.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Attachment {
    #[serde(rename = "containerID")]
    pub(super) id: String,
    pub(super) ifname: String,
}

/// The MAC address, IP addresses and names that the runtime requests for a container.
#[derive(Debug)]
pub(super) struct Requested {
    pub(super) mac: Option<String>,
    pub(super) addresses: BTreeSet<String>,
    /// The container's name and aliases. Those that are not DNS names are left out.
    pub(super) names: Vec<String>,
}

impl ContainerNetwork {
    pub(super) async fn add(
        &self,
        attachment: &Attachment,
        netns: &str,
        requested: Requested,
    ) -> Result<Attached, Error> {
        let node = self.client.node().await?;
        let name = self.endpoint_name(attachment, &node.id);
        let container =
            json!({"node": node.id, "id": attachment.id, "interface": attachment.ifname, "network": self.name});
        let mut spec = json!({
            "network": self.network, "labels": self.labels, "container": container, "mac": requested.mac, "addresses": requested.addresses
        });
        if let Some(description) = &self.description {
            spec["description"] = json!(description);
        }
        if node.cluster_version >= Some(ALIASES_SINCE) {
            let names = requested.names.iter().filter_map(|it| it.parse().ok());
            spec["aliases"] = json!(BTreeSet::<DnsName>::from_iter(names.take(ALIASES_MAX)));
        }
        let endpoint = json!({"kind": "Endpoint", "domain": self.domain, "name": name, "spec": spec});
        let apply = Apply {
            objects: vec![endpoint],
            ..Apply::default()
        };
        let applied = self.client.apply(&apply).await?;
        let attach = Attach {
            netns: Some(netns.into()),
            ifname: Some(attachment.ifname.clone()),
            ..Attach::default()
        };
        let attached = self.client.attach(self.domain.as_str(), &name, &attach).await;
        if attached.is_err() && applied.objects.iter().all(|object| object.action == Action::Created) {
            // If this fails too, the daemon removes the endpoint.
            let _ = self.delete(&name).await;
        }
        attached
    }

    pub(super) async fn remove(&self, attachment: &Attachment) -> Result<(), Error> {
        self.delete(&self.endpoint_name(attachment, &self.client.node().await?.id))
            .await
    }

    /// Detaches first, because that waits until the interface is gone.
    pub(super) async fn delete(&self, name: &str) -> Result<(), Error> {
        let domain = self.domain.as_str();
        self.client.release(domain, name, &Release::default()).await?;
        found(self.client.delete_object(Kind::Endpoint, domain, name).await).map(drop)
    }

    /// By default, it starts with the short container ID that runtimes show.
    pub(super) fn endpoint_name(&self, attachment: &Attachment, node: &str) -> String {
        let hash = Sha256::digest([node, &self.name, &attachment.id, &attachment.ifname].join("\0"));
        let (prefix, length) = self
            .endpoint_prefix
            .as_ref()
            .map_or((&attachment.id, 12), |it| (it, 50));
        let short = prefix.chars().take(length).map(|c| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_lowercase()
            } else {
                '-'
            }
        });
        let name = format!(
            "{}-{}",
            String::from_iter(short),
            data_encoding::HEXLOWER.encode(&hash[..6])
        );
        name.trim_start_matches('-').to_owned()
    }
}

/// The client for the setting `api`.
pub(super) fn client(api: Option<&str>) -> Result<Client, String> {
    match api.map_or_else(|| Ok(Api::default()), str::parse) {
        Ok(api @ Api::Unix(_)) => Client::new(api, None).map_err(|error| error.to_string()),
        _ => Err("api must be the local daemon's socket, as unix:PATH".into()),
    }
}

/// Reads a runtime's message. An error names the field.
pub(super) fn decode<T: DeserializeOwned>(message: Value) -> Result<T, String> {
    serde_path_to_error::deserialize(message).map_err(|error| error.to_string())
}

/// Formats an error for a container user, without references to manifests or `fabricctl`.
pub(super) fn message(problem: &Error) -> String {
    match problem {
        Error::Api(error) if !error.details.is_empty() => {
            let details = error.details.iter().map(|it| match &it.field {
                Some(field) => format!("{}: {}", field.trim_start_matches("spec."), it.message),
                None => it.message.clone(),
            });
            Vec::from_iter(details).join("; ").replace(", or in the same apply", "")
        }
        _ => overlay::text::escape(&problem.to_string()),
    }
}

pub(super) fn found<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
    match answer {
        Err(error) if error.is_not_found() => Ok(None),
        other => other.map(Some),
    }
}
