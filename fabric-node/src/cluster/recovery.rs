//! Recovers the cluster from a lost quorum.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use membership::claim::Claim;
use membership::replica::Replica;
use membership::service::{FactWrite, Membership, RecoveryError, SetupError};
use overlay::fact::{AddressClaim, Attachment, Content as _, FactKind, TunnelClaim};

use super::users;
use crate::api::types::error::ApiError;
use crate::api::types::recovery::{Recover, Recovered};
use crate::display::node_names;
use crate::endpoint::address_inheritance;
use crate::endpoint::local::LocalEndpoints;

const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) async fn recover(local: &Arc<LocalEndpoints>, request: Recover) -> Result<Recovered, ApiError> {
    let views = &local.views;
    let (membership, names) = (&views.membership, views.node_names());
    if let Some(token) = request.token {
        // A node that has just started may not know yet whether it was removed.
        let is_informed = membership.is_quorum_reachable()
            || membership
                .alarms()
                .iter()
                .any(|alarm| alarm.name == "cluster-recovered");
        if membership.check_member().is_err() || !is_informed {
            yield_attachments(membership).await?;
        }
        membership.join_recovered(&token).await.map_err(api_error)?;
        return Ok(Recovered::default());
    }
    let mut claims = Vec::from_iter(
        names
            .keys()
            .filter(|_| request.confirm)
            .flat_map(|node| address_inheritance::claims(local, *node)),
    );
    let plan = match request.confirm {
        true => membership.recover(|| membership.read(published_claims)).await,
        false => membership.plan_recovery().await,
    };
    let plan = plan.map_err(api_error)?;
    claims.retain(|published| plan.lost.contains(&published.claim.holder));
    for warning in address_inheritance::inherit(local.clone(), claims).await {
        tracing::warn!("{warning}");
    }
    let token = match u32::try_from(plan.survivors.len()) {
        Ok(uses @ 1..) if request.confirm => membership.create_token(uses, TOKEN_LIFETIME).await.ok(),
        _ => None,
    };
    let unexpired = users::latest(views)
        .into_values()
        .filter(|user| user.not_after >= crate::wallclock::since_epoch());
    let sorted = |names: Vec<String>| Vec::from_iter(BTreeSet::from_iter(names));
    Ok(Recovered {
        dry_run: !request.confirm,
        removed: sorted(node_names(&Vec::from_iter(plan.lost), &names)),
        survivors: sorted(node_names(&Vec::from_iter(plan.survivors), &names)),
        users: sorted(unexpired.map(|user| user.name.to_string()).collect()),
        token,
    })
}

/// Makes this host's attachments lose to any other. While it was removed, its endpoints may have been attached
/// elsewhere, with counters that started again.
async fn yield_attachments(membership: &Membership) -> Result<(), ApiError> {
    let facts = membership.read(|replica| {
        let own = replica
            .scopes()
            .flat_map(|scope| replica.facts_from(scope, membership.id()));
        Vec::from_iter(
            own.filter(|fact| FactKind::Attachment.matches(&fact.key) && fact.body.is_some())
                .cloned(),
        )
    });
    for fact in facts {
        let attachment = fact.body.as_ref().and_then(|body| Attachment::decode(body).ok());
        let body = attachment
            .map(|attachment| {
                Attachment {
                    counter: 0,
                    ..attachment
                }
                .encode()
            })
            .transpose()?;
        membership
            .replace_facts(
                fact.scope,
                vec![(FactWrite { key: fact.key, body }, (fact.epoch, fact.seq))],
            )
            .await?;
    }
    Ok(())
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
