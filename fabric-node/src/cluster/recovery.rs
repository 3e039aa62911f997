//! Recovers the cluster from a lost quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use membership::claim::Claim;
use membership::replica::Replica;
use membership::service::{RecoveryError, SetupError};
use overlay::fact::{AddressClaim, Content as _, FactKind, TunnelClaim};

use super::users;
use crate::api::types::error::ApiError;
use crate::api::types::recovery::{Recover, Recovered};
use crate::display::node_names;
use crate::reconcile::views::ViewReader;

const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) async fn recover(views: &ViewReader, request: Recover) -> Result<Recovered, ApiError> {
    let (membership, names) = (&views.membership, views.node_names());
    if let Some(token) = request.token {
        membership.join_recovered(&token).await.map_err(api_error)?;
        return Ok(Recovered::default());
    }
    let plan = match request.confirm {
        true => membership.recover(|| membership.read(published_claims)).await,
        false => membership.plan_recovery().await,
    };
    let plan = plan.map_err(api_error)?;
    let token = match u32::try_from(plan.survivors.len()) {
        Ok(uses @ 1..) if request.confirm => membership.create_token(uses, TOKEN_LIFETIME).await.ok(),
        _ => None,
    };
    let sorted = |names: Vec<String>| Vec::from_iter(BTreeSet::from_iter(names));
    Ok(Recovered {
        dry_run: !request.confirm,
        removed: sorted(node_names(&Vec::from_iter(plan.lost), &names)),
        survivors: sorted(node_names(&Vec::from_iter(plan.survivors), &names)),
        users: sorted(users::list(views).into_iter().map(|user| user.name).collect()),
        token,
    })
}

/// Port blocks are missing, because each host claims its blocks again after a removal.
fn published_claims(replica: &Replica) -> Vec<Claim> {
    let facts = replica.scopes().flat_map(|scope| replica.facts(scope));
    let claims = facts.filter_map(|fact| match FactKind::of(&fact.key)? {
        FactKind::AddressClaim => Some(AddressClaim::decode(fact.body.as_ref()?).ok()?.claim),
        FactKind::TunnelClaim => Some(TunnelClaim::decode(fact.body.as_ref()?).ok()?.claim),
        _ => None,
    });
    claims.collect()
}

fn api_error(error: RecoveryError) -> ApiError {
    let message = error.to_string();
    match error {
        RecoveryError::Setup(SetupError::BadToken(_)) => ApiError::bad_request(message),
        RecoveryError::Setup(SetupError::Unreachable(_) | SetupError::NoMajority(_)) => ApiError::try_again(message),
        _ => ApiError::refused(message),
    }
}
