//! Host checks for `fabric-node check`. None of them changes the host's network or pins anything.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::{fs, io};

use aya::EbpfLoader;
use aya::programs::tc::qdisc_add_clsact;
use membership::id::NodeId;
use nix::libc;
use nix::sched::{CloneFlags, unshare};
use overlay::object::domain::Encapsulation;
use rtnetlink::{LinkVeth, LinkWireguard};

use crate::bpf::attach::Hook;
use crate::bpf::features::KernelFeatures;
use crate::bpf::load::load_program;
use crate::bpf::object::OBJECT;
use crate::error::Error;
use crate::lower::LocalVtep;
use crate::sys::links::ALIAS;
use crate::sys::netlink::{Kind, Netlink};
use crate::sys::tunnel::Tunnel;
use crate::underlay::device;
use crate::underlay::interfaces::UnderlayMtu;
use crate::underlay::uplink::Uplinks;

/// Checks the kernel version and capabilities, creates every map and loads one program. Returns the kernel release.
pub fn kernel() -> Result<String, Error> {
    let kernel = KernelFeatures::probe()?;
    load_program(&mut EbpfLoader::new().load(OBJECT)?, Hook::FromUnderlay.stub())?;
    Ok(kernel.release)
}

/// The kernel modules that are unavailable, found by using each in a temporary network namespace.
pub fn missing_modules() -> io::Result<Vec<&'static str>> {
    in_temporary_namespace(probe_modules)
}

/// Whether the kernel has WireGuard. This loads the module.
pub fn has_wireguard() -> io::Result<bool> {
    in_temporary_namespace(async || {
        let netlink = Netlink::connect()?;
        let device = netlink.handle.link().add(LinkWireguard::new("a").build());
        Ok(device.execute().await.is_ok())
    })
}

fn in_temporary_namespace<T: Send + 'static>(
    work: impl AsyncFnOnce() -> Result<T, Error> + Send + 'static,
) -> io::Result<T> {
    let probe = || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(work()).map_err(io::Error::other)
    };
    std::thread::spawn(probe)
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

async fn probe_modules() -> Result<Vec<&'static str>, Error> {
    let netlink = Netlink::connect()?;
    let mut missing = Vec::new();
    let veth = netlink.handle.link().add(LinkVeth::new("a", "b").build());
    missing.extend(veth.execute().await.is_err().then_some("veth"));
    for (name, encapsulation, port) in [
        ("vxlan", Encapsulation::Vxlan, 4789),
        ("geneve", Encapsulation::Geneve, 6081),
    ] {
        let tunnel = Tunnel {
            encapsulation,
            port,
            external: true,
        };
        let device = netlink
            .handle
            .link()
            .add(device::message(NodeId::of_key(&[0; 32]), name, tunnel));
        missing.extend(device.execute().await.is_err().then_some(name));
    }
    missing.extend((!KernelFeatures::probe()?.tcx && qdisc_add_clsact("lo").is_err()).then_some("sch_ingress"));
    Ok(missing)
}

/// Whether bpffs is mounted at `path`; an error if it is not and the daemon could not mount it.
pub fn bpffs(path: &Path) -> Result<bool, Error> {
    if crate::bpf::bpffs::is_bpffs(path) {
        return Ok(true);
    }
    let supported = fs::read_to_string("/proc/filesystems").is_ok_and(|list| list.contains("\tbpf\n"));
    let cause = match path.ancestors().find(|path| path.exists()) {
        Some(existing) if !existing.is_dir() => io::ErrorKind::NotADirectory,
        _ if !supported => io::ErrorKind::Unsupported,
        _ => return Ok(false),
    };
    Err(Error::Bpffs {
        path: path.to_owned(),
        source: cause.into(),
    })
}

/// The MTU of the interfaces that have the tunnel addresses.
pub async fn underlay(ipv4: Option<Ipv4Addr>, ipv6: Option<Ipv6Addr>) -> Result<UnderlayMtu, Error> {
    let local = LocalVtep {
        ipv4,
        ipv6,
        port: 0,
        geneve_port: 0,
        strict_vxlan: false,
    };
    let netlink = Netlink::connect()?;
    let (links, addresses) = (netlink.links().await?, netlink.addresses().await?);
    netlink
        .underlay_mtu(&local, &links, &addresses, &Uplinks::new())
        .await?
        .map_err(Error::Address)
}

/// Why an interface cannot carry provider networks, or `None` if it can.
pub async fn provider_problem(interface: &str) -> Result<Option<String>, Error> {
    Ok(crate::port::provider::parent(interface, &Netlink::connect()?.links().await?).err())
}

/// The tunnel device on a UDP port: its name, and the node that created it if it is Fabric's.
pub async fn tunnel_device(port: u16) -> Result<Option<(String, Option<NodeId>)>, Error> {
    let mut links = Netlink::connect()?.links().await?.into_values();
    let found = links.find(|link| matches!(link.kind, Kind::Tunnel(tunnel) if tunnel.port == port));
    let node = |alias: &str| alias.strip_prefix(ALIAS)?.split_whitespace().next()?.parse().ok();
    Ok(found.map(|link| (link.name, node(&link.alias))))
}

/// Whether the node has set up encrypted tunnels, which hold their UDP ports.
pub async fn has_encryption(node: NodeId) -> Result<bool, Error> {
    Ok(device::has_encrypted(&Netlink::connect()?.links().await?, node))
}

/// Whether a time service such as NTP keeps the system clock synchronized.
#[must_use]
pub fn clock_is_synchronized() -> bool {
    /// The kernel's error estimate without synchronization, in microseconds. `timedatectl` uses the same test.
    const UNSYNCHRONIZED: libc::c_long = 16_000_000;
    // SAFETY: `timex` consists of integers.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `state` is valid for writes, and with `modes` zero the call changes nothing.
    let result = unsafe { libc::adjtimex(&raw mut state) };
    result >= 0 && state.maxerror < UNSYNCHRONIZED
}
