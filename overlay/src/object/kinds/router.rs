//! Router: connects networks of a domain. It has the same MAC address on every host, and the router address of
//! each connected subnet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Deref;

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::domain::Description;
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::object::present::optional;
use crate::object::{Kind, SpecError};
use crate::types::prefix::Prefix;
use crate::types::subnet::unusable_address;

/// Routes between networks of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RouterSpec {
    /// The connected networks; a network has at most one router.
    #[schema(value_type = Vec<String>)]
    pub networks: ConnectedNetworks,
    /// Static routes, in addition to the connected subnets.
    #[serde(default, skip_serializing_if = "Routes::is_empty")]
    #[schema(value_type = Vec<Raw>)]
    pub routes: Routes,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    pub description: Description,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
}

impl Definition for RouterSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "networks"),
        Field::new(2, "routes"),
        Field::new(3, "description").since(3),
        Field::new(4, "owner").since(7),
    ];
    const COLUMNS: &[Column] = &[("NETWORKS", Cell::Spec("networks")), ("ROUTES", Cell::Count("routes"))];

    fn references(&self) -> Vec<(Kind, &Label)> {
        self.networks.iter().map(|network| (Kind::Network, network)).collect()
    }
}

/// Why a Router is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouterError {
    #[error("a router needs at least one network")]
    NoNetwork,
    #[error("network {0} is listed twice")]
    NetworkTwice(Label),
    /// Two routes have the same prefix.
    #[error("there are two routes to {0}; write one with several `via` to use them all")]
    RouteTwice(Prefix),
    /// The prefix lies in a reserved range.
    #[error("nothing can be routed to {0}: {1}")]
    Unroutable(Prefix, &'static str),
    /// A route has neither or both of `via` and `blackhole`.
    #[error("a route to {0} has either `via` with one to {max} addresses or `blackhole: true`", max = NextHops::MAX)]
    Target(Prefix),
    /// The next hop and the prefix are of different address families.
    #[error("{hop} cannot be a next hop to {prefix}: one is IPv4, the other IPv6")]
    Family { hop: IpAddr, prefix: Prefix },
}

/// A router's connected networks: 1 to 64 distinct names, sorted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Label>", into = "Vec<Label>")]
pub struct ConnectedNetworks(BTreeSet<Label>);

impl ConnectedNetworks {
    pub const MAX: usize = 64;
}

impl Deref for ConnectedNetworks {
    type Target = BTreeSet<Label>;

    fn deref(&self) -> &BTreeSet<Label> {
        &self.0
    }
}

impl TryFrom<Vec<Label>> for ConnectedNetworks {
    type Error = SpecError;

    fn try_from(given: Vec<Label>) -> Result<Self, SpecError> {
        SpecError::limit("networks", Self::MAX, given.len())?;
        let mut networks = BTreeSet::new();
        for network in given {
            if !networks.insert(network.clone()) {
                return Err(RouterError::NetworkTwice(network).into());
            }
        }
        if networks.is_empty() {
            return Err(RouterError::NoNetwork.into());
        }
        Ok(Self(networks))
    }
}

impl From<ConnectedNetworks> for Vec<Label> {
    fn from(networks: ConnectedNetworks) -> Self {
        networks.0.into_iter().collect()
    }
}

/// Up to 256 static routes with distinct prefixes, sorted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<StaticRoute>", into = "Vec<StaticRoute>")]
pub struct Routes(BTreeMap<Prefix, Target>);

impl Routes {
    pub const MAX: usize = 256;

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Deref for Routes {
    type Target = BTreeMap<Prefix, Target>;

    fn deref(&self) -> &BTreeMap<Prefix, Target> {
        &self.0
    }
}

impl TryFrom<Vec<StaticRoute>> for Routes {
    type Error = SpecError;

    fn try_from(given: Vec<StaticRoute>) -> Result<Self, SpecError> {
        SpecError::limit("routes", Self::MAX, given.len())?;
        let mut routes = BTreeMap::new();
        for StaticRoute { prefix, target } in given {
            if routes.insert(prefix, target).is_some() {
                return Err(RouterError::RouteTwice(prefix).into());
            }
        }
        Ok(Self(routes))
    }
}

impl From<Routes> for Vec<StaticRoute> {
    fn from(routes: Routes) -> Self {
        let routes = routes.0.into_iter();
        routes.map(|(prefix, target)| StaticRoute { prefix, target }).collect()
    }
}

/// A validated static route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Raw", into = "Raw")]
pub struct StaticRoute {
    prefix: Prefix,
    target: Target,
}

impl StaticRoute {
    /// Fails if the prefix is reserved, or a next hop is of the other address family.
    pub fn new(prefix: Prefix, target: Target) -> Result<Self, RouterError> {
        if let Some(why) = prefix.unusable_reason() {
            return Err(RouterError::Unroutable(prefix, why));
        }
        if let Target::Via(hops) = &target
            && let Some(&hop) = hops.iter().find(|hop| hop.is_ipv4() != prefix.net().addr().is_ipv4())
        {
            return Err(RouterError::Family { hop, prefix });
        }
        Ok(Self { prefix, target })
    }
}

/// Where a route leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Forward to one of these next hops, chosen by flow hash.
    Via(NextHops),
    /// Drop silently.
    Blackhole,
}

/// One to eight distinct next hop addresses, sorted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<IpAddr>", into = "Vec<IpAddr>")]
pub struct NextHops(BTreeSet<IpAddr>);

impl NextHops {
    pub const MAX: usize = 8;
}

