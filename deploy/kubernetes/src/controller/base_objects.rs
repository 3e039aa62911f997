//! The domain, networks, router and gateway that the Helm chart passes to the controller.
//!
//! An empty policy carries their hash, so they are applied only when the chart's values change. A failover must not
//! revert what an admin has added since.

use std::str::FromStr;

use fabric_client::types::Apply;
use serde_json::{Value, json};

use crate::domain::{Id, POLICY};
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
            for detail in &refusal.details {
                tracing::error!(object = detail.object, reason = detail.message, "invalid configuration");
            }
        }
        result
    }
}
