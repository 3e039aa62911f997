//! Makes WireGuard send from the tunnel address, as clear tunnels do.
//!
//! WireGuard binds the wildcard address, so each route chooses the source. Where that is another address, an nftables rule
//! replaces it, and the kernel routes the packet again by the host's rules for the new source.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use membership::id::NodeId;

use super::WantedEncryption;
use crate::error::Error;
use crate::lower::LocalVtep;
use crate::sys::nftables::{self, Snapshot};

#[derive(Debug, Default)]
pub(crate) struct SourceRule {
    table: String,
    ports: BTreeSet<u16>,
    /// The local and remote address of each tunnel.
    tunnels: Vec<(IpAddr, IpAddr)>,
    /// Once needed, the rule stays, because routes come and go.
    loaded: Option<Snapshot>,
}

impl SourceRule {
    pub(crate) async fn set(
        &mut self,
        node: NodeId,
        local: &LocalVtep,
        wanted: &WantedEncryption,
    ) -> Result<(), Error> {
        let ports = BTreeSet::from_iter(wanted.keys.iter().map(|(key, _)| key.port));
        let tunnels = Vec::from_iter(wanted.hosts.values().filter_map(|(vtep, _)| local.tunnel(vtep)));
        if ports == self.ports && tunnels == self.tunnels {
            return Ok(());
        }
        // An earlier run's rule may have another address.
        let is_inherited =
            self.table.is_empty() && nftables::run(&format!("list table inet {}", table(node))).await.is_ok();
        let loaded = (is_inherited || self.loaded.is_some()).then(Snapshot::default);
        *self = Self {
            table: table(node),
            ports,
            tunnels,
            loaded,
        };
        self.enforce(local, true).await
    }

    /// Loads the rule if it has become necessary, or if the firewall `may_have_changed`.
    pub(crate) async fn enforce(&mut self, local: &LocalVtep, may_have_changed: bool) -> Result<(), Error> {
        let is_due = match self.loaded {
            Some(_) => may_have_changed,
            None => self
                .tunnels
                .iter()
                .any(|(own, remote)| route_source(*remote).is_some_and(|source| source != *own)),
        };
        if !is_due {
            return Ok(());
        }
        let rules = String::from_iter(local.addresses().flat_map(|address| {
            let family = if address.is_ipv4() { "ip" } else { "ip6" };
            self.ports
                .iter()
                .map(move |port| format!("udp sport {port} {family} saddr != {address} {family} saddr set {address}; "))
        }));
        let table = &self.table;
        let script = format!(
            "table inet {table}\ndelete table inet {table}\ntable inet {table} {{ chain output {{ type route hook output priority raw; {rules}}}; }}\n"
        );
        self.loaded.get_or_insert_default().restore(table, &script).await
    }
}

/// Returns the table's name if there was one.
pub(crate) async fn purge(node: NodeId) -> Option<String> {
    nftables::run(&format!("delete table inet {}", table(node)))
        .await
        .ok()
        .map(|_| table(node))
}

fn table(node: NodeId) -> String {
    format!("fabric_wireguard_{node}")
}

/// Connecting a UDP socket sends nothing.
fn route_source(remote: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if remote.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((remote, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
