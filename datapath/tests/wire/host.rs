//! A test host: a namespace with the eBPF programs attached. `tables.rs` fills its maps.

use std::collections::BTreeMap;

use aya::maps::{MapData, PerCpuHashMap, ProgramArray};
use aya::programs::tc::{SchedClassifier, SchedClassifierLink, TcAttachType, qdisc_add_clsact};
use datapath_common::{
    Count, DropKey, FloodTarget, KERNEL_DECAP_L3, PORT_NAMESPACE, Reason, SLOT_PROGRAMS, Segment, Settings, mapped,
    program_array,
};

use crate::identity::Identity;
use crate::programs::Programs;
use crate::rig::namespace::{Namespace, eventually};
use crate::underlay::{self, UNDERLAY};
use crate::workload::{INTERFACE, host_side, link};

pub(crate) const VXLAN: u32 = 4789;
pub(crate) const GENEVE: u32 = 6081;
const MARK: u32 = 0xfab;

pub(crate) struct Host {
    pub(crate) namespace: Namespace,
    pub(crate) settings: Settings,
    pub(crate) ebpf: Programs,
    links: Vec<SchedClassifierLink>,
    /// Whether its tunnels are Geneve.
    pub(crate) geneve: bool,
    /// Each network's segment and flood targets, as last written by `tables.rs`.
    pub(crate) networks: BTreeMap<u8, (Segment, Vec<FloodTarget>)>,
    /// The number of flood sets written so far.
    pub(crate) sets: u32,
    /// Drop reasons to ignore, because the network stacks' background traffic causes them.
    pub(crate) harmless: Vec<&'static str>,
}

impl Host {
    /// Creates a host in a namespace that already has its underlay interface.
    pub(crate) fn new(namespace: Namespace, number: u32, geneve: bool) -> Self {
        let settings = settings(number);
        let mut host = Self {
            namespace,
            settings,
            ebpf: Programs::take(),
            links: Vec::new(),
            geneve,
            networks: BTreeMap::new(),
            sets: 0,
            harmless: vec!["multicast", "not_forwarded", "dad_probe"],
        };
        host.write_settings(settings);
        for (slot, program) in SLOT_PROGRAMS {
            host.slot(slot, program);
        }
        host.domain();
        host.segment(0, crate::workload::MTU);
        host.attach(UNDERLAY, "stub_from_underlay", TcAttachType::Ingress);
        host
    }

    fn slot(&mut self, slot: u32, program: &str) {
        let program: &SchedClassifier = self
            .ebpf
            .program(program)
            .expect("exists")
            .try_into()
            .expect("a classifier");
        let fd = program
            .fd()
            .expect("it is loaded")
            .try_clone()
            .expect("duplicate the descriptor");
        let map = self.ebpf.map_mut(program_array(slot)).expect("the map exists");
        ProgramArray::try_from(map)
            .expect("a program array")
            .set(slot, &fd, 0)
            .expect("map update");
    }

    /// Attaches a program with tcx if available, otherwise with clsact, until the host is dropped.
    pub(crate) fn attach(&mut self, interface: &str, program: &str, side: TcAttachType) {
        let program: &mut SchedClassifier = self
            .ebpf
            .program_mut(program)
            .expect("exists")
            .try_into()
            .expect("a classifier");
        let link = self.namespace.enter(|| {
            // Fails harmlessly if the qdisc already exists.
            let _ = qdisc_add_clsact(interface);
            program
                .attach(interface, side)
                .unwrap_or_else(|error| panic!("{interface}: {error:?}"))
        });
        self.links.push(program.take_link(link).expect("it is attached"));
    }

    /// Creates a workload namespace and attaches it to this host.
    pub(crate) fn workload(&mut self, identity: Identity) -> Namespace {
        let workload = Namespace::without_dad("workload");
        self.interface(&workload, identity, INTERFACE);
        workload
    }

    /// Adds an interface to a workload namespace and attaches it to this host.
    pub(crate) fn interface(&mut self, workload: &Namespace, identity: Identity, interface: &str) {
        link(&self.namespace, workload, identity, interface);
        let host_side = host_side(identity);
        self.port(identity, &host_side, PORT_NAMESPACE);
        workload.wait_until_up(interface);
    }

    /// Makes an interface of this host a workload's port.
    pub(crate) fn port(&mut self, identity: Identity, interface: &str, flags: u32) {
        let ifindex = self.namespace.ifindex(interface);
        self.write_port(identity, ifindex, flags);
        self.attach(interface, "stub_from_endpoint", TcAttachType::Ingress);
        self.attach(interface, "stub_to_endpoint", TcAttachType::Egress);
        self.namespace.must(&format!("ip link set {interface} up"));
        self.namespace.wait_until_up(interface);
        self.add_flood_port(identity, ifindex);
    }

    /// Packets dropped, by endpoint and reason, summed over CPUs.
    pub(crate) fn drops(&self) -> BTreeMap<(u32, &'static str), u64> {
        let map = self.ebpf.map("DROPS").expect("the map exists");
        let map = PerCpuHashMap::<&MapData, DropKey, Count>::try_from(map).expect("counters");
        map.iter()
            .map(|entry| {
                let (key, counts) = entry.expect("the map can be read");
                let reason = Reason::from_number(key.reason).expect("a reason");
                let packets = counts.iter().map(|count| count.packets).sum();
                ((key.endpoint, reason.name()), packets)
            })
            .collect()
    }

    /// Polls the drop counters until `seen` returns a value.
    pub(crate) fn wait_for_drop(&self, seen: impl Fn(&BTreeMap<(u32, &'static str), u64>) -> Option<u64>) -> u64 {
        let mut found = None;
        eventually("a drop is counted", || {
            found = seen(&self.drops());
            found.is_some()
        });
        found.expect("it was found")
    }

    /// The number of a workload's packets dropped for `reason`.
    pub(crate) fn dropped(&self, identity: Identity, reason: &'static str) -> u64 {
        let drops = self.drops();
        drops.get(&(identity.endpoint(), reason)).copied().unwrap_or(0)
    }

    /// Asserts that only `harmless` drops occurred since the snapshot `before`.
    pub(crate) fn assert_no_drops_since(&self, what: &str, before: &BTreeMap<(u32, &'static str), u64>) {
        let after = self.drops();
        let harmful = after
            .iter()
            .filter(|(key, count)| before.get(key) != Some(count))
            .filter(|((_, reason), _)| !self.harmless.contains(reason));
        let name = &self.namespace.name;
        assert_eq!(
            harmful.count(),
            0,
            "{what}: {name} dropped {after:?}, of which before {before:?}"
        );
    }

    /// Asserts that only `harmless` drops occurred.
    pub(crate) fn assert_no_drops(&self, what: &str) {
        self.assert_no_drops_since(what, &BTreeMap::new());
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{} dropped {:?}", self.namespace.name, self.drops());
        }
        // A clsact filter can be removed only from inside its namespace.
        self.namespace.enter(|| self.links.clear());
    }
}

fn settings(number: u32) -> Settings {
    Settings {
        ipv4: mapped(underlay::v4(number)),
        ipv6: underlay::v6(number),
        port: VXLAN,
        geneve_port: GENEVE,
        mark: MARK,
        kernel: if supports_decap_l3() { KERNEL_DECAP_L3 } else { 0 },
        vxlan_device: 0,
        geneve_device: 0,
    }
}

/// `BPF_F_ADJ_ROOM_DECAP_L3_*` exist from Linux 6.3 on.
fn supports_decap_l3() -> bool {
    crate::rig::kernel_is_at_least((6, 3))
}
