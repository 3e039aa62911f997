//! Keeps the allocated addresses that a departing node holds, so that its endpoints have them when they start elsewhere.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use membership::id::{NodeId, Scope};
use membership::service::FactWrite;
use overlay::fact::{AddressClaim, Content as _};

use super::address_claim::claims_of;
use super::local::LocalEndpoints;
use crate::api::types::error::ApiError;
use crate::rpc::{self, EndpointCall};
use crate::write_lock::Item;

/// The claims that a node takes on for others in one domain. More would leave no room for its other facts.
pub(crate) const CLAIMS_MAX: usize = 3000;
const CONCURRENT_MAX: usize = 32;
/// The rest is taken over in the background.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The node's claims that no other host would take over, except those of containers. Read them before its removal.
pub(crate) fn claims(local: &LocalEndpoints, node: NodeId) -> Vec<AddressClaim> {
    let (mut domains, mut all) = (local.views.domains(), Vec::new());
    for (domain, _) in local.quarantine.list() {
        domains.remove(&domain);
    }
    for domain in domains {
        let scope = Scope::Domain(domain.clone());
        let is_needed = |claim: &AddressClaim| {
            let name = claim.endpoint.parse().ok()?;
            let view = local.views.endpoint(&domain, &name)?;
            let endpoint = view
                .endpoints
                .get(&name)
                .filter(|endpoint| endpoint.spec.container.is_none())?;
            Some(
                endpoint.claimed.contains(&claim.address)
                    && endpoint.attachment.as_ref().is_none_or(|(host, _)| *host == node),
            )
        };
        let room = CLAIMS_MAX.saturating_sub(claims_of(local, local.membership.id(), &scope).len());
        all.extend(
            claims_of(local, node, &scope)
                .into_iter()
                .filter(|claim| is_needed(claim) == Some(true))
                .take(room),
        );
    }
    all
}

/// Makes this node the holder of the claims. Returns a warning for each failure.
pub(crate) async fn inherit(local: Arc<LocalEndpoints>, claims: Vec<AddressClaim>) -> Vec<String> {
    let attempts = stream::iter(claims).map(move |claim| {
        let local = local.clone();
        async move {
            let error = take_over(&local, claim.clone()).await.err()?;
            Some(format!(
                "endpoint {} in {} may lose {}: {}",
                claim.endpoint, claim.claim.scope, claim.address, error.message
            ))
        }
    });
    let task = tokio::spawn(attempts.buffered(CONCURRENT_MAX).collect::<Vec<_>>());
    match tokio::time::timeout(WAIT_MAX, task).await {
        Ok(Ok(warnings)) => warnings.into_iter().flatten().collect(),
        _ => vec!["its endpoints' addresses are still being taken over; wait until `fabricctl get endpoints` shows them before you attach".to_owned()],
    }
}

/// Has another node inherit the claims of this one, which is about to leave.
pub(crate) async fn hand_over(local: &LocalEndpoints) -> Vec<String> {
    let here = local.membership.id();
    if claims(local, here).is_empty() {
        return Vec::new();
    }
    for peer in local.context.live_peers().into_iter().take(2) {
        if let Ok(warnings) = rpc::endpoints(
            &local.membership,
            peer,
            EndpointCall::Inherit(here),
            WAIT_MAX + Duration::from_secs(2),
        )
        .await
        {
            return warnings;
        }
    }
    vec!["no other node took over its endpoints' allocated addresses, so those may change".to_owned()]
}

async fn take_over(local: &LocalEndpoints, mut published: AddressClaim) -> Result<(), ApiError> {
    let former = published.claim;
    let Scope::Domain(domain) = &former.scope else {
        return Ok(());
    };
    let _guard = local
        .writes
        .lock(Item::Claim(domain.clone(), former.key.to_string()))
        .await;
    let claimed = local
        .membership
        .take_over(former.scope.clone(), &former.key, &BTreeSet::from([former.holder]))
        .await;
    published.claim = claimed.map_err(|error| ApiError::try_again(error.to_string()))?;
    let write = FactWrite {
        key: published.key(),
        body: Some(published.encode()?),
    };
    // An attach on this host may have taken the address meanwhile.
    let is_new = local.membership.read(|replica| {
        replica
            .fact(&former.scope, local.membership.id(), &write.key)
            .is_none_or(|fact| fact.body.is_none())
    });
    if is_new {
        local.membership.write_facts(former.scope, vec![write]).await?;
    }
    Ok(())
}
