//! Attaches stubs to interfaces and pins them, so that they outlive the daemon. A stub is a tiny program that
//! tail-calls the real one through the `PROGRAMS` array.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use aya::Ebpf;
use aya::programs::{SchedClassifier, TcAttachType};
use membership::id::NodeId;
use tracing::warn;

use super::bpffs::{Pins, entries, parse_hook};
use super::{clsact, tcx};
use crate::error::Error;
use crate::sys::bpf_syscall::tcx_interface;
use crate::sys::links::set_ipv6;
use crate::sys::netlink::{Link, Netlink};

/// An attachment point in the packet path. "From" is the interface's ingress, and "to" its egress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hook {
    /// Host side of a workload's interface, ingress.
    FromEndpoint,
    /// Host side of a workload's interface, egress.
    ToEndpoint,
    /// Underlay interface, ingress.
    FromUnderlay,
    /// Kernel tunnel device, ingress.
    FromDevice,
    /// Kernel tunnel device, egress.
    ToDevice,
    /// External interface of a gateway, ingress.
    FromOutside,
    /// External interface of a gateway, egress.
    ToOutside,
}

/// How a stub is attached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mechanism {
    /// A pinned tcx link (Linux 6.6).
    Tcx,
    /// A filter of the clsact qdisc.
    Clsact,
}

impl Hook {
    pub(crate) const ALL: [Self; 7] = [
        Self::FromOutside,
        Self::ToOutside,
        Self::FromEndpoint,
        Self::ToEndpoint,
        Self::FromUnderlay,
        Self::FromDevice,
        Self::ToDevice,
    ];
    /// The hooks of a workload's interface.
    pub(crate) const ENDPOINT: [Self; 2] = [Self::FromEndpoint, Self::ToEndpoint];

    /// The hooks of a tunnel device.
    pub(crate) const DEVICE: [Self; 2] = [Self::FromDevice, Self::ToDevice];

    /// The name of the program that handles this hook.
    pub(crate) fn program(self) -> &'static str {
        match self {
            Self::FromEndpoint => "from_endpoint",
            Self::ToEndpoint => "to_endpoint",
            Self::FromUnderlay => "from_underlay",
            Self::FromDevice => "from_device",
            Self::ToDevice => "to_device",
            Self::FromOutside => "from_outside",
            Self::ToOutside => "to_outside",
        }
    }

    /// The name of the stub that tail-calls this hook's program.
    pub(crate) fn stub(self) -> &'static str {
        match self {
            Self::FromEndpoint => "stub_from_endpoint",
            Self::ToEndpoint => "stub_to_endpoint",
            Self::FromUnderlay => "stub_from_underlay",
            Self::FromDevice => "stub_from_device",
            Self::ToDevice => "stub_to_device",
            Self::FromOutside => "stub_from_outside",
            Self::ToOutside => "stub_to_outside",
        }
    }

    /// Its stub for an interface without Ethernet headers, if that differs.
    pub(crate) fn bare_stub(self) -> Option<&'static str> {
        match self {
            Self::FromOutside => Some("stub_from_bare"),
            Self::ToOutside => Some("stub_to_bare"),
            _ => None,
        }
    }

    pub(crate) fn direction(self) -> TcAttachType {
        match self {
            Self::FromEndpoint | Self::FromUnderlay | Self::FromDevice | Self::FromOutside => TcAttachType::Ingress,
            Self::ToEndpoint | Self::ToDevice | Self::ToOutside => TcAttachType::Egress,
        }
    }
}

impl Mechanism {
    pub(crate) const ALL: [Self; 2] = [Self::Tcx, Self::Clsact];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tcx => "tcx",
            Self::Clsact => "clsact",
        }
    }
}

/// The loaded stubs and their attachments.
#[derive(Debug)]
pub(crate) struct Stubs {
    pub(crate) ebpf: Ebpf,
    pub(crate) node: NodeId,
    pub(crate) pins: Pins,
    pub(crate) mechanism: Mechanism,
    /// Map ID of the current `PROGRAMS` array, which every attached stub must use.
    pub(crate) programs_id: u32,
    /// The interface indexes and hooks that this process has attached.
    pub(crate) attached: BTreeSet<(u32, Hook)>,
}

