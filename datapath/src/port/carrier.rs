//! Waits for the kernel to notice a port's carrier, because it drops packets until then.
//!
//! The wait does not delay forwarding: the domain's tables are already written when it starts.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay::name::EndpointName;
use tokio::time::Instant;
use tracing::warn;

use super::setup::PortState;
use crate::error::Error;
use crate::sys::netlink::{Link, Netlink};

/// The total timeout for all ports of a domain.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The initial and the maximum polling interval.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(50);

/// Waits up to [`TIMEOUT`] in total until both ends of every programmed port with a carrier are operational. A port
/// that times out is reported as waiting; a link event follows once it is ready.
pub(crate) async fn wait(
    netlink: &Netlink,
    mut ports: BTreeMap<EndpointName, PortState>,
    is_settled: impl Fn(&EndpointName, u32) -> bool,
) -> BTreeMap<EndpointName, PortState> {
    let programmed = ports.iter().filter_map(|(endpoint, state)| match state {
        PortState::Programmed { ifindex, .. } => Some((endpoint.clone(), *ifindex)),
        PortState::Waiting(_) => None,
    });
    let mut pending: Vec<_> = programmed
        .filter(|(endpoint, ifindex)| !is_settled(endpoint, *ifindex))
        .collect();
    let end = Instant::now() + TIMEOUT;
    let mut step = POLL_MIN;
    loop {
        match still_pending(netlink, pending).await {
            Ok(left) => pending = left,
            Err(error) => {
                warn!(error = error.with_causes(), "cannot see whether interfaces are ready");
                return ports;
            }
        }
        if pending.is_empty() || Instant::now() >= end {
            break;
        }
        tokio::time::sleep(step).await;
        step = (step * 2).min(POLL_MAX);
    }
    for (endpoint, _) in pending {
        if let Some(state) = ports.get_mut(&endpoint)
            && let PortState::Programmed { name, .. } = state
        {
            *state = PortState::Waiting(format!(
                "{name} is up but cannot transmit yet: the kernel is busy with other interfaces"
            ));
        }
    }
    ports
}

async fn still_pending(
    netlink: &Netlink,
    pending: Vec<(EndpointName, u32)>,
) -> Result<Vec<(EndpointName, u32)>, Error> {
    let mut left = Vec::new();
    for (endpoint, ifindex) in pending {
        let outer = netlink.link(ifindex).await?;
        let outer = outer.as_ref();
        if outer.is_some_and(is_pending) || is_inner_pending(netlink, outer).await? {
            left.push((endpoint, ifindex));
        }
    }
    Ok(left)
}

/// Whether a link is up and has a carrier, but is not operational yet.
fn is_pending(link: &Link) -> bool {
    link.up && link.carrier && !link.operational
}

async fn is_inner_pending(netlink: &Netlink, outer: Option<&Link>) -> Result<bool, Error> {
    let Some((Some(inner), Some(namespace))) = outer.map(|link| link.peer) else {
        return Ok(false);
    };
    let inner = netlink.link_in_namespace(namespace, inner).await?;
    Ok(inner.as_ref().is_some_and(is_pending))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_with_a_carrier_are_waited_for() {
        let link = |up, carrier, operational| Link {
            up,
            carrier,
            operational,
            ..Link::default()
        };
        assert!(is_pending(&link(true, true, false)));
        for other in [
            link(true, true, true),
            link(true, false, false),
            link(false, false, false),
        ] {
            assert!(!is_pending(&other), "{other:?}");
        }
    }
}
