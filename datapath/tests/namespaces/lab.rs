//! Test hosts: each is a network namespace with a datapath running in it.

use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::sync::mpsc;
use std::thread::JoinHandle;

use aya::programs::{SchedClassifier, TcAttachType};
use datapath::{
    Applied, AppliedEncryption, AuditCount, Config, Datapath, DropCount, Error, PortState, Status, WantedEncryption,
};
use membership::id::NodeId;
use overlay::fact::{Binding, Vtep};
use overlay::forwarding::{Change, Forwarding};
use overlay::name::{DomainName, EndpointName};

use crate::rig::namespace::{Namespace, eventually, must, unique};
use crate::wanted::label;

pub(crate) const BPFFS: &str = "/sys/fs/bpf";
const VXLAN: u16 = 4789;
const GENEVE: u16 = 6081;

/// A request to the daemon thread.
enum Request {
    Apply(Box<Forwarding>, mpsc::Sender<Result<Applied, Error>>),
    Change(Box<Change>, mpsc::Sender<Result<Applied, Error>>),
    Remove(DomainName, mpsc::Sender<Result<(), Error>>),
    Encrypt(Box<WantedEncryption>, mpsc::Sender<EncryptionProgress>),
    Drops(mpsc::Sender<Vec<DropCount>>),
    Status(mpsc::Sender<Status>),
    Verify(mpsc::Sender<Vec<&'static str>>),
    TakeOver(mpsc::Sender<Result<(), Error>>),
    Audits(mpsc::Sender<Vec<AuditCount>>),
    Check(DomainName, EndpointName, Binding, mpsc::Sender<Option<String>>),
    Domains(mpsc::Sender<Vec<DomainName>>),
    /// Asks how many changes the datapath has reported.
    Changes(mpsc::Sender<usize>),
    /// Runs a closure on the daemon thread.
    With(Box<dyn FnOnce(&mut Datapath) + Send>),
}

enum EncryptionProgress {
    /// The daemon thread is blocked until this is dropped.
    Stalled(mpsc::Sender<()>),
    Done(Result<AppliedEncryption, Error>),
}

/// A test host. While it is open, its datapath runs on a dedicated thread, which stands in for the daemon.
pub(crate) struct Host {
    pub(crate) namespace: Namespace,
    pub(crate) node: NodeId,
    pub(crate) ipv4: Option<[u8; 4]>,
    pub(crate) ipv6: Option<Ipv6Addr>,
    /// UDP port of VXLAN.
    pub(crate) port: u16,
    daemon: Option<(tokio::sync::mpsc::UnboundedSender<Request>, JoinHandle<()>)>,
}

impl Host {
    /// Creates a host with tunnel addresses. It has no underlay yet, and its datapath is not open.
    pub(crate) fn new(number: u8, ipv4: bool, ipv6: bool) -> Self {
        let namespace = Namespace::new(&format!("h{number}"));
        namespace.must("ip link set lo up");
        let mut key = [number; 32];
        key.iter_mut()
            .zip(namespace.name.bytes())
            .for_each(|(byte, name)| *byte ^= name);
        key[31] = u8::try_from(unique().len()).expect("short");
        Self {
            node: NodeId::of_key(&key),
            ipv4: ipv4.then_some([192, 0, 2, number]),
            ipv6: ipv6.then(|| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, number.into())),
            namespace,
            port: VXLAN,
            daemon: None,
        }
    }

    /// Creates a host in an existing namespace: that of a parent process's host, or one shared with another node.
    pub(crate) fn in_existing_namespace(namespace: &str, node: NodeId, number: u8) -> Self {
        Self {
            namespace: Namespace::borrowed(namespace),
            node,
            ipv4: Some([192, 0, 2, number]),
            ipv6: None,
            port: VXLAN,
            daemon: None,
        }
    }

    pub(crate) fn vtep(&self) -> Vtep {
        Vtep {
            ipv4: self.ipv4.map(Into::into),
            ipv6: self.ipv6,
            port: self.port,
            underlay_mtu: 1500,
        }
    }