impl Stubs {
    /// Attaches a stub. Idempotent: a stub from an earlier run is kept if it uses the current `PROGRAMS` array.
    pub(crate) fn attach(&mut self, link: &Link, hook: Hook) -> Result<(), Error> {
        let pin = self.pins.hook(link.ifindex, hook, self.mechanism);
        let stub = stub(
            &mut self.ebpf,
            hook.bare_stub().filter(|_| link.is_bare).unwrap_or(hook.stub()),
        )?;
        match self.mechanism {
            Mechanism::Tcx => tcx::attach(stub, &pin, &link.name, hook, self.programs_id)?,
            Mechanism::Clsact => clsact::attach(stub, &self.pins, &pin, link, hook, self.node)?,
        }
        self.attached.insert((link.ifindex, hook));
        Ok(())
    }

    /// Adds a clsact qdisc to a workload's interface, even with tcx, so that no `ingress` qdisc can be added. Packets
    /// are redirected before they would reach that qdisc's filters, and without tcx it would put both stubs on ingress.
    ///
    /// Returns false if the interface has an `ingress` qdisc and is not attached yet. One that was added after
    /// attachment is removed.
    pub(crate) async fn claim_ingress(&mut self, netlink: &Netlink, link: &Link) -> Result<bool, Error> {
        match netlink.ingress_qdisc(link).await?.as_deref() {
            Some("clsact") => return Ok(true),
            Some("ingress") if !self.has_port(link.ifindex) => {
                return Ok(false);
            }
            Some("ingress") => {
                warn!(
                    interface = link.name,
                    "removing an ingress qdisc, which cannot limit a workload; use a Chain with builtin/rate-limit"
                );
                netlink.remove_ingress_qdisc(link).await?;
            }
            _ => {}
        }
        // Adding a qdisc stops the interface for a moment, in which the host's IPv6 announcements would count as drops.
        set_ipv6(&link.name, "disable_ipv6", "1")?;
        clsact::ensure_qdisc(&self.pins, link).map(|()| true)
    }

    /// Reattaches stubs that another process detached or unpinned.
    pub(crate) async fn repair(&mut self, netlink: &Netlink, links: &BTreeMap<u32, Link>) {
        for (ifindex, hook) in self.attached.clone() {
            let Some(link) = links.get(&ifindex) else {
                continue;
            };
            // This runs every second for every hook, and the full check takes several times more system calls.
            if self.mechanism == Mechanism::Tcx
                && tcx_interface(&self.pins.hook(ifindex, hook, self.mechanism)).is_ok_and(|it| it == ifindex)
            {
                continue;
            }
            if hook == Hook::FromEndpoint
                && self.mechanism == Mechanism::Clsact
                && let Err(error) = self.claim_ingress(netlink, link).await
            {
                warn!(
                    interface = link.name,
                    error = error.with_causes(),
                    "cannot restore the clsact qdisc"
                );
            }
            let repaired = match self.is_attached(netlink, link, hook).await {
                Ok(true) => continue,
                Ok(false) => self.attach(link, hook),
                Err(error) => Err(error),
            };
            let (interface, program) = (&link.name, hook.program());
            match repaired {
                Ok(()) => warn!(interface, program, "the program was detached externally: reattached it"),
                Err(error) => warn!(
                    interface,
                    program,
                    error = error.with_causes(),
                    "cannot ensure that the program is attached"
                ),
            }
        }
    }

    /// Whether our stub is attached to the interface.
    pub(crate) async fn is_attached(&self, netlink: &Netlink, link: &Link, hook: Hook) -> Result<bool, Error> {
        let pin = self.pins.hook(link.ifindex, hook, self.mechanism);
        is_attached(netlink, &pin, link, (hook, self.mechanism), self.node).await
    }

    /// The interfaces that this or an earlier run attached as underlay interfaces. Some may have been deleted.
    pub(crate) fn underlay(&self) -> Result<BTreeSet<u32>, Error> {
        let pins = entries(&self.pins.hooks())?;
        let hooks = pins.iter().filter_map(|pin| parse_hook(pin));
        Ok(hooks
            .filter(|(_, hook, _)| *hook == Hook::FromUnderlay)
            .map(|(ifindex, ..)| ifindex)
            .collect())
    }

