//! Encrypted tunnels: VXLAN inside WireGuard, in a network namespace of their own.
//!
//! ```text
//!  eBPF ─► encrypted VXLAN device ─► [namespace: its socket, routes, WireGuard] ─► the host's UDP port ─► uplink
//! ```
//!
//! Both kinds of device keep their socket in the namespace where they were created, and each is placed in the other
//! one. The namespace has no further interface, so no route or firewall rule of the host can divert clear text, and
//! only decrypted packets reach that VXLAN device. Inside, each host has its published tunnel address.
//!
//! | file | content |
//! |---|---|
//! | `namespace` | the namespace, its addresses and its routes |
//! | `device` | creates a WireGuard device |
//! | `plan` | the I/O-free core: chooses each peer's device, and computes a device's changes |
//! | `kernel`, `userspace` | the two ways to configure a device |

mod device;
mod kernel;
pub(crate) mod namespace;
mod plan;
pub(crate) mod source;
mod userspace;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aya::Ebpf;
use datapath_common::{Address, Peer};
use membership::id::NodeId;
use overlay::fact::Vtep;
use overlay::view::keys::{PrivateKey, TunnelKey, TunnelKeys};

use self::device::WireGuard;
use self::namespace::PrivateNetwork;
use self::plan::{DeviceState, Route};
use crate::bpf::maps::elements;
use crate::error::Error;
use crate::sys::map_handle::MapHandle;
use crate::sys::netns::Namespace;
use crate::underlay::device::DeviceSetup;

/// The map of the encrypted tunnels.
pub(crate) const ENCRYPTED_PEERS: &str = "ENCRYPTED_PEERS";

/// The desired state of this host's encrypted tunnels.
#[derive(Debug, Clone)]
pub struct WantedEncryption {
    /// This host's published tunnel endpoint.
    pub own: Vtep,
    /// Its keys, oldest first: two during a rotation. Each gets a WireGuard device.
    pub keys: Vec<(TunnelKey, PrivateKey)>,
    /// The other hosts, with the keys that they have published.
    pub hosts: BTreeMap<NodeId, (Vtep, TunnelKeys)>,
    /// The hosts to which an encrypted tunnel has worked before. No domain that prefers encryption falls back for them.
    pub confirmed: BTreeSet<NodeId>,
    /// The hosts that WireGuard should look for at their published address again, instead of where it last heard them.
    pub silent: BTreeSet<NodeId>,
    /// The hosts whose keys have only just changed.
    pub recently_keyed: BTreeSet<NodeId>,
    /// The WireGuard implementation to run if the kernel has none.
    pub userspace: Option<PathBuf>,
}

/// The state of this host's encrypted tunnels.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AppliedEncryption {
    /// The keys whose devices are ready, oldest first.
    pub keys: Vec<TunnelKey>,
    /// Whether a userspace implementation encrypts.
    pub userspace: bool,
    /// The tunnel to each host that has a key in common with this one.
    pub tunnels: BTreeMap<NodeId, EncryptedTunnel>,
    /// Why a device is not ready, with a remedy.
    pub problem: Option<String>,
}

/// The encrypted tunnel to one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncryptedTunnel {
    /// The epoch of the keys that encrypt what this host sends.
    pub epoch: u64,
    /// The time of the last handshake with these keys, since the Unix epoch.
    pub handshake: Option<Duration>,
}

/// The open handles of the encrypted tunnels.
#[derive(Debug, Default)]
pub(crate) struct EncryptedTunnels {
    network: Option<PrivateNetwork>,
    /// The same namespace, for the sockets of probes.
    pub(crate) namespace: Arc<OnceLock<Namespace>>,
}

impl EncryptedTunnels {
    /// Moves the connections out. If they are not put back, the next call of [`Self::apply`] reopens them.
    pub(crate) fn take(&mut self) -> Self {
        Self {
            network: self.network.take(),
            namespace: self.namespace.clone(),
        }
    }

