//! Measures the use of the conntrack quotas.

use std::collections::BTreeMap;

use datapath_common::{Capacity, ESTABLISHED_DOMAIN, LIMIT_REMOTE};
use overlay::name::{DomainName, EndpointName};

use crate::bpf::maps::Handles;
use crate::bpf::maps::counters::counter_value;
use crate::error::Error;

/// The established connections of a domain or an endpoint on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaUse {
    /// The domain.
    pub domain: DomainName,
    /// The endpoint, unless it is the domain's quota.
    pub endpoint: Option<EndpointName>,
    /// The connections that count against the quota.
    pub used: u64,
    /// The quota. A domain's quota shrinks as other domains use more connections.
    pub limit: u64,
}

impl QuotaUse {
    /// The use in percent, at most 100.
    #[must_use]
    pub fn percent(&self) -> u8 {
        (100 * self.used)
            .checked_div(self.limit)
            .map_or(100, |percent| percent.min(100) as u8)
    }
}

/// The established connections of each domain.
pub(crate) fn by_domain(maps: &Handles) -> Result<BTreeMap<DomainName, u64>, Error> {
    let counters = maps.established.read()?.into_iter();
    let domains = counters
        .filter(|(key, _)| key & ESTABLISHED_DOMAIN != 0)
        .filter_map(|(key, count)| Some((maps.name(key & !ESTABLISHED_DOMAIN)?.domain, counter_value(count))));
    Ok(domains.collect())
}

pub(crate) fn fullest(maps: &Handles, capacity: Capacity) -> Result<Option<QuotaUse>, Error> {
    let counters = maps.established.read()?;
    let total = counters.get(&ESTABLISHED_DOMAIN).copied().map_or(0, counter_value);
    let uses = counters.into_iter().filter_map(|(key, count)| {
        let (name, used) = (
            maps.name(key & !(ESTABLISHED_DOMAIN | LIMIT_REMOTE))?,
            counter_value(count),
        );
        (used > 0).then(|| QuotaUse {
            domain: name.domain,
            endpoint: name.endpoint,
            used,
            limit: match key & ESTABLISHED_DOMAIN {
                0 => capacity.per_endpoint(),
                _ => capacity.per_domain(total.saturating_sub(used)),
            },
        })
    });
    Ok(uses.max_by_key(QuotaUse::percent))
}
