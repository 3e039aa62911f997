//! Publishes this node's record and addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use crate::id::Scope;
use crate::mesh::Mesh;
use crate::record::keyring::NODE_NAME;
use crate::record::node::{NODE_KIND, NodeRecord};
use crate::record::{Body, Key};
use crate::service::records::writing;
use crate::service::shared::state::State;
use crate::service::{Config, FactWrite, StartError};
use crate::store::data_dir::Bootstrap;

/// Encoding version of node record bodies.
const BODY_VERSION: u16 = 1;

/// The addresses at which peers can reach this node.
pub(crate) fn advertised(config: &Config, mesh: &Mesh, bootstrap: &Bootstrap) -> Result<Vec<SocketAddr>, StartError> {
    if !config.advertise.is_empty() {
        return Ok(config.advertise.clone());
    }
    let bound = mesh.local_addr().unwrap_or(config.listen);
    if !bound.ip().is_unspecified() {
        return Ok(vec![bound]);
    }
    let known = bootstrap
        .nodes
        .iter()
        .flat_map(|(_, record)| &record.addresses)
        .copied();
    let found = source_address(bound, known).map(|ip| vec![SocketAddr::new(ip, bound.port())]);
    found.ok_or_else(|| {
        let why = "the node listens on all addresses, but has no outbound route: set its address with --advertise";
        StartError::Other(why.to_owned())
    })
}

/// The source address of the route to a known node, or else of the default route. No packet is sent: connecting a UDP
/// socket only looks up a route.
fn source_address(bound: SocketAddr, known: impl Iterator<Item = SocketAddr>) -> Option<IpAddr> {
    // Documentation addresses (RFC 5737, RFC 3849) follow the default route.
    let world = ["192.0.2.1:9", "[2001:db8::1]:9"]
        .into_iter()
        .filter_map(|address| address.parse().ok());
    let reachable = known
        .chain(world)
        .filter(|target: &SocketAddr| bound.is_ipv6() || target.is_ipv4());
    reachable.into_iter().find_map(|target| {
        let any: IpAddr = if target.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(target).ok()?;
        socket
            .local_addr()
            .ok()
            .map(|address| address.ip())
            .filter(|ip| !ip.is_unspecified())
    })
}

/// Publishes this node's record, unless the replica already holds an identical one.
pub(crate) async fn publish(state: &Arc<State>, own: NodeRecord) -> Result<(), String> {
    let (key, body) = (Key::new(NODE_KIND, NODE_NAME), body(&own)?);
    let published = {
        let core = state.core();
        let fact = core.replica().fact(&Scope::System, state.id(), &key);
        fact.and_then(|fact| fact.body.clone())
    };
    if published.as_ref() == Some(&body) {
        return Ok(());
    }
    let write = FactWrite { key, body: Some(body) };
    writing::facts_without_waiting(state, Scope::System, vec![write])
        .await
        .map(|_| ())
        .map_err(|error| error.to_string())
}

/// Republishes this node's record with the current certificate, if that changed.
pub(crate) async fn republish(state: &Arc<State>) -> Result<(), String> {
    match state.record() {
        Some(own) => {
            let certificate = state.identity().certificate.clone();
            publish(state, NodeRecord { certificate, ..own }).await
        }
        None => Ok(()),
    }
}

fn body(value: &impl serde::Serialize) -> Result<Body, String> {
    let bytes = postcard::to_stdvec(value).map_err(|error| error.to_string())?;
    Ok(Body {
        version: BODY_VERSION,
        bytes: bytes.into(),
    })
}