    /// Configures the devices and writes the map. A device that fails is reported in the result, not as an error.
    pub(crate) async fn apply(
        &mut self,
        mut host: DeviceSetup<'_>,
        wanted: &WantedEncryption,
    ) -> Result<AppliedEncryption, Error> {
        self.set_up(&mut host, wanted).await.or_else(|error| {
            write_peers(&host.stubs.ebpf, &plan::peers(wanted, &BTreeMap::new(), 0))?;
            Ok(AppliedEncryption {
                problem: Some(error.with_causes()),
                ..AppliedEncryption::default()
            })
        })
    }

    async fn set_up(
        &mut self,
        host: &mut DeviceSetup<'_>,
        wanted: &WantedEncryption,
    ) -> Result<AppliedEncryption, Error> {
        // A failure closes the connections into the namespace, in case they are the cause.
        let network = match self.network.take() {
            Some(network) => network,
            None => PrivateNetwork::open(host.node, &self.namespace)?,
        };
        network.set_addresses(&wanted.own).await?;
        let ifindex = host.set_up_encrypted(&network).await?;
        let wireguard = WireGuard {
            node: host.node,
            host: host.netlink,
            network: &network,
            userspace: wanted.userspace.as_deref(),
        };
        let (mut devices, mut updates, mut problem) = (Vec::new(), Vec::new(), None);
        for (key, private) in &wanted.keys {
            match wireguard.set_up(key, private, wanted).await {
                Ok((device, update)) => {
                    devices.push(device);
                    updates.push(update);
                }
                Err(error) => problem = Some(error.with_causes()),
            }
        }
        // A new peer encrypts from its first handshake on, so the datapath must accept it before WireGuard does.
        let mut routes = install_routes(&host.stubs.ebpf, &network, ifindex, wanted, &devices).await?;
        for (device, update) in std::mem::take(&mut devices).into_iter().zip(&updates) {
            match wireguard.update(&device, update).await {
                Ok(()) => devices.push(device),
                Err(error) => problem = Some(error.with_causes()),
            }
        }
        if devices.len() < updates.len() {
            routes = install_routes(&host.stubs.ebpf, &network, ifindex, wanted, &devices).await?;
        }
        wireguard.remove_others(wanted.keys.iter().map(|(key, _)| key)).await?;
        self.network = Some(network);
        Ok(AppliedEncryption {
            keys: devices.iter().map(|device| device.key).collect(),
            userspace: devices.iter().any(|device| device.userspace),
            tunnels: routes.iter().map(|(host, route)| (*host, route.tunnel)).collect(),
            problem,
        })
    }
}

/// Routes the hosts through `devices`, in the namespace and in the map.
async fn install_routes(
    ebpf: &Ebpf,
    network: &PrivateNetwork,
    vxlan_device: u32,
    wanted: &WantedEncryption,
    devices: &[DeviceState],
) -> Result<BTreeMap<NodeId, Route>, Error> {
    let routes = plan::routes(wanted, devices);
    network.set_routes(routes.values()).await?;
    write_peers(ebpf, &plan::peers(wanted, &routes, vxlan_device))?;
    Ok(routes)
}

fn write_peers(ebpf: &Ebpf, wanted: &BTreeMap<Address, Peer>) -> Result<(), Error> {
    let map: MapHandle<Address, Peer> = elements(ebpf, ENCRYPTED_PEERS)?;
    let installed = map.read()?;
    let gone = Vec::from_iter(installed.keys().filter(|it| !wanted.contains_key(*it)).copied());
    let changed = wanted
        .iter()
        .filter(|(remote, peer)| installed.get(*remote) != Some(peer));
    map.remove(&gone).map_err(|stopped| stopped.error)?;
    map.put(&Vec::from_iter(changed.map(|(remote, peer)| (*remote, *peer))))
        .map_err(|stopped| stopped.error)
}
