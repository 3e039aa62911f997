//! Maintains one kernel tunnel device (`vxlan external`, `geneve external`) per encapsulation in use.
//!
//! The device owns the UDP port, which lets NICs and GRO aggregate tunnelled TCP, and it handles the packets that the
//! programs cannot (`CARRIERS.md`). Forwarding works without it, so a failure to create it is reported as a problem and
//! not as an error.

use std::collections::BTreeMap;

use datapath_common::{KERNEL_SHARED_GENEVE, KERNEL_SHARED_VXLAN, SEGMENT_GENEVE};
use membership::id::NodeId;
use overlay::object::domain::Encapsulation;
use rtnetlink::packet_route::link::{InfoGeneve, LinkAttribute, LinkMessage};
use rtnetlink::{LinkGeneve, LinkMessageBuilder, LinkVxlan};
use tracing::{info, warn};

use crate::bpf::attach::{Hook, Stubs};
use crate::bpf::maps::state::MapState;
use crate::encryption::namespace::PrivateNetwork;
use crate::error::Error;
use crate::lower::LocalVtep;
use crate::sys::links::{ALIAS, fnv1a, group};
use crate::sys::netlink::{Kind, Link, Netlink};
use crate::sys::tunnel::Tunnel;

/// The source port range for tunnels (RFC 7348 section 5).
const SOURCE_PORTS: (u16, u16) = (49_152, 65_535);
/// Ticks between two attempts to create a missing device.
const RETRY_TICKS: u32 = 10;
/// The role in the alias of the encrypted tunnels' VXLAN device.
const ENCRYPTED: &str = "encrypted";

/// The status of a tunnel device, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// `vxlan` or `geneve`.
    pub encapsulation: &'static str,
    /// Its name.
    pub name: String,
    /// Its UDP port.
    pub port: u16,
    /// Why the device is unavailable, with a remedy; `None` if it is in use.
    pub problem: Option<String>,
}

/// The state of the tunnel devices that are needed.
#[derive(Debug, Default)]
pub(crate) struct Devices {
    states: BTreeMap<&'static str, DeviceState>,
    /// Ticks until the next attempt to create missing devices.
    ticks_left: u32,
    /// The index of the encrypted tunnels' VXLAN device, once that has been set up.
    encrypted: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct DeviceState {
    device: Device,
    /// 0 if the device is unavailable.
    ifindex: u32,
    /// Another socket or device has the port.
    shared: bool,
}

impl Devices {
    pub(crate) fn status(&self) -> Vec<Device> {
        self.states.values().map(|made| made.device.clone()).collect()
    }

    /// The index of a device that is in use, else 0.
    pub(crate) fn index(&self, encapsulation: Encapsulation) -> u32 {
        self.states.get(kind_name(encapsulation)).map_or(0, |made| made.ifindex)
    }

    /// Makes the next tick retry missing devices and remove unused ones.
    pub(crate) fn retry_soon(&mut self) {
        self.ticks_left = 0;
    }

    /// The interface indexes of the devices in use.
    pub(crate) fn indices(&self) -> impl Iterator<Item = u32> {
        self.states
            .values()
            .map(|made| made.ifindex)
            .filter(|index| *index != 0)
            .chain(self.encrypted)
    }
}

/// The context for creating and removing the devices.
#[derive(Debug)]
pub(crate) struct DeviceSetup<'a> {
    pub(crate) devices: &'a mut Devices,
    pub(crate) node: NodeId,
    pub(crate) local: LocalVtep,
    pub(crate) netlink: &'a Netlink,
    pub(crate) stubs: &'a mut Stubs,
    pub(crate) state: &'a mut MapState,
    /// Another build's programs still forward, and may use the devices.
    pub(crate) upgrading: bool,
}