    pub(crate) fn config(&self) -> Config {
        Config {
            providers: Default::default(),
            bpffs: BPFFS.into(),
            node: self.node,
            ipv4: self.ipv4.map(Into::into),
            ipv6: self.ipv6,
            port: self.port,
            geneve_port: GENEVE,
            strict_vxlan: false,
            connections: datapath::CONNECTIONS_MAX,
        }
    }

    /// Starts the daemon.
    pub(crate) fn open(&mut self) {
        let (orders, mut inbox) = tokio::sync::mpsc::unbounded_channel();
        let (opened, is_open) = mpsc::channel();
        let config = self.config();
        let thread = self.namespace.thread(async move || {
            let mut datapath = match Datapath::open(config).await {
                Ok(datapath) => datapath,
                Err(e) => return opened.send(Err(e)).expect("the test is listening"),
            };
            opened.send(Ok(())).expect("the test is listening");
            let mut changes = 0;
            loop {
                let order = tokio::select! {
                    order = inbox.recv() => order,
                    () = datapath.events_pending() => {
                        changes += usize::from(datapath.handle_events().await);
                        continue;
                    }
                };
                match order {
                    None => return,
                    Some(Request::Apply(wanted, reply)) => drop(reply.send(datapath.apply(&wanted).await)),
                    Some(Request::Change(change, reply)) => drop(reply.send(datapath.apply_change(&change).await)),
                    Some(Request::Remove(domain, reply)) => drop(reply.send(datapath.remove(&domain).await)),
                    Some(Request::Encrypt(wanted, reply)) => {
                        let mut applying = std::pin::pin!(datapath.apply_encryption(&wanted));
                        let applied = std::future::poll_fn(|context| {
                            let (stall, resumed) = mpsc::channel();
                            drop(reply.send(EncryptionProgress::Stalled(stall)));
                            let _ = resumed.recv();
                            applying.as_mut().poll(context)
                        });
                        drop(reply.send(EncryptionProgress::Done(applied.await)));
                    }
                    Some(Request::Drops(reply)) => drop(reply.send(datapath.reader().drops().expect("the counters"))),
                    Some(Request::Status(reply)) => drop(reply.send(datapath.reader().status())),
                    Some(Request::Verify(reply)) => drop(reply.send(datapath.verify().expect("the tables"))),
                    Some(Request::TakeOver(reply)) => drop(reply.send(datapath.take_over())),
                    Some(Request::Audits(reply)) => drop(reply.send(datapath.reader().audits().expect("the counters"))),
                    Some(Request::Check(domain, endpoint, binding, reply)) => {
                        let problem = datapath.check(&domain, &endpoint, &binding).await;
                        drop(reply.send(problem.expect("check the binding")));
                    }
                    Some(Request::Domains(reply)) => drop(reply.send(datapath.domains())),
                    Some(Request::Changes(reply)) => drop(reply.send(changes)),
                    Some(Request::With(work)) => work(&mut datapath),
                }
            }
        });
        is_open
            .recv()
            .expect("the daemon runs")
            .unwrap_or_else(|e| panic!("the datapath does not open: {e}: {e:?}"));
        self.daemon = Some((orders, thread));
    }

    fn request<T>(&self, order: impl FnOnce(mpsc::Sender<T>) -> Request) -> T {
        let (reply, answer) = mpsc::channel();
        let (orders, _) = self.daemon.as_ref().expect("the datapath is open");
        assert!(orders.send(order(reply)).is_ok(), "the daemon ended");
        answer.recv().expect("the daemon answers")
    }

