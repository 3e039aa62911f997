//! Configures a device of the kernel's WireGuard module, over generic netlink.

use data_encoding::BASE64;
use ipnet::IpNet;
use nl_wireguard::{
    WireguardError, WireguardHandle, WireguardIpAddress, WireguardParsed, WireguardParsedDeviceFlags,
    WireguardParsedPeerFlags, WireguardPeerParsed,
};
use overlay::view::keys::PublicKey;
use tokio::task::JoinHandle;

use super::plan::{Configuration, KEEPALIVE, PeerState, PeerUpdate, Update};
use crate::error::Error;
use crate::sys::netlink::{connect_failed, spawn_connection};

/// A connection in the namespace of the devices. Dropping it closes it.
#[derive(Debug)]
pub(super) struct Kernel {
    handle: WireguardHandle,
    connection: JoinHandle<()>,
}

impl Drop for Kernel {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Kernel {
    pub(super) fn connect() -> Result<Self, Error> {
        let (connection, handle, _) = nl_wireguard::new_connection().map_err(connect_failed)?;
        Ok(Self {
            handle,
            connection: spawn_connection(connection),
        })
    }

    pub(super) async fn read(&self, name: &str) -> Result<Configuration, Error> {
        let device = self.handle.clone().get_by_name(name).await.map_err(failed(name))?;
        let peers = device.peers.into_iter().flatten().filter_map(|peer| {
            let allowed = peer.allowed_ips.iter().flatten();
            let state = PeerState {
                allowed: allowed
                    .flat_map(|it| IpNet::new(it.ip_addr, it.prefix_length))
                    .collect(),
                keepalive: peer.persistent_keepalive.unwrap_or_default(),
                handshake: peer.last_handshake,
            };
            Some((PublicKey(decode(peer.public_key)?), state))
        });
        Ok(Configuration {
            peers: peers.collect(),
            private: decode(device.private_key).map(Into::into),
            port: device.listen_port.unwrap_or_default(),
        })
    }

    pub(super) async fn write(&self, name: &str, update: &Update) -> Result<(), Error> {
        let mut device = WireguardParsed::default();
        device.iface_name = Some(name.to_owned());
        device.listen_port = update.port;
        if let Some(private) = &update.private {
            device.private_key = Some(BASE64.encode(private.expose()));
            device.flags = Some(vec![WireguardParsedDeviceFlags::ReplacePeers]);
        }
        device.peers = Some(update.peers.iter().map(peer).collect());
        self.handle.clone().set(device).await.map_err(failed(name))
    }
}

fn peer((public, update): &(PublicKey, PeerUpdate)) -> WireguardPeerParsed {
    let mut peer = WireguardPeerParsed::default();
    peer.public_key = Some(public.to_string());
    match *update {
        PeerUpdate::Remove => peer.flags = Some(vec![WireguardParsedPeerFlags::RemoveMe]),
        PeerUpdate::Endpoint(endpoint) => peer.endpoint = Some(endpoint),
        PeerUpdate::Set(endpoint) => {
            (peer.endpoint, peer.persistent_keepalive) = (Some(endpoint), Some(KEEPALIVE));
            peer.flags = Some(vec![WireguardParsedPeerFlags::ReplaceAllowedIps]);
            peer.allowed_ips = Some(vec![WireguardIpAddress {
                ip_addr: endpoint.ip(),
                prefix_length: IpNet::from(endpoint.ip()).prefix_len(),
                flags: None,
            }]);
        }
    }
    peer
}

fn decode(key: Option<String>) -> Option<[u8; 32]> {
    BASE64.decode(key?.as_bytes()).ok()?.try_into().ok()
}

/// Keeps only the error's message, without the request.
fn failed(name: &str) -> impl FnOnce(WireguardError) -> Error {
    move |error| Error::encryption(format!("cannot configure {name}: {}", error.msg))
}