impl DeviceSetup<'_> {
    /// Creates or repairs the needed devices, and removes the others unless an upgrade is pending. A device that failed
    /// earlier is retried only if `again` is set.
    pub(crate) async fn reconcile(&mut self, again: bool) -> Result<(), Error> {
        for encapsulation in [Encapsulation::Vxlan, Encapsulation::Geneve] {
            let known = self.devices.states.get(kind_name(encapsulation));
            match self.port_of(encapsulation) {
                None if self.upgrading => {}
                None if known.is_some() || again => self.remove_device(encapsulation).await?,
                None => {}
                Some(_) if !again && known.is_some_and(|made| made.ifindex == 0) => {}
                Some(port) => self.reconcile_device(encapsulation, port).await,
            }
        }
        let (vxlan_device, geneve_device) = (
            self.devices.index(Encapsulation::Vxlan),
            self.devices.index(Encapsulation::Geneve),
        );
        let Some(mut settings) = self.state.maps.settings()? else {
            return Ok(());
        };
        // If no domain uses Geneve, its port also counts as shared with other software.
        let shared = |it, flag| {
            if self.devices.states.get(kind_name(it)).is_none_or(|made| made.shared) {
                flag
            } else {
                0
            }
        };
        let kernel = settings.kernel & !(KERNEL_SHARED_VXLAN | KERNEL_SHARED_GENEVE)
            | shared(Encapsulation::Vxlan, KERNEL_SHARED_VXLAN)
            | shared(Encapsulation::Geneve, KERNEL_SHARED_GENEVE);
        if (settings.vxlan_device, settings.geneve_device, settings.kernel) != (vxlan_device, geneve_device, kernel) {
            settings.kernel = kernel;
            (settings.vxlan_device, settings.geneve_device) = (vxlan_device, geneve_device);
            self.state.maps.set_settings(settings)?;
        }
        Ok(())
    }

    /// Call it on every tick. It periodically rechecks the devices and retries the missing ones.
    pub(crate) async fn poll(&mut self) -> Result<(), Error> {
        self.devices.ticks_left = self.devices.ticks_left.saturating_sub(1);
        if self.devices.ticks_left > 0 {
            return Ok(());
        }
        self.devices.ticks_left = RETRY_TICKS;
        self.reconcile(true).await
    }

    /// The UDP port of an encapsulation that is in use.
    fn port_of(&self, encapsulation: Encapsulation) -> Option<u16> {
        let uses_geneve = || {
            let mut segments = self.state.installed.tables().segments.values();
            segments.any(|segment| segment.flags & SEGMENT_GENEVE != 0)
        };
        let (vxlan, geneve) = (self.local.port, self.local.geneve_port);
        match encapsulation {
            Encapsulation::Vxlan => Some(vxlan).filter(|port| *port != 0),
            Encapsulation::Geneve => Some(geneve).filter(|port| *port != 0 && *port != vxlan && uses_geneve()),
        }
    }

    async fn reconcile_device(&mut self, encapsulation: Encapsulation, port: u16) {
        let name = name(self.node, encapsulation);
        let tunnel = Tunnel {
            encapsulation,
            port,
            external: true,
        };
        let ready = self.set_up_device(&name, tunnel, None).await;
        let shared = ready
            .as_ref()
            .is_err_and(|it| matches!(it.errno(), Some(nix::libc::EADDRINUSE | nix::libc::EEXIST)));
        let (ifindex, problem) = match ready {
            Ok(ifindex) => (ifindex, None),
            Err(error) => (0, Some(problem(&error, &name, tunnel))),
        };
        let device = Device {
            encapsulation: kind_name(encapsulation),
            name,
            port,
            problem,
        };
        let made = DeviceState {
            device,
            ifindex,
            shared,
        };
        if self.devices.states.get(kind_name(encapsulation)) != Some(&made) {
            let (name, problem) = (&made.device.name, &made.device.problem);
            match problem {
                None => info!(name, port, "the tunnel device is up"),
                Some(problem) => warn!(name, port, problem, "no tunnel device"),
            }
            self.devices.states.insert(kind_name(encapsulation), made);
        }
    }

    /// Creates or repairs the VXLAN device of the encrypted tunnels, and returns its index.
    pub(crate) async fn set_up_encrypted(&mut self, network: &PrivateNetwork) -> Result<u32, Error> {
        let tunnel = Tunnel {
            encapsulation: Encapsulation::Vxlan,
            port: self.local.port,
            external: true,
        };
        let name = device_name("fabex", self.node);
        let ifindex = self.set_up_device(&name, tunnel, Some(network)).await?;
        Ok(*self.devices.encrypted.insert(ifindex))
    }

    /// Creates or reuses a device and returns its index. Like a workload's interface, it is set up only after the stubs
    /// are attached. Its socket is in `network`, or else in the host's namespace.
    async fn set_up_device(
        &mut self,
        name: &str,
        tunnel: Tunnel,
        network: Option<&PrivateNetwork>,
    ) -> Result<u32, Error> {
        let alias = alias(
            self.node,
            network.map_or(kind_name(tunnel.encapsulation), |_| ENCRYPTED),
        );
        // Query the kernel, because the cached links may predate the device.
        let found = self.netlink.link_named(name).await?;
        let nsid = match network {
            Some(network) => Some(self.netlink.nsid(network.namespace.fd().unsigned_abs()).await?),
            None => None,
        };
        let is_wanted = |link: &Link| {
            link.kind == Kind::Tunnel(tunnel) && nsid.is_none_or(|nsid| nsid.is_some() && nsid == link.peer.1)
        };
        let link = match found {
            Some(link) if is_wanted(&link) && (link.alias.is_empty() || link.alias == alias) => link,
            Some(link) if link.alias == alias && self.upgrading => return Err(Error::InUse(link.name)),
            Some(link) if link.alias == alias => {
                self.netlink.delete(&link).await?;
                self.create_device(name, tunnel, network).await?
            }
            _ => self.create_device(name, tunnel, network).await?,
        };
        if link.alias != alias {
            self.netlink.set_alias(&link, &alias).await?;
        }
        for hook in Hook::DEVICE {
            if !self.stubs.attached.contains(&(link.ifindex, hook)) {
                self.stubs.attach(&link, hook)?;
            }
        }
        if !link.no_arp || !link.up {
            self.netlink.disable_host_stack(&link, link.mtu).await?;
        }
        if !link.up {
            self.netlink.up(&link).await?;
        }
        Ok(link.ifindex)
    }

    async fn create_device(&self, name: &str, tunnel: Tunnel, network: Option<&PrivateNetwork>) -> Result<Link, Error> {
        let mut message = message(self.node, name, tunnel);
        message
            .attributes
            .extend(network.map(|it| LinkAttribute::NetNsFd(it.host.fd())));
        let made = network
            .map_or(self.netlink, |it| &it.netlink)
            .handle
            .link()
            .add(message);
        made.execute()
            .await
            .map_err(Error::netlink(format!("make the tunnel device {name}")))?;
        let made = self.netlink.link_named(name).await?;
        made.ok_or(Error::Part("tunnel device"))
    }

    async fn remove_device(&mut self, encapsulation: Encapsulation) -> Result<(), Error> {
        self.devices.states.remove(kind_name(encapsulation));
        let found = self.netlink.link_named(&name(self.node, encapsulation)).await?;
        match found.filter(|link| link.alias == alias(self.node, kind_name(encapsulation))) {
            Some(link) => self.netlink.delete(&link).await,
            None => Ok(()),
        }
    }
}