impl Deref for NextHops {
    type Target = BTreeSet<IpAddr>;

    fn deref(&self) -> &BTreeSet<IpAddr> {
        &self.0
    }
}

impl TryFrom<Vec<IpAddr>> for NextHops {
    type Error = SpecError;

    fn try_from(given: Vec<IpAddr>) -> Result<Self, SpecError> {
        SpecError::limit("next hops", Self::MAX, given.len())?;
        let mut hops = BTreeSet::new();
        for hop in given {
            if let Some(why) = unusable_address(hop) {
                return Err(SpecError::Address(hop, why));
            }
            if !hops.insert(hop) {
                return Err(SpecError::AddressTwice(hop));
            }
        }
        match hops.is_empty() {
            true => Err(SpecError::NoHop),
            false => Ok(Self(hops)),
        }
    }
}

impl From<NextHops> for Vec<IpAddr> {
    fn from(hops: NextHops) -> Self {
        hops.0.into_iter().collect()
    }
}

/// A static route: `prefix`, and either next hops in `via` or `blackhole: true`.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = StaticRoute)]
#[serde(deny_unknown_fields)]
struct Raw {
    /// The destination prefix.
    #[schema(value_type = String)]
    prefix: Prefix,
    /// Next hops: addresses of endpoints in the router's networks.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Vec<String>)]
    via: Option<NextHops>,
    /// If true, packets to the prefix are dropped.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = bool)]
    blackhole: Option<bool>,
}

impl TryFrom<Raw> for StaticRoute {
    type Error = RouterError;

    fn try_from(raw: Raw) -> Result<Self, RouterError> {
        let target = match (raw.via, raw.blackhole) {
            (Some(hops), None) => Target::Via(hops),
            (None, Some(true)) => Target::Blackhole,
            (_, _) => return Err(RouterError::Target(raw.prefix)),
        };
        Self::new(raw.prefix, target)
    }
}

impl From<StaticRoute> for Raw {
    fn from(route: StaticRoute) -> Self {
        let (via, blackhole) = match route.target {
            Target::Via(hops) => (Some(hops), None),
            Target::Blackhole => (None, Some(true)),
        };
        let prefix = route.prefix;
        Self { prefix, via, blackhole }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> String {
        serde_norway::from_str::<RouterSpec>(text).unwrap_err().to_string()
    }

    #[test]
    fn router_spec_parses_and_round_trips() {
        let text = "networks: [b, a]\nroutes:\n- prefix: 0.0.0.0/0\n  via: [10.0.0.9, 10.0.0.8]\n- prefix: fd00::/8\n  blackhole: true\n";
        let spec: RouterSpec = serde_norway::from_str(text).unwrap();
        assert_eq!(spec.networks.iter().map(Label::as_str).collect::<Vec<_>>(), ["a", "b"]);
        let via: Vec<IpAddr> = vec!["10.0.0.8".parse().unwrap(), "10.0.0.9".parse().unwrap()];
        let default = &spec.routes[&"0.0.0.0/0".parse().unwrap()];
        assert_eq!(*default, Target::Via(via.try_into().unwrap()));
        assert_eq!(spec.routes[&"fd00::/8".parse().unwrap()], Target::Blackhole);
        let again = serde_norway::to_string(&spec).unwrap();
        assert_eq!(serde_norway::from_str::<RouterSpec>(&again).unwrap(), spec, "{again}");
    }

    #[test]
    fn invalid_networks_and_routes_are_rejected() {
        let route = |route: &str| error(&format!("networks: [a]\nroutes: [{route}]"));
        let table = [
            (error("networks: []"), "at least one network"),
            (error("networks: [a, a]"), "network a is listed twice"),
            (error("routes: []"), "missing field `networks`"),
            (
                route("{prefix: 10.0.0.0/8}"),
                "either `via` with one to 8 addresses or `blackhole: true`",
            ),
            (route("{prefix: 10.0.0.0/8, blackhole: false}"), "either `via`"),
            (
                route("{prefix: 10.0.0.0/8, blackhole: true, via: [10.0.0.9]}"),
                "either `via`",
            ),
            (route("{prefix: 10.0.0.0/8, via: }"), "it is empty"),
            (route("{prefix: 10.0.0.0/8, via: []}"), "at least one next hop"),
            (
                route("{prefix: 10.0.0.0/8, via: [fd00::9]}"),
                "fd00::9 cannot be a next hop to 10.0.0.0/8",
            ),
            (route("{prefix: 10.0.0.0/8, via: [127.0.0.1]}"), "it is loopback"),
            (route("{prefix: 10.0.0.0/8, via: [10.0.0.9, 10.0.0.9]}"), "listed twice"),
            (
                route("{prefix: 224.0.0.0/8, blackhole: true}"),
                "nothing can be routed to 224.0.0.0/8: it is multicast",
            ),
            (
                route("{prefix: 10.0.0.5, blackhole: true}"),
                "one address as 10.0.0.5/32",
            ),
            (
                route("{prefix: 10.0.0.0/8, blackhole: true}, {prefix: 10.0.0.0/8, blackhole: true}"),
                "two routes to 10.0.0.0/8",
            ),
        ];
        for (message, part) in table {
            assert!(message.contains(part), "{message}: {part}");
        }
        let many: Vec<String> = (0..9).map(|n| format!("10.0.0.{}", n + 2)).collect();
        let message = route(&format!("{{prefix: 10.0.0.0/8, via: [{}]}}", many.join(", ")));
        assert!(message.contains("at most 8 next hops are allowed, not 9"), "{message}");
    }
}
