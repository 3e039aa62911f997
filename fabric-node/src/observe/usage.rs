//! A domain's use of its quota, and of the hosts' shared tables.

use std::collections::{BTreeMap, BTreeSet};

use membership::id::{Label, NodeId};
use overlay::admission::quota::usage;
use overlay::catalogue::{Catalogue, Contents};
use overlay::forwarding::ConditionReason;
use serde::{Deserialize, Serialize};

use super::agent::{Agent, Call};
use crate::api::types::error::ApiError;
use crate::api::types::observe::Coverage;
use crate::api::types::{Condition, ObjectStatus, QuotaUsage};
use crate::services::health;

/// One host's response to [`Call::Usage`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct HostUsage {
    connections: u64,
    /// A message for each share that the domain exceeds.
    excess: Vec<String>,
}

impl Agent {
    pub(super) fn host_usage(&self, domain: &Label) -> Result<HostUsage, ApiError> {
        let reconcile = &self.node.reconcile;
        let connections = reconcile.read(datapath::Reader::connections_by_domain)?;
        let full = reconcile
            .applied()
            .borrow()
            .excess
            .get(domain)
            .map(|it| format!("{it}; remove objects of that kind"));
        Ok(HostUsage {
            connections: connections.get(domain).copied().unwrap_or(0),
            excess: full
                .into_iter()
                .chain(health::excess(&reconcile.directory.read(), domain))
                .collect(),
        })
    }

    /// Completes the status of a Domain from its hosts.
    pub(crate) async fn add_usage(&self, domain: &Label, hosts: &BTreeSet<NodeId>, status: &mut ObjectStatus) {
        let (call, mut coverage) = (Call::Usage(domain.clone()), Coverage::default());
        let answers = self.call_all::<HostUsage>(hosts, &call, &mut coverage).await;
        let connections = answers.values().map(|it| it.connections).max().unwrap_or(0);
        status.quota = quota(self.node.views.catalogue([domain]).domain(domain), connections);
        for (host, usage) in answers {
            let condition = |excess| {
                Condition::new(
                    ConditionReason::ShareExceeded,
                    format!("on {}, {excess}", self.name(host)),
                )
            };
            status.conditions.extend(usage.excess.iter().map(condition));
        }
    }
}

/// The use of each domain's quota, with the connections on this host.
pub(crate) fn all_quotas(
    catalogue: &Catalogue,
    domains: impl IntoIterator<Item = Label>,
    connections: &BTreeMap<Label, u64>,
) -> BTreeMap<Label, Vec<QuotaUsage>> {
    let of = |domain: Label| {
        let usage = quota(
            catalogue.domain(&domain),
            connections.get(&domain).copied().unwrap_or(0),
        );
        (domain, usage)
    };
    domains.into_iter().map(of).collect()
}

/// The use of each resource that has a limit.
fn quota(contents: Option<&Contents>, connections: u64) -> Vec<QuotaUsage> {
    let Some((contents, spec)) = contents.and_then(|it| Some((it, it.spec.as_ref()?))) else {
        return Vec::new();
    };
    let objects = usage(contents).map(|it| (it.resource, it.used as u64, it.limit));
    let all = objects
        .into_iter()
        .chain([("connections", connections, spec.quota.connections)]);
    let limited = all.filter_map(|(resource, used, limit)| {
        Some(QuotaUsage {
            resource: resource.to_owned(),
            used,
            limit: limit?,
        })
    });
    limited.collect()
}
