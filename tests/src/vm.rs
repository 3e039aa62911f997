//! A namespace that behaves like a virtual machine: it configures its own interface, and keeps its sockets when it
//! moves.
//!
//! ```text
//! guest      hypervisor               hosts
//! eth0 ───── guest ─ br0 ─ fab1 ───── tap on fab1
//!                          fab2 ───── tap on fab2    (joins br0 at the cutover)
//! ```

use std::fs::File;
use std::io::Write as _;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, bind, socket};

use crate::deadline::eventually;
use crate::flow::{End, connects};
use crate::frame::{BROADCAST, ethernet};
use crate::lab::mac_text;
use crate::netns::{Netns, command, inside, run};
use crate::tenant::{Nic, Tenant};

/// The read timeout of a guest's sockets.
pub const READ_TIMEOUT: Duration = Duration::from_millis(200);

static NEXT_TAP: AtomicU32 = AtomicU32::new(0);

/// A guest with its hypervisor.
#[derive(Debug)]
pub struct Vm<'a> {
    /// The guest's identity.
    pub nic: Nic,
    /// The guest's namespace.
    pub netns: Netns,
    /// The namespace of the bridge.
    pub hypervisor: Netns,
    /// The name of its interface on every host.
    pub tap: String,
    tenant: Tenant<'a>,
}

impl<'a> Vm<'a> {
    /// Starts a guest with static addresses and default routes.
    pub fn start(tenant: Tenant<'a>, nic: Nic, host: &str) -> Result<Self> {
        let vm = Self::wired(tenant, nic, host)?;
        configure(&vm.netns, nic)?;
        Ok(vm)
    }

    /// Starts a guest without addresses.
    pub fn unconfigured(tenant: Tenant<'a>, nic: Nic, host: &str) -> Result<Self> {
        let vm = Self::wired(tenant, nic, host)?;
        vm.netns
            .ip(&format!("link set eth0 address {} up", mac_text(nic.mac())))?;
        Ok(vm)
    }

    /// Attaches a guest whose interface stays down.
    pub fn wired(tenant: Tenant<'a>, nic: Nic, host: &str) -> Result<Self> {
        let vm = Self::defined(tenant, nic)?;
        vm.add_tap(host)?;
        vm.endpoint(host, "attach")?;
        vm.plug(host)?;
        Ok(vm)
    }

    /// Creates a guest that has no interface on any host yet.
    pub fn defined(tenant: Tenant<'a>, nic: Nic) -> Result<Self> {
        let name = tenant.lab.netns(&format!("{}-{}", tenant.domain, nic.name));
        let vm = Self {
            nic,
            netns: Netns::make(&name)?,
            hypervisor: Netns::make(format!("{name}-hv"))?,
            tap: format!(
                "vm{:x}-{}",
                std::process::id(),
                NEXT_TAP.fetch_add(1, Ordering::Relaxed)
            ),
            tenant,
        };
        sysctl(&vm.hypervisor.name, "ipv6/conf/default/disable_ipv6", "1")?;
        vm.hypervisor.ip("link add br0 up type bridge mcast_snooping 0")?;
        vm.hypervisor.ip(&format!(
            "link add guest up master br0 type veth peer name eth0 netns {name}"
        ))?;
        Ok(vm)
    }

    /// Creates its interface on a host, not yet connected to the guest.
    pub fn add_tap(&self, host: &str) -> Result<()> {
        let (tap, netns) = (&self.tap, self.tenant.lab.netns(host));
        self.hypervisor
            .ip(&format!("link add {host} up type veth peer name {tap} netns {netns}"))?;
        run(command(&netns, "ip").args(["link", "set", tap, "up"])).map(drop)
    }

