//! What the agents share through Kubernetes: a ConfigMap with the Node of each member, and a Secret with a join token.
//!
//! Helm owns neither, so a reinstalled chart finds its cluster again, also from another namespace.

use std::collections::BTreeMap;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Secret};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

const NAMESPACE: &str = "kube-system";
const MEMBERS: &str = "fabric-members";
const JOIN: &str = "fabric-join";
/// The key of the Node that may create the cluster. All other keys are node IDs.
const FOUNDER: &str = "founder";
/// Stands in for the Node of a member whose host was reinstalled. It is no valid name.
pub(super) const REPLACED: &str = "(replaced)";

pub(super) struct Registry {
    pub(super) nodes: Api<Node>,
    namespaces: Api<Namespace>,
    config_maps: Api<ConfigMap>,
    secrets: Api<Secret>,
}

impl Registry {
    pub(super) fn new(client: kube::Client) -> Self {
        Self {
            nodes: Api::all(client.clone()),
            namespaces: Api::all(client.clone()),
            config_maps: Api::namespaced(client.clone(), NAMESPACE),
            secrets: Api::namespaced(client, NAMESPACE),
        }
    }

    /// Identifies the Kubernetes cluster.
    pub(super) async fn cluster_uid(&self) -> anyhow::Result<String> {
        self.namespaces
            .get(NAMESPACE)
            .await?
            .uid()
            .context("kube-system has no UID")
    }

    pub(super) async fn has_node(&self, name: &str) -> kube::Result<bool> {
        Ok(name != REPLACED && self.nodes.get_opt(name).await?.is_some())
    }

    /// The members' Nodes, by node ID.
    pub(super) async fn members(&self) -> kube::Result<BTreeMap<String, String>> {
        let mut members = self.config_map().await?.data.unwrap_or_default();
        members.remove(FOUNDER);
        Ok(members)
    }

    pub(super) async fn set_member(&self, id: &str, node: Option<&str>) -> kube::Result<()> {
        self.merge_members(json!({id: node})).await
    }

    pub(super) async fn merge_members(&self, members: Value) -> kube::Result<()> {
        let patch = Patch::Merge(json!({"data": members}));
        self.config_maps
            .patch(MEMBERS, &PatchParams::default(), &patch)
            .await
            .map(drop)
    }

    /// Succeeds for one Node, and only while no other Node belongs to a Fabric cluster.
    pub(super) async fn become_founder(&self, node: &str) -> kube::Result<bool> {
        let mut config_map = self.config_map().await?;
        // The ConfigMap was deleted, and an anchor will restore it.
        if config_map.data.is_none() && self.token().await?.is_some() {
            return Ok(false);
        }
        for other in config_map.data.iter().flat_map(BTreeMap::values) {
            if other != node && self.has_node(other).await? {
                return Ok(false);
            }
        }
        config_map.data = Some([(FOUNDER.into(), node.into())].into());
        // This fails if another agent has written since the read.
        self.config_maps
            .replace(MEMBERS, &PostParams::default(), &config_map)
            .await?;
        Ok(true)
    }

    async fn config_map(&self) -> kube::Result<ConfigMap> {
        if let Some(existing) = self.config_maps.get_opt(MEMBERS).await? {
            return Ok(existing);
        }
        let mut empty = ConfigMap::default();
        empty.metadata.name = Some(MEMBERS.into());
        self.config_maps.patch(MEMBERS, &apply(), &Patch::Apply(empty)).await
    }

    pub(super) async fn token(&self) -> kube::Result<Option<String>> {
        let secret = self.secrets.get_opt(JOIN).await?;
        Ok(secret.and_then(|secret| String::from_utf8(secret.data?.remove("token")?.0).ok()))
    }

    pub(super) async fn set_token(&self, token: &str) -> kube::Result<()> {
        let secret = Patch::Apply(
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": JOIN}, "stringData": {"token": token}}),
        );
        self.secrets.patch(JOIN, &apply(), &secret).await.map(drop)
    }
}

/// Unlike a plain `create`, a server-side apply can be restricted to one name by RBAC.
fn apply() -> PatchParams {
    PatchParams::apply("fabric-agent").force()
}
