//! Creates and deletes containers' endpoints, for any runtime. It keeps no state: an endpoint's name follows from its
//! node, container and interface.

use std::collections::{BTreeMap, BTreeSet};

use membership::id::Label;
use overlay::object::services::DnsName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::api::types::error::Code;
use crate::api::types::{Action, Applied, Attached, NodeIdentity};
use crate::ctl::Problem;
use crate::ctl::args::Api;
use crate::ctl::client::Client;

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
    ) -> Result<Attached, Problem> {
        let node = self.node().await?;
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
        let applied: Applied = self.client.post("/v1/apply", &json!({"objects": [endpoint]})).await?;
        let path = format!("/v1/endpoints/{}/{name}/attach", self.domain);
        let attached = self
            .client
            .post(&path, &json!({"netns": netns, "ifname": attachment.ifname}))
            .await;
        if attached.is_err() && applied.objects.iter().all(|object| object.action == Action::Created) {
            // If this fails too, the daemon removes the endpoint.
            let _ = self.delete(&name).await;
        }
        attached
    }

    pub(super) async fn remove(&self, attachment: &Attachment) -> Result<(), Problem> {
        self.delete(&self.endpoint_name(attachment, &self.node().await?.id))
            .await
    }

    /// Detaches first, because that waits until the interface is gone.
    pub(super) async fn delete(&self, name: &str) -> Result<(), Problem> {
        let domain = &self.domain;
        let _: Value = self
            .client
            .post(&format!("/v1/endpoints/{domain}/{name}/release"), &json!({}))
            .await?;
        found::<Value>(
            self.client
                .delete(&format!("/v1/domains/{domain}/endpoints/{name}"))
                .await,
        )
        .map(drop)
    }

    pub(super) async fn node(&self) -> Result<NodeIdentity, Problem> {
        self.client.get("/v1/node").await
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
        Ok(Api::Unix(socket)) => Ok(Client::Unix(socket)),
        _ => Err("api must be the local daemon's socket, as unix:PATH".into()),
    }
}

/// Reads a runtime's message. An error names the field.
pub(super) fn decode<T: DeserializeOwned>(message: Value) -> Result<T, String> {
    serde_path_to_error::deserialize(message).map_err(|error| error.to_string())
}

/// Formats an error for a container user, without references to manifests or `fabricctl`.
pub(super) fn message(problem: &Problem) -> String {
    match problem {
        Problem::Api(error) if !error.details.is_empty() => {
            let details = error.details.iter().map(|it| match &it.field {
                Some(field) => format!("{}: {}", field.trim_start_matches("spec."), it.message),
                None => it.message.clone(),
            });
            Vec::from_iter(details).join("; ").replace(", or in the same apply", "")
        }
        _ => problem.text().trim().trim_start_matches("fabricctl: ").to_owned(),
    }
}

pub(super) fn found<T>(answer: Result<T, Problem>) -> Result<Option<T>, Problem> {
    match answer {
        Err(Problem::Api(error)) if error.code == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}
