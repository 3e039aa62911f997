//! Publishes this host's facts again if they were written while its clock was ahead.
//!
//! The newest fact decides which host has an address, a port block or a virtual MAC. One from the future would win
//! until that time comes.

use std::time::Duration;

use membership::hlc::Stamp;
use membership::record::Fact;
use membership::replica::hosted;
use membership::service::{ExpectedVersions, FactWrite, IntentWrite, Liveness, Membership, WriteError};
use overlay::fact::{Content as _, FactKind};
use overlay::view::workload::Learned;

/// Long enough for a started node to compare its clock with those of its peers.
const INTERVAL: Duration = Duration::from_secs(15);

pub(crate) async fn run(membership: Membership) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = membership.stamp();
        let facts = membership.read(|replica| {
            let own = replica
                .scopes()
                .flat_map(|scope| replica.facts_from(scope, membership.id()));
            Vec::from_iter(own.filter(|fact| is_ahead(fact, now)).cloned())
        });
        if facts.is_empty() || !is_clock_plausible(&membership) {
            continue;
        }
        for fact in facts {
            if let Err(error) = republish(&membership, fact, now).await {
                tracing::warn!(%error, "cannot correct a timestamp");
            }
        }
    }
}

fn is_ahead(fact: &Fact, now: Stamp) -> bool {
    let mut announcements = learned(fact).into_iter().flat_map(|learned| learned.0);
    fact.body.is_some()
        && (fact.stamp.is_far_ahead_of(now)
            || announcements.any(|announcement| announcement.stamp.is_far_ahead_of(now)))
}

fn learned(fact: &Fact) -> Option<Learned> {
    Learned::decode(fact.body.as_ref().filter(|_| FactKind::Learned.matches(&fact.key))?).ok()
}

/// The facts may be right, and the clock behind.
fn is_clock_plausible(membership: &Membership) -> bool {
    let members = membership.members();
    let has_peer = members
        .iter()
        .any(|member| member.id != membership.id() && member.liveness == Liveness::Live);
    (has_peer || members.len() == 1) && membership.alarms().iter().all(|alarm| alarm.name != "clock-off")
}

async fn republish(membership: &Membership, mut fact: Fact, now: Stamp) -> Result<(), WriteError> {
    if let Some(mut learned) = learned(&fact) {
        learned
            .0
            .iter_mut()
            .for_each(|announcement| announcement.stamp = announcement.stamp.min(now));
        fact.body = learned.encode().ok();
    }
    let Fact {
        scope,
        key,
        body,
        epoch,
        seq,
        ..
    } = fact;
    if FactKind::of(&key).is_some() {
        membership
            .replace_facts(scope, vec![(FactWrite { key, body }, (epoch, seq))])
            .await?;
    } else if let Some(key) = hosted::object_key(&key)
        && let Some(object) = membership.read(|replica| replica.hosted(&scope, &key).cloned())
    {
        let unchanged = ExpectedVersions {
            key: key.clone(),
            versions: Some(object.digest()),
        };
        let write = IntentWrite {
            key,
            body: object.visible().body.clone(),
        };
        membership
            .write_hosted(scope, &object.visible().author, (write, Vec::new()), vec![unchanged])
            .await?;
    }
    Ok(())
}