    /// Runs `fabricctl endpoint ACTION` for its interface on a host.
    pub fn endpoint(&self, host: &str, action: &str) -> Result<()> {
        let (domain, name) = (self.tenant.domain, self.nic.name);
        let arguments = format!("endpoint {action} {domain}/{name} --interface {}", self.tap);
        self.tenant.ctl(host, &arguments).map(drop)
    }

    /// Connects the guest to its interface on a host.
    pub fn plug(&self, host: &str) -> Result<()> {
        self.hypervisor.ip(&format!("link set {host} master br0"))
    }

    /// Disconnects the guest from a host. Neither of them loses its carrier.
    pub fn unplug(&self, host: &str) -> Result<()> {
        self.hypervisor.ip(&format!("link set {host} nomaster"))
    }

    /// Deletes its interface on one host, then attaches it on another.
    pub fn relocate(&self, from: &str, to: &str) -> Result<()> {
        self.hypervisor.ip(&format!("link delete {from}"))?;
        self.add_tap(to)?;
        self.endpoint(to, "attach")?;
        self.plug(to)
    }

    /// The RARP request (RFC 903) that QEMU sends when a migrated guest resumes.
    #[must_use]
    pub fn rarp(&self) -> Vec<u8> {
        let mac = self.nic.mac();
        let request = [&[0, 1, 8, 0, 6, 4, 0, 3][..], &mac, &[0; 4], &mac, &[0; 22]].concat();
        ethernet(mac, BROADCAST, 0x8035, &request)
    }

    /// Sends raw frames.
    pub fn send(&self, frames: &[Vec<u8>]) -> Result<()> {
        let mut socket = self.packet_socket()?;
        Ok(frames.iter().try_for_each(|frame| socket.write_all(frame))?)
    }

    /// A socket that sends each write as one frame.
    pub fn packet_socket(&self) -> Result<File> {
        inside(&self.netns.name, || {
            let link = getifaddrs()?
                .filter(|entry| entry.interface_name == "eth0")
                .find_map(|entry| entry.address?.as_link_addr().copied());
            let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
            bind(socket.as_raw_fd(), &link.context("no eth0")?)?;
            Ok(socket.into())
        })
    }

    /// Binds a UDP socket in the guest.
    pub fn udp(&self, address: IpAddr, port: u16) -> Result<UdpSocket> {
        let socket = inside(&self.netns.name, || Ok(UdpSocket::bind((address, port))?))?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        Ok(socket)
    }
}

/// Gives `eth0` a static configuration. Duplicate address detection and router solicitations are off.
pub fn configure(netns: &Netns, nic: Nic) -> Result<()> {
    sysctl(&netns.name, "ipv6/conf/eth0/accept_dad", "0")?;
    sysctl(&netns.name, "ipv6/conf/eth0/accept_ra", "0")?;
    netns.ip(&format!("link set eth0 address {} mtu 1430 up", mac_text(nic.mac())))?;
    let [ipv4, ipv6] = nic.addresses();
    netns.ip(&format!("address add {ipv4}/24 dev eth0"))?;
    netns.ip(&format!("address add {ipv6}/64 dev eth0 nodad"))?;
    nic.router_addresses()
        .iter()
        .try_for_each(|gateway| netns.ip(&format!("route add default via {gateway}")))
}

/// Sets a key below `/proc/sys/net` in a namespace.
pub fn sysctl(netns: &str, key: &str, value: &str) -> Result<()> {
    inside(netns, || Ok(std::fs::write(format!("/proc/sys/net/{key}"), value)?))
}

/// Waits until TCP connections from one namespace to each address are accepted in the other.
pub fn reaches(from: &Netns, to: &Netns, addresses: &[IpAddr]) -> Result<()> {
    addresses.iter().try_for_each(|&address| {
        let [client, server] = [from, to].map(|netns| End {
            netns: netns.name.clone(),
            address,
        });
        eventually(format!("{} reaches {address} in {}", from.name, to.name), || {
            ensure!(connects(&client, &server)?, "no connection");
            Ok(())
        })
    })
}