/// Removes a node's devices, and appends a line to `lines` for each.
pub(crate) async fn purge(netlink: &Netlink, node: NodeId, lines: &mut Vec<String>) -> Result<(), Error> {
    let aliases = [
        kind_name(Encapsulation::Vxlan),
        kind_name(Encapsulation::Geneve),
        ENCRYPTED,
    ]
    .map(|role| alias(node, role));
    for link in netlink.links().await?.values() {
        if aliases.contains(&link.alias) {
            netlink.delete(link).await?;
            lines.push(format!("tunnel device {}", link.name));
        }
    }
    Ok(())
}

/// Whether the node's encrypted tunnels have a VXLAN device.
pub(crate) fn has_encrypted(links: &BTreeMap<u32, Link>, node: NodeId) -> bool {
    let alias = alias(node, ENCRYPTED);
    links.values().any(|link| link.alias == alias)
}

/// The request for a device in the down state. It accepts zero UDP checksums over IPv6, because the programs send those.
pub(crate) fn message(node: NodeId, name: &str, tunnel: Tunnel) -> LinkMessage {
    let group = LinkAttribute::Group(group(node));
    match tunnel.encapsulation {
        Encapsulation::Vxlan => LinkMessageBuilder::<LinkVxlan>::new(name)
            .collect_metadata(true)
            .port(tunnel.port)
            .port_range(SOURCE_PORTS.0, SOURCE_PORTS.1)
            .learning(false)
            .udp_zero_csum6_rx(true)
            .append_attribute(group)
            .build(),
        Encapsulation::Geneve => LinkMessageBuilder::<LinkGeneve>::new(name)
            .append_info_data(InfoGeneve::CollectMetadata)
            .append_info_data(InfoGeneve::Port(tunnel.port))
            .append_info_data(InfoGeneve::UdpZeroCsum6Rx(true))
            .append_attribute(group)
            .build(),
    }
}