    /// Whether this or an earlier run attached the interface as a workload's.
    pub(crate) fn has_port(&self, ifindex: u32) -> bool {
        self.pins.hook(ifindex, Hook::FromEndpoint, self.mechanism).exists()
    }

    pub(crate) fn detach_port(&mut self, link: &Link) -> Result<(), Error> {
        for hook in Hook::ENDPOINT.into_iter().rev() {
            self.attached.remove(&(link.ifindex, hook));
            let pin = self.pins.hook(link.ifindex, hook, self.mechanism);
            if pin.exists() {
                detach(&pin, Some(&link.name), hook, self.mechanism, self.node)?;
            }
        }
        Ok(())
    }

    /// Removes the pins of a workload's deleted interface. [`Self::remove_stale`] finds what this misses.
    pub(crate) fn forget_port(&mut self, ifindex: u32) {
        for hook in Hook::ENDPOINT {
            self.attached.remove(&(ifindex, hook));
            let _absent = fs::remove_file(self.pins.hook(ifindex, hook, self.mechanism));
        }
        let _absent = fs::remove_dir(self.pins.qdisc(ifindex));
    }

    /// Removes the pins and qdisc markers of deleted interfaces, and detaches the hook `swept` from interfaces that are
    /// not in `wanted`. Stubs on workload interfaces stay attached, and drop the traffic of unused ones.
    pub(crate) fn remove_stale(
        &mut self,
        links: &BTreeMap<u32, Link>,
        swept: Hook,
        wanted: &BTreeSet<u32>,
    ) -> Result<(), Error> {
        for pin in entries(&self.pins.hooks())? {
            let Some((ifindex, hook, mechanism)) = parse_hook(&pin) else {
                continue;
            };
            let link = links.get(&ifindex);
            let is_stale = hook == swept && !wanted.contains(&ifindex);
            if is_stale || link.is_none() && is_gone(ifindex) {
                detach(&pin, link.map(|link| link.name.as_str()), hook, mechanism, self.node)?;
                self.attached.remove(&(ifindex, hook));
            }
        }
        for marker in entries(&self.pins.qdiscs())? {
            let ifindex = marker.file_name().and_then(|name| name.to_str()?.parse().ok());
            if ifindex.is_some_and(|ifindex| !links.contains_key(&ifindex) && is_gone(ifindex)) {
                fs::remove_dir(&marker).map_err(Error::file("remove the folder", &marker))?;
            }
        }
        Ok(())
    }
}

/// Whether the pinned stub is attached to the interface.
pub(crate) async fn is_attached(
    netlink: &Netlink,
    pin: &Path,
    link: &Link,
    (hook, mechanism): (Hook, Mechanism),
    node: NodeId,
) -> Result<bool, Error> {
    Ok(pin.exists()
        && match mechanism {
            Mechanism::Tcx => tcx::is_attached(pin, &link.name, hook),
            Mechanism::Clsact => {
                let filters = netlink.filters(link, hook.direction()).await?;
                filters.contains(&clsact::handle(node, hook).into())
            }
        })
}

fn stub<'a>(ebpf: &'a mut Ebpf, name: &'static str) -> Result<&'a mut SchedClassifier, Error> {
    let program = ebpf.program_mut(name).ok_or(Error::Part(name))?;
    program.try_into().map_err(Error::program("take", name))
}

/// Queries the kernel directly, because a link dump can miss an interface that was created later, or that was skipped
/// while others were being deleted.
fn is_gone(ifindex: u32) -> bool {
    // nix returns an empty name for an unknown index.
    !nix::net::if_::if_indextoname(ifindex).is_ok_and(|name| !name.is_empty())
}

