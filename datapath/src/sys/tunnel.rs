//! The netlink attributes of VXLAN and Geneve devices.

use overlay::object::domain::Encapsulation;
use rtnetlink::packet_route::link::{InfoData, InfoGeneve, InfoVxlan, LinkInfo};

/// The settings of a kernel tunnel device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tunnel {
    pub(crate) encapsulation: Encapsulation,
    pub(crate) port: u16,
    /// The device is in external (collect-metadata) mode, where each packet carries its own tunnel destination.
    pub(crate) external: bool,
}

/// Extracts the tunnel settings from a link attribute, if it describes a VXLAN or Geneve device.
pub(crate) fn tunnel(info: &LinkInfo) -> Option<Tunnel> {
    let LinkInfo::Data(data) = info else { return None };
    let mut tunnel = Tunnel {
        encapsulation: Encapsulation::Vxlan,
        port: 0,
        external: false,
    };
    match data {
        InfoData::Vxlan(infos) => infos.iter().for_each(|info| match info {
            InfoVxlan::Port(port) => tunnel.port = *port,
            InfoVxlan::CollectMetadata(external) => tunnel.external = *external,
            _ => {}
        }),
        InfoData::Geneve(infos) => {
            tunnel.encapsulation = Encapsulation::Geneve;
            infos.iter().for_each(|info| match info {
                InfoGeneve::Port(port) => tunnel.port = *port,
                InfoGeneve::CollectMetadata => tunnel.external = true,
                _ => {}
            });
        }
        _ => return None,
    }
    Some(tunnel)
}
