//! Creates, configures and removes the WireGuard devices. There is one for the keys of odd epochs, and one for even ones.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;

use membership::id::NodeId;
use overlay::view::keys::{PrivateKey, TunnelKey};
use rtnetlink::{LinkUnspec, LinkWireguard};
use tracing::info;

use super::namespace::PrivateNetwork;
use super::plan::{DeviceState, Update, device_mtu};
use super::{WantedEncryption, userspace};
use crate::error::Error;
use crate::sys::netlink::{Kind, Link, Netlink};
use crate::underlay::device::device_name;

/// The context of the devices.
#[derive(Debug)]
pub(super) struct WireGuard<'a> {
    pub(super) node: NodeId,
    /// A connection in the host's namespace, where the devices have their sockets.
    pub(super) host: &'a Netlink,
    pub(super) network: &'a PrivateNetwork,
    pub(super) userspace: Option<&'a Path>,
}

impl WireGuard<'_> {
    /// Creates or repairs the device of a key, and returns the update that it still needs.
    pub(super) async fn set_up(
        &self,
        key: &TunnelKey,
        private: &PrivateKey,
        wanted: &WantedEncryption,
    ) -> Result<(DeviceState, Update), Error> {
        let (name, mtu) = (self.name(key.epoch), device_mtu(wanted.own.underlay_mtu));
        let inside = &self.network.netlink;
        let link = match inside.link_named(&name).await? {
            Some(link) => link,
            None => self.create(&name, key.port, mtu).await?,
        };
        if link.mtu != mtu || !link.up {
            let message = LinkUnspec::new_with_ifindex(link.ifindex).mtu(mtu).up().build();
            inside.change(message, format!("set {name} up")).await?;
        }
        let userspace = link.kind == Kind::Tun;
        let now = match userspace {
            true => userspace::read(&name).await?,
            false => self.network.wireguard.read(&name).await?,
        };
        let update = Update::of(&now, key, private, wanted);
        if update.port.is_some() {
            check_port(key.port)?;
        }
        let device = DeviceState {
            key: *key,
            ifindex: link.ifindex,
            userspace,
            peers: if update.private.is_some() {
                Default::default()
            } else {
                now.peers
            },
        };
        Ok((device, update))
    }

    pub(super) async fn update(&self, device: &DeviceState, update: &Update) -> Result<(), Error> {
        let name = self.name(device.key.epoch);
        match device.userspace {
            _ if update.is_empty() => Ok(()),
            true => userspace::write(&name, update).await,
            false => self.network.wireguard.write(&name, update).await,
        }
    }

    /// Removes the device that has none of these keys. A userspace implementation exits with its device.
    pub(super) async fn remove_others(&self, keys: impl Iterator<Item = &TunnelKey>) -> Result<(), Error> {
        let needed = Vec::from_iter(keys.map(|key| self.name(key.epoch)));
        for name in [0, 1]
            .map(|epoch| self.name(epoch))
            .iter()
            .filter(|it| !needed.contains(it))
        {
            if let Some(link) = self.network.netlink.link_named(name).await? {
                self.network.netlink.delete(&link).await?;
            }
        }
        Ok(())
    }

    fn name(&self, epoch: u64) -> String {
        device_name(&format!("fabw{}", epoch % 2), self.node)
    }

    async fn create(&self, name: &str, port: u16, mtu: u32) -> Result<Link, Error> {
        let message = LinkWireguard::new(name)
            .setns_by_fd(self.network.namespace.fd())
            .build();
        let created = self.host.handle.link().add(message).execute().await;
        match (
            created.map_err(Error::netlink(format!("create {name}"))),
            self.userspace,
        ) {
            (Err(error), None) if error.errno() == Some(nix::libc::EOPNOTSUPP) => {
                return Err(Error::encryption(
                    "this kernel has no WireGuard: install its module, or install wireguard-go, \
                     set `userspace = \"wireguard-go\"` under [encryption] and restart fabric-node",
                ));
            }
            (Err(error), Some(program)) if error.errno() == Some(nix::libc::EOPNOTSUPP) => {
                // The program hides a failure to bind, and would be started again in every pass.
                check_port(port)?;
                let link = userspace::start(program, name, mtu, self.host).await?;
                let moved = LinkUnspec::new_with_ifindex(link.ifindex).setns_by_fd(self.network.namespace.fd());
                self.host.change(moved.build(), format!("move {name}")).await?;
            }
            (created, _) => created?,
        }
        info!(name, port, "created a WireGuard device");
        let link = self.network.netlink.link_named(name).await?;
        link.ok_or_else(|| Error::encryption(format!("{name} has disappeared")))
    }
}

fn check_port(port: u16) -> Result<(), Error> {
    let bound = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port));
    bound.map(drop).map_err(|source| Error::Encryption {
        problem: format!(
            "cannot listen on UDP port {port}: free it, or change `port` under [encryption], \
             open that port and the next in all firewalls, and restart fabric-node"
        ),
        source: Some(source),
    })
}