/// Detaches a stub and removes its pin. `interface` is `None` if it was deleted, which also removed the stub.
pub(crate) fn detach(
    pin: &Path,
    interface: Option<&str>,
    hook: Hook,
    mechanism: Mechanism,
    node: NodeId,
) -> Result<(), Error> {
    if let (Mechanism::Clsact, Some(interface)) = (mechanism, interface) {
        clsact::detach(interface, hook, node)?;
    }
    fs::remove_file(pin).map_err(Error::file("remove the pin", pin))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use membership::id::NodeId;
    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::bpf::features::KernelFeatures;
    use crate::bpf::load::{Loaded, load};
    use crate::lower::LocalVtep;

    const BPFFS: &str = "/sys/fs/bpf";

    fn run(line: &str) -> String {
        let mut words = line.split(' ');
        let output = Command::new(words.next().expect("program name"))
            .args(words)
            .output()
            .expect("run the command");
        assert!(
            output.status.success(),
            "{line}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Loads the stubs, attaches them to `up0` and drops all handles, like a daemon that exits.
    fn attach_all(node: NodeId, pins: &Pins, ifindex: u32) {
        let kernel = KernelFeatures::probe().expect("supported kernel");
        let local = LocalVtep {
            ipv4: None,
            ipv6: None,
            port: 4789,
            geneve_port: 6081,
            strict_vxlan: false,
        };
        let Loaded { maps, ebpf } =
            load(pins, &kernel, local, crate::bpf::sizes::Sizing::new(1024, 1)).expect("load the programs");
        let mut stubs = Stubs {
            ebpf,
            node,
            pins: pins.clone(),
            mechanism: Mechanism::Clsact,
            programs_id: maps.programs_id,
            attached: BTreeSet::new(),
        };
        let link = Link {
            ifindex,
            name: "up0".into(),
            ..Link::default()
        };
        for hook in Hook::ENDPOINT {
            stubs.attach(&link, hook).expect("attach the stub");
        }
    }

    fn clsact_scenario() {
        unshare(CloneFlags::CLONE_NEWNET).expect("a namespace");
        run("ip link add up0 type veth peer name up1");
        let ifindex = nix::net::if_::if_nametoindex("up0").expect("an index");
        let mut key = [0xc1; 32];
        key[..4].copy_from_slice(&std::process::id().to_ne_bytes());
        let node = NodeId::of_key(&key);
        let pins = Pins::new(Path::new(BPFFS), node);
        let neighbour = NodeId::of_key(&[key[0]; 32]);
        crate::bpf::bpffs::ensure_mounted(Path::new(BPFFS)).expect("a bpf file system");
        let each_has = |count| {
            for (direction, stub) in [("ingress", "stub_from_endpoint"), ("egress", "stub_to_endpoint")] {
                let filters = run(&format!("tc filter show dev up0 {direction}"));
                assert_eq!(filters.matches(stub).count(), count, "{filters}");
            }
        };

        for _ in 0..2 {
            attach_all(node, &pins, ifindex);
            each_has(1);
        }
        attach_all(neighbour, &Pins::new(Path::new(BPFFS), neighbour), ifindex);
        each_has(2);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime
            .block_on(crate::purge(Path::new(BPFFS), neighbour))
            .expect("purge the other node");
        each_has(1);
        let lines = runtime.block_on(crate::purge(Path::new(BPFFS), node)).expect("purge");
        assert!(lines.iter().any(|line| line == "clsact on up0"), "{lines:?}");
        assert!(!run("tc qdisc show dev up0").contains("clsact"));
        assert!(!pins.node().exists());

        attach_all(node, &pins, ifindex);
        runtime.block_on(async {
            let netlink = Netlink::connect().expect("netlink");
            let links = netlink.links().await.expect("links");
            run("ip link del up0");
            crate::host::purge::purge_pins(&netlink, node, &pins, &links, &mut Vec::new())
                .await
                .expect("purge tolerates a deleted interface");
        });
        assert!(!pins.node().exists());
    }

    #[test]
    fn is_gone_detects_unknown_ifindex() {
        let lo = nix::net::if_::if_nametoindex("lo").expect("a loopback interface");
        assert!(!is_gone(lo));
        assert!(is_gone(0x7fff_fff0));
    }

    #[test]
    fn clsact_filters_persist_and_are_replaced_and_purged() {
        std::thread::spawn(clsact_scenario).join().expect("the thread");
    }
}
