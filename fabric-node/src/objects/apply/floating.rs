//! Keeps two nodes from choosing the same address for different floating IPs.
//!
//! The node claims each chosen address from the anchors. No fact refers to the claim, so `address_release` frees it
//! once the domain's hosts have the FloatingIP. Without a quorum, the write goes ahead and a collision becomes a condition.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures::future::join_all;
use membership::claim::ClaimError;
use overlay::admission::Outcome;
use overlay::manifest::Document;
use overlay::object::{Object, Spec};

use super::plan::Plan;
use crate::objects::store::ObjectStore;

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
