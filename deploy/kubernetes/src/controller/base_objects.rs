//! The domain, networks, router and gateway that the Helm chart passes to the controller.
//!
//! An empty policy carries their hash, so they are applied only when the chart's values change. A failover must not
//! revert what an admin has added since.

use std::net::IpAddr;
use std::str::FromStr;

use fabric_client::Kind;
use fabric_client::types::Apply;
use fabric_client::types::error::ApiError;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;
use kube::api::{Api, ListParams};
use serde_json::{Value, json};

use crate::domain::{Id, POLICY, Stored};
use crate::fabric::{Client, Error};
use crate::names;

const MARKER: &str = "helm-values";

#[derive(Debug, Clone)]
pub(super) struct BaseObjects {
    objects: Vec<Value>,
    description: String,
}

impl FromStr for BaseObjects {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self {
            objects: serde_json::from_str(text)?,
            description: format!("Has no rules; records the Helm chart's values: {}", names::hash(text)),
        })
    }
}

impl BaseObjects {
    pub(super) async fn apply(&self, daemon: &Client, dry_run: bool) -> Result<(), Error> {
        match daemon.get(&Id::new(POLICY, MARKER)).await {
            Ok(stored) if stored.spec["description"] == *self.description => return Ok(()),
            Ok(_) | Err(Error::Refused(_)) => {}
            Err(error) => return Err(error),
        }
        let mut objects = self.objects.clone();
        let spec = json!({"description": self.description, "appliesTo": {"matchLabels": {"kube.fabric/none": "none"}}});
        objects.push(json!({"kind": POLICY, "domain": daemon.domain, "name": MARKER, "spec": spec}));
        let request = Apply {
            objects,
            dry_run,
            ..Apply::default()
        };
        let result = daemon.api.apply(&request).await.map(drop).map_err(Error::from);
        if let Err(Error::Refused(refusal)) = &result {
            let host_ports = self.stranded_host_ports(daemon, refusal).await;
            if !host_ports.is_empty() {
                if !dry_run {
                    for host_port in &host_ports {
                        daemon.delete(&host_port.id).await?;
                    }
                    daemon.api.apply(&request).await?;
                }
                return Ok(());
            }
            for detail in &refusal.details {
                tracing::error!(object = detail.object, reason = detail.message, "invalid configuration");
            }
        }
        result
    }

    /// The host ports that keep the pods' subnets from changing, if nothing else does. They are rendered again afterwards.
    async fn stranded_host_ports(&self, daemon: &Client, refusal: &ApiError) -> Vec<Stored> {
        let endpoints = daemon
            .api
            .objects(Kind::Endpoint, Some(&daemon.domain))
            .await
            .unwrap_or_default();
        let mut stranded = Vec::from_iter(endpoints.into_iter().map(Stored::from));
        let title = |endpoint: &Stored| {
            Some(format!(
                "Network {}/{}",
                daemon.domain,
                endpoint.spec["network"].as_str()?
            ))
        };
        stranded.retain(|endpoint| {
            matches!(&refusal.details[..], [only] if only.object == title(endpoint) && only.message.contains("addresses in use"))
                && !endpoint.status.addresses.iter().all(|address| self.contains(*address))
        });
        if stranded.iter().all(Stored::is_rendered) {
            stranded
        } else {
            Vec::new()
        }
    }

    /// Fails if the API server allocates ClusterIPs from another range.
    pub(super) async fn check_service_subnets(&self, client: kube::Client) -> anyhow::Result<()> {
        let only = ListParams::default().fields("metadata.name=kubernetes");
        let services = Api::<Service>::namespaced(client, "default").list(&only).await?;
        for address in services
            .iter()
            .flat_map(|service| &service.spec)
            .flat_map(crate::pool::cluster_ips)
        {
            anyhow::ensure!(
                self.contains(address),
                "serviceSubnets does not contain {address}, the address of the Service kubernetes"
            );
        }
        Ok(())
    }

    fn contains(&self, address: IpAddr) -> bool {
        let subnets = self
            .objects
            .iter()
            .filter_map(|object| object["spec"]["subnets"].as_array())
            .flatten();
        subnets
            .filter_map(|subnet| subnet.as_str()?.parse::<IpNet>().ok())
            .any(|subnet| subnet.contains(&address))
    }
}
