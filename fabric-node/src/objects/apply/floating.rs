//! Keeps two nodes from choosing the same address for different floating IPs.
//!
//! The node claims each chosen address from the anchors. No fact refers to the claim, so `address_release` frees it
//! once the domain's hosts have the FloatingIP. Without a quorum, the write goes ahead and a collision becomes a condition.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use membership::claim::ClaimError;
use membership::id::Scope;
use overlay::admission::Outcome;
use overlay::manifest::Document;
use overlay::object::{Kind, Object, Spec};

use super::plan::Plan;
use crate::api::types::error::ApiError;
use crate::objects::store::ObjectStore;

/// The time for the write of a node that has claimed an address to arrive.
pub(super) const RIVAL_DELAY: Duration = Duration::from_secs(2);

/// Fails unless a claim without a FloatingIP can be the remainder of one that was just deleted.
pub(super) fn check_abandoned(store: &ObjectStore, plans: &[Plan]) -> Result<(), ApiError> {
    let has_deletion = |plan: &Plan| {
        let scope = Scope::Domain(plan.domain.clone());
        plan.pruned.iter().any(|(kind, _)| *kind == Kind::FloatingIP)
            || store.membership.read(|replica| {
                replica
                    .intents_of(&scope, Kind::FloatingIP.as_str())
                    .any(|(_, versions)| versions.visible().body.is_none())
            })
    };
    let message = "another node is allocating the last addresses of the pool; nothing was changed: try again in 30 s";
    plans
        .iter()
        .any(has_deletion)
        .then_some(())
        .ok_or_else(|| ApiError::try_again(message))
}

/// Whether the object is a FloatingIP whose address admission may have to choose.
pub(super) fn lacks_address(object: &Object) -> bool {
    matches!(&object.spec, Spec::FloatingIP(it) if it.address.is_unspecified())
}

/// Claims the chosen addresses, and returns those that another node holds.
pub(super) async fn claim_addresses(store: &ObjectStore, plans: &[Plan], documents: &[Document]) -> BTreeSet<IpAddr> {
    let changes = plans.iter().flat_map(|it| &it.changes);
    let chosen = changes.filter(|it| it.outcome == Outcome::Created && lacks_address(&documents[it.index].object));
    let claims = chosen.map(|change| async {
        let Spec::FloatingIP(spec) = &change.object.spec else {
            return None;
        };
        let claim = store
            .membership
            .claim(change.object.scope(), &format!("floating:{}", spec.address))
            .await;
        matches!(claim, Err(ClaimError::Held { .. })).then_some(spec.address)
    });
    join_all(claims).await.into_iter().flatten().collect()
}
