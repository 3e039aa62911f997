//! Chooses what to apply in place of refused objects, so that their earlier revision does not stay in force.

use serde_json::Value;

use crate::cluster::{Cluster, Source};
use crate::fabric::{self, Error};
use crate::render::{Object, Renderer, policy};

/// All the objects that a source has after this many refusals in a row, or `None` to leave them as they are.
pub(super) async fn objects(
    daemon: &fabric::Client,
    cluster: &Cluster,
    source: &Source,
    refusals: usize,
) -> Result<Option<Vec<Object>>, Error> {
    let rendered = || Renderer::new(cluster).render(source).objects;
    Ok(match (source, refusals) {
        // No quota refuses a batch that only isolates.
        (Source::Isolated, 1) => Some(rendered()),
        (Source::Policy(name), 1) => cluster.policies.get(name).map(|it| vec![policy::isolation(it)]),
        // The selector exceeds Fabric's limits.
        (Source::Policy(name), 2) => cluster
            .policies
            .get(name)
            .map(|it| vec![policy::namespace_isolation(it)]),
        (Source::Service(_) | Source::HostPorts(_), 1) => Some(without_additions(daemon, rendered()).await?),
        (Source::Service(_) | Source::HostPorts(_), 2) => Some(Vec::new()),
        _ => None,
    })
}

/// Reduces load balancers to the addresses and ports that they have already.
async fn without_additions(daemon: &fabric::Client, balancers: Vec<Object>) -> Result<Vec<Object>, Error> {
    let mut reduced = Vec::new();
    for mut balancer in balancers {
        let stored = match daemon.get(&balancer.id).await {
            Ok(stored) => stored.spec,
            Err(Error::Refused(_)) => continue,
            Err(error) => return Err(error),
        };
        let identity = |item: &Value| match item {
            Value::Object(_) => ["protocol", "port", "nodePort"].map(|key| item[key].clone()).into(),
            address => address.clone(),
        };
        for field in ["addresses", "intercept", "ports"] {
            let had = Vec::from_iter(stored[field].as_array().into_iter().flatten().map(identity));
            if let Some(items) = balancer.spec.get_mut(field).and_then(Value::as_array_mut) {
                items.retain(|it| had.contains(&identity(it)));
            }
        }
        reduced.push(balancer);
    }
    Ok(reduced)
}
