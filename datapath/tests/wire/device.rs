//! Sets up a host's tunnel device, which carries the traffic that eBPF cannot.

use aya::maps::{Array, MapData, ProgramArray};
use aya::programs::tc::TcAttachType;
use datapath_common::{SLOT_FROM_UNDERLAY, Settings};

use crate::host::{GENEVE, Host, VXLAN};
use crate::rig::namespace::Namespace;

/// The name of the Geneve or VXLAN tunnel device.
pub(crate) const fn device(geneve: bool) -> &'static str {
    if geneve { "fabgn0" } else { "fabvx0" }
}

/// An interface's packet count. `counter` is `rx` or `tx`.
pub(crate) fn packet_count(namespace: &Namespace, interface: &str, counter: &str) -> u64 {
    let shown = namespace.must(&format!("ip -s -j link show dev {interface}"));
    let (_, behind) = shown.split_once(&format!("\"{counter}\":")).expect("a side");
    let (_, behind) = behind.split_once("\"packets\":").expect("its packets");
    let digits: String = behind.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect("a number")
}

impl Host {
    /// Creates a tunnel device for the host's encapsulation, configured as the datapath does.
    pub(crate) fn add_tunnel_device(&mut self) {
        let name = device(self.geneve);
        let kind = if self.geneve {
            format!("geneve external dstport {GENEVE}")
        } else {
            format!("vxlan external dstport {VXLAN} srcport 49152 65535 nolearning")
        };
        let line = format!("link add {name} type {kind} udp6zerocsumrx");
        self.namespace.must(&format!("ip {line}"));
        self.attach(name, "stub_from_device", TcAttachType::Ingress);
        self.namespace
            .must(&format!("ip link set {name} arp off addrgenmode none up"));
        let index = self.namespace.ifindex(name);
        let settings = self.settings;
        self.write_settings(if self.geneve {
            Settings {
                geneve_device: index,
                ..settings
            }
        } else {
            Settings {
                vxlan_device: index,
                ..settings
            }
        });
    }

    /// Removes the underlay program, so that tunnel packets go to the host's stack.
    pub(crate) fn remove_underlay_program(&mut self) {
        let map = self.ebpf.map_mut("PROGRAMS").expect("the map exists");
        let mut programs: ProgramArray<&mut MapData> = map.try_into().expect("a program array");
        programs.clear_index(&SLOT_FROM_UNDERLAY).expect("the slot is in use");
    }

    /// Writes the `SETTINGS` map.
    pub(crate) fn write_settings(&mut self, settings: Settings) {
        self.settings = settings;
        let map = self.ebpf.map_mut("SETTINGS").expect("the map exists");
        Array::<&mut MapData, Settings>::try_from(map)
            .expect("settings")
            .set(0, settings, 0)
            .expect("map update");
    }
}
