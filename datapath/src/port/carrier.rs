//! Waits for the kernel to notice a port's carrier, because it drops packets until then.
//!
//! The wait does not delay forwarding: the domain's tables are already written when it starts.

use std::time::Duration;

use overlay::name::EndpointName;
use tokio::time::Instant;

use crate::error::Error;
use crate::sys::netlink::{Link, Netlink};

/// The total timeout for all ports of a domain.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The initial and the maximum polling interval.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(50);

/// Waits up to [`TIMEOUT`] in total until both ends of each interface with a carrier are operational. Returns those that
/// are not; a link event follows once they are ready.
pub(crate) async fn wait(mut pending: Vec<(EndpointName, u32)>) -> Result<Vec<(EndpointName, u32)>, Error> {
    if pending.is_empty() {
        return Ok(pending);
    }
    let netlink = Netlink::connect()?;
    let end = Instant::now() + TIMEOUT;
    let mut step = POLL_MIN;
    loop {
        pending = still_pending(&netlink, pending).await?;
        if pending.is_empty() || Instant::now() >= end {
            return Ok(pending);
        }
        tokio::time::sleep(step).await;
        step = (step * 2).min(POLL_MAX);
    }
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
