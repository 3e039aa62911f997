//! Publishes this host's tunnel endpoint.

use std::time::Duration;

use datapath::{SharedDatapath, UnderlayMtu};
use membership::hlc::Stamp;
use membership::id::Scope;
use membership::service::{FactWrite, Membership, WriteError};
use overlay::fact::{Content, FactError, FactKind, Vtep};

use super::views::ViewReader;
use crate::config::resolve::Addresses;

/// The underlay MTU to publish until the tunnels' egress interfaces are known: that of Ethernet.
const DEFAULT_MTU: u16 = 1500;
/// Hold-down time before a larger MTU is published. All networks of the cluster use the smallest MTU of any host, and
/// routes may flap.
const HOLD_DOWN: Duration = Duration::from_secs(60);

/// Why the VTEP could not be published.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VtepError {
    /// No interface has the address.
    #[error("{0}")]
    Underlay(#[from] datapath::Error),
    /// The fact could not be encoded.
    #[error("{0}")]
    Content(#[from] FactError),
    /// The fact could not be written.
    #[error("{0}")]
    Write(#[from] WriteError),
}

/// Publishes this host's VTEP if it has changed. If an MTU change has to wait, returns the delay after which to try
/// again.
pub(crate) async fn publish(
    membership: &Membership,
    view_reader: &ViewReader,
    datapath: &SharedDatapath,
    addresses: &Addresses,
    port: u16,
) -> Result<Option<Duration>, VtepError> {
    let here = membership.id();
    let published = membership.read(|replica| {
        let mut facts = replica
            .facts(&Scope::System)
            .filter(|fact| fact.origin == here && fact.key == Vtep::key());
        facts.find_map(|fact| Some((Vtep::decode(fact.body.as_ref()?).ok()?, fact.stamp)))
    });
    let (published, since) = published.unzip();
    let known = mtu(datapath.lock().await.underlay_mtu()?, published.as_ref());
    let held = published.as_ref().zip(since).and_then(|(published, since)| {
        let held = remaining_hold_down(since, membership.stamp()).filter(|_| known > published.underlay_mtu)?;
        Some((held, published.underlay_mtu))
    });
    let vtep = Vtep {
        ipv4: addresses.ipv4,
        ipv6: addresses.ipv6,
        port,
        underlay_mtu: held.map_or(known, |(_, published)| published),
    };
    let again = held.map(|(rest, _)| rest);
    if published.as_ref() == Some(&vtep) {
        return Ok(again);
    }
    if published.is_some_and(|published| published.addresses().eq(vtep.addresses()))
        && is_contested(membership, view_reader)
    {
        tracing::warn!(
            "another host claims this host's tunnel address: the tunnel MTU is published when the conflict is \
             resolved"
        );
        return Ok(Some(HOLD_DOWN));
    }
    tracing::info!(ipv4 = ?vtep.ipv4, ipv6 = ?vtep.ipv6, port = vtep.port, mtu = vtep.underlay_mtu, "publishing this host's VTEP");
    let write = FactWrite {
        key: Vtep::key(),
        body: Some(vtep.encode()?),
    };
    membership.write_facts(Scope::System, vec![write]).await?;
    Ok(again)
}

/// Whether another host also advertises an address that this host published first but has not claimed. Republishing the
/// VTEP would then lose the address to that host.
fn is_contested(membership: &Membership, view_reader: &ViewReader) -> bool {
    let here = membership.id();
    let is_claimed = membership.read(|replica| {
        let mut facts = replica.facts_from(&Scope::System, here);
        facts.any(|fact| FactKind::TunnelClaim.matches(&fact.key) && fact.body.is_some())
    });
    !is_claimed && view_reader.vteps().clashes.values().any(|(_, holder)| *holder == here)
}

/// The MTU to publish. An uncertain value, as after startup or while the host is isolated, does not replace the
/// published one.
fn mtu(carried: UnderlayMtu, published: Option<&Vtep>) -> u16 {
    let published = published.map(|published| published.underlay_mtu);
    let bounded = |mtu| u16::try_from(mtu).unwrap_or(u16::MAX);
    match carried {
        UnderlayMtu::Known(mtu) => bounded(mtu),
        UnderlayMtu::Guessed(mtu) => published.unwrap_or(bounded(mtu)),
        UnderlayMtu::Nowhere => published.unwrap_or(DEFAULT_MTU),
    }
}

/// The remaining hold-down time of a fact that was published at `since`.
fn remaining_hold_down(since: Stamp, now: Stamp) -> Option<Duration> {
    let age = Duration::from_millis(now.millis.saturating_sub(since.millis));
    HOLD_DOWN.checked_sub(age).filter(|rest| !rest.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncertain_mtu_keeps_the_published_value() {
        let published = Vtep {
            ipv4: Some([192, 0, 2, 1].into()),
            ipv6: None,
            port: 4789,
            underlay_mtu: 9000,
        };
        assert_eq!(mtu(UnderlayMtu::Nowhere, None), 1500);
        assert_eq!(mtu(UnderlayMtu::Nowhere, Some(&published)), 9000);
        assert_eq!(mtu(UnderlayMtu::Guessed(1400), None), 1400);
        assert_eq!(mtu(UnderlayMtu::Guessed(1400), Some(&published)), 9000);
        assert_eq!(mtu(UnderlayMtu::Known(1400), Some(&published)), 1400);
        assert_eq!(mtu(UnderlayMtu::Known(70_000), None), 65_535);
    }

    #[test]
    fn hold_down_lasts_a_minute() {
        let at = |millis| Stamp { millis, logical: 0 };
        assert_eq!(
            remaining_hold_down(at(5_000), at(25_000)),
            Some(Duration::from_secs(40))
        );
        assert_eq!(remaining_hold_down(at(5_000), at(65_000)), None);
        assert_eq!(remaining_hold_down(at(5_000), at(1_000)), Some(HOLD_DOWN));
    }
}