/// Explains why a device is unavailable, and suggests a remedy.
fn problem(error: &Error, name: &str, tunnel: Tunnel) -> String {
    let (word, port) = (kind_name(tunnel.encapsulation), tunnel.port);
    let loses = "until then tunnelled TCP is not aggregated, and GSO packets of workloads' own tunnels are dropped";
    match error.errno() {
        Some(nix::libc::EADDRINUSE) => {
            format!("UDP port {port} is in use: see `ss -ulpn` and `ip -d link show type {word}`; {loses}")
        }
        Some(nix::libc::EEXIST) => format!(
            "another {word} device has UDP port {port}, or an interface is named {name}: see `ip -d link`; {loses}"
        ),
        Some(nix::libc::EOPNOTSUPP) => format!("this kernel has no {word} devices: load the module {word}; {loses}"),
        _ => format!("{}; {loses}", error.with_causes()),
    }
}

fn kind_name(encapsulation: Encapsulation) -> &'static str {
    match encapsulation {
        Encapsulation::Vxlan => "vxlan",
        Encapsulation::Geneve => "geneve",
    }
}

fn name(node: NodeId, encapsulation: Encapsulation) -> String {
    let prefix = match encapsulation {
        Encapsulation::Vxlan => "fabvx",
        Encapsulation::Geneve => "fabgn",
    };
    device_name(prefix, node)
}

/// A prefix of five characters plus 50 bits of a hash, 15 characters in all (`IFNAMSIZ` minus the terminator).
pub(crate) fn device_name(prefix: &str, node: NodeId) -> String {
    let hash = fnv1a(node.as_str().as_bytes());
    let digit = |place: u32| char::from_digit((hash >> (5 * place) & 0x1f) as u32, 32).unwrap_or('0');
    prefix.chars().chain((0..10).map(digit)).collect()
}

/// The device's alias, which identifies the owner to operators and to later runs.
fn alias(node: NodeId, role: &str) -> String {
    format!("{ALIAS} {node} device {role}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_names_fit_ifnamsiz_and_are_unique() {
        let nodes = [NodeId::of_key(&[1; 32]), NodeId::of_key(&[2; 32])];
        let names = nodes.map(|node| name(node, Encapsulation::Vxlan));
        assert!(names.iter().all(|name| name.len() == 15), "{names:?}");
        assert_ne!(names[0], names[1]);
        assert_ne!(names[0], name(nodes[0], Encapsulation::Geneve));
    }

    #[test]
    fn problem_text_depends_on_errno() {
        let tunnel = Tunnel {
            encapsulation: Encapsulation::Vxlan,
            port: 4789,
            external: true,
        };
        let error = |errno| Error::Netlink {
            action: "set fabvx up".into(),
            source: std::io::Error::from_raw_os_error(errno),
        };
        for (errno, expected) in [
            (nix::libc::EADDRINUSE, "UDP port 4789 is in use"),
            (nix::libc::EEXIST, "is named fabvx"),
            (nix::libc::EOPNOTSUPP, "load the module vxlan"),
            (nix::libc::EPERM, "cannot set fabvx up"),
        ] {
            let text = problem(&error(errno), "fabvx", tunnel);
            assert!(text.contains(expected), "{text}");
        }
    }
}
