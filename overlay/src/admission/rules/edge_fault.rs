//! Why a gateway, floating IP or load balancer is refused.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use membership::id::Label;

use crate::object::Kind;
use crate::types::subnet::Unusable;

/// A fault in a field of a gateway, floating IP or load balancer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EdgeFault {
    #[error("{0}")]
    Field(&'static str),
    #[error("there is no {0} {1} in this domain")]
    Missing(Kind, Label),
    #[error("Gateway {0} has the same router; a router has one gateway")]
    RouterTaken(Label),
    #[error("{0} overlaps no subnet and no route of the router")]
    NotInner(IpNet),
    #[error("{0} cannot be external: {1}")]
    Unusable(IpNet, &'static str),
    #[error("{0} needs a next hop of its address family")]
    NoNextHop(IpNet),
    #[error("{0} overlaps {1}")]
    Overlap(IpNet, String),
    #[error("{0} is not in the addressPool of Gateway {1}")]
    NotInPool(IpAddr, Label),
    #[error("the addressPool of Gateway {0} has no free address; an admin can extend it")]
    PoolExhausted(Label),
    #[error("{0} must be in a network of the gateway's router, and of the same family as the floating IP")]
    InnerUnreachable(IpAddr),
    #[error("{0} also has FloatingIP {1}")]
    InnerTaken(IpAddr, Label),
    #[error("{0} is also used by {1} {2}")]
    Taken(IpAddr, Kind, Label),
    #[error("{0} is also used by LoadBalancer {1}")]
    PortTaken(SocketAddr, Label),
    #[error("node port {0} belongs to LoadBalancer {1}")]
    NodePortTaken(u16, Label),
    #[error("endpoint {0} also has FloatingIP {1}; it can have one per address family")]
    SecondFloatingIP(Label, Label),
    #[error("endpoint {0} must be in a network of the gateway's router that has this address family")]
    EndpointUnreachable(Label),
    #[error("{0} {1}")]
    Reserved(IpAddr, Unusable),
    #[error("{0} is in no subnet of the domain and in no gateway's addressPool")]
    NoSubnetOrPool(IpAddr),
    #[error(
        "{0} must be inside the domain (or else under `external`), and of a family of the load balancer's addresses"
    )]
    Backend(IpAddr),
}