    /// Runs `work` on the daemon thread.
    pub(crate) fn with<T: Send + 'static>(&self, work: impl FnOnce(&mut Datapath) -> T + Send + 'static) -> T {
        let work = |reply: mpsc::Sender<T>| Request::With(Box::new(move |datapath| drop(reply.send(work(datapath)))));
        self.request(work)
    }

    pub(crate) fn apply(&self, wanted: &Forwarding) -> Applied {
        self.try_apply(wanted).unwrap_or_else(|e| panic!("apply: {e}"))
    }

    pub(crate) fn try_apply(&self, wanted: &Forwarding) -> Result<Applied, Error> {
        self.request(|reply| Request::Apply(Box::new(wanted.clone()), reply))
    }

    /// Like `apply`, but consumes the configuration instead of cloning it.
    pub(crate) fn apply_owned(&self, wanted: Forwarding) -> Applied {
        let applied = self.request(|reply| Request::Apply(Box::new(wanted), reply));
        applied.unwrap_or_else(|e| panic!("apply: {e}"))
    }

    pub(crate) fn change(&self, change: &Change) -> Applied {
        let changed = self.request(|reply| Request::Change(Box::new(change.clone()), reply));
        changed.unwrap_or_else(|e| panic!("change: {e}"))
    }

    /// Applies the configuration and asserts that every port is programmed.
    pub(crate) fn program(&self, wanted: &Forwarding) -> Applied {
        let applied = self.apply(wanted);
        for (endpoint, state) in &applied.ports {
            assert!(matches!(state, PortState::Programmed { .. }), "{endpoint}: {state:?}");
        }
        applied
    }

    pub(crate) fn remove(&self, domain: &str) {
        self.request(|reply| Request::Remove(label(domain), reply))
            .expect("remove");
    }

    /// Runs `meanwhile` at each point where the daemon waits, and stalls the daemon for that time.
    pub(crate) fn encrypt(&self, wanted: WantedEncryption, meanwhile: impl Fn()) -> AppliedEncryption {
        let (reply, progress) = mpsc::channel();
        let (orders, _) = self.daemon.as_ref().expect("the datapath is open");
        assert!(orders.send(Request::Encrypt(Box::new(wanted), reply)).is_ok());
        let applied = loop {
            match progress.recv().expect("the daemon answers") {
                EncryptionProgress::Stalled(_stall) => meanwhile(),
                EncryptionProgress::Done(applied) => break applied.expect("the map is writable"),
            }
        };
        assert_eq!(applied.problem, None);
        applied
    }

    pub(crate) fn drops(&self) -> Vec<DropCount> {
        self.request(Request::Drops)
    }

    pub(crate) fn status(&self) -> Status {
        self.request(Request::Status)
    }

    /// Returns the names of the maps that were modified externally.
    pub(crate) fn verify(&self) -> Vec<&'static str> {
        self.request(Request::Verify)
    }

    /// Performs the upgrade cutover. Call it after all domains are applied.
    pub(crate) fn take_over(&self) {
        self.request(Request::TakeOver)
            .unwrap_or_else(|e| panic!("take over: {e}"));
    }

    pub(crate) fn audits(&self) -> Vec<AuditCount> {
        self.request(Request::Audits)
    }

    pub(crate) fn check(&self, domain: &str, endpoint: &str, binding: Binding) -> Option<String> {
        self.request(|reply| Request::Check(label(domain), label(endpoint), binding, reply))
    }

    pub(crate) fn domains(&self) -> Vec<String> {
        self.request(Request::Domains).iter().map(ToString::to_string).collect()
    }

    pub(crate) fn changes(&self) -> usize {
        self.request(Request::Changes)
    }

    /// Stops the daemon as SIGKILL would, without cleaning up kernel state.
    pub(crate) fn kill(&mut self) {
        if let Some((orders, thread)) = self.daemon.take() {
            drop(orders);
            thread.join().expect("the daemon's thread");
        }
    }

    pub(crate) fn purge(&self) -> Vec<String> {
        let node = self.node;
        let purged = self
            .namespace
            .thread(async move || datapath::purge(BPFFS.as_ref(), node).await);
        purged
            .join()
            .expect("thread panicked")
            .unwrap_or_else(|e| panic!("purge: {e}: {e:?}"))
    }

    /// Names of the programs on an interface, truncated by the kernel: tcx before clsact, ingress before egress.
    pub(crate) fn programs(&self, interface: &str) -> Vec<String> {
        let name = interface.to_owned();
        let directions = [TcAttachType::Ingress, TcAttachType::Egress];
        let listed = self.namespace.thread(async move || {
            // The query fails on kernels without tcx.
            let lists = directions.map(|direction| SchedClassifier::query_tcx(&name, direction).ok());
            let programs = lists.into_iter().flatten().flat_map(|(_, programs)| programs);
            programs
                .filter_map(|program| program.name_as_str().map(str::to_owned))
                .collect()
        });
        let mut listed: Vec<String> = listed.join().expect("thread panicked");
        let shown = ["ingress", "egress"].map(|direction| {
            self.namespace
                .must(&format!("tc filter show dev {interface} {direction}"))
        });
        let words: Vec<_> = shown.iter().flat_map(|text| text.split_whitespace()).collect();
        let filters = words.windows(2).filter(|pair| pair[1] == "direct-action");
        listed.extend(filters.map(|pair| pair[0].chars().take(15).collect()));
        listed
    }

    /// Detaches stubs without the daemon's knowledge: deletes the interface's clsact qdisc and all hook pins.
    pub(crate) fn detach_stubs(&self, interface: &str) {
        self.namespace.run(&format!("tc qdisc del dev {interface} clsact"));
        std::fs::remove_dir_all(self.pins().join("hooks")).expect("pins can be removed");
    }

    /// The sorted names of the host's pin folders.
    pub(crate) fn pin_folders(&self) -> Vec<String> {
        let folders = std::fs::read_dir(self.pins()).expect("pins");
        let mut names: Vec<_> = folders
            .map(|folder| folder.expect("a folder").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    /// The name of the versioned folder (`v…`) that holds the host's maps.
    pub(crate) fn maps_folder(&self) -> String {
        let found = self.pin_folders().into_iter().rfind(|name| name.starts_with('v'));
        found.expect("there are tables")
    }

    /// Renames the map folder to `v0`, as if a build with another map layout had left it.
    pub(crate) fn simulate_other_build(&self) {
        let tables = self.pins().join(self.maps_folder());
        std::fs::rename(tables, self.pins().join("v0")).expect("pins can be renamed");
    }

    pub(crate) fn pins(&self) -> PathBuf {
        PathBuf::from(BPFFS).join("fabric").join(self.node.as_str())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill();
        if !std::thread::panicking() {
            self.purge();
        } else if self.pins().exists() {
            let node = self.node;
            let _ = self
                .namespace
                .thread(async move || datapath::purge(BPFFS.as_ref(), node).await)
                .join();
        }
    }
}

/// Two hosts with running daemons, connected by an underlay with MTU 1500.
pub(crate) fn two_hosts(ipv4: bool, ipv6: bool) -> (Host, Host) {
    let (a, mut b) = host_and_idle_peer(ipv4, ipv6);
    b.open();
    (a, b)
}

/// Like [`two_hosts`], but the second host has no datapath, whose loading takes most of a test's time.
pub(crate) fn host_and_idle_peer(ipv4: bool, ipv6: bool) -> (Host, Host) {
    let (mut a, mut b) = (Host::new(1, ipv4, ipv6), Host::new(2, ipv4, ipv6));
    let (first, second) = (&a.namespace.name, &b.namespace.name);
    must(&format!(
        "ip link add up0 mtu 1500 netns {first} type veth peer name up0 mtu 1500 netns {second}"
    ));
    for host in [&mut a, &mut b] {
        if let Some([x, y, z, last]) = host.ipv4 {
            host.namespace
                .must(&format!("ip addr add {x}.{y}.{z}.{last}/24 dev up0"));
        }
        if let Some(v6) = host.ipv6 {
            host.namespace.must(&format!("ip addr add {v6}/64 dev up0 nodad"));
        }
        host.namespace.must("ip link set up0 up");
    }
    for host in [&a, &b] {
        // A link may take a second to start transmitting after it comes up, and longer to get the address that
        // neighbour discovery needs.
        let is_up = || {
            let shown = host.namespace.must("ip addr show up0");
            shown.contains("state UP") && !shown.contains("tentative")
        };
        eventually("the underlay is up", is_up);
    }
    a.open();
    (a, b)
}

/// The number of packets dropped for `reason`.
pub(crate) fn dropped(host: &Host, reason: &str) -> u64 {
    host.drops()
        .iter()
        .filter(|line| line.reason == reason)
        .map(|line| line.packets)
        .sum()
}
