//! Datagrams with a known payload, in every kind of tunnel that a domain has.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::capture::Capture;
use fabric_tests::deadline::eventually;
use fabric_tests::netns::Netns;
use fabric_tests::tenant::{Nic, object};
use fabric_tests::vm::Vm;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::RcvBufForce;

use super::super::site::{NICS, Site};
use super::super::web::bind;
use super::super::world::{HOSTS, REMOTE, World};
use crate::chains::firewall::Firewall;

const SENSOR: Nic = Nic::lan("sensor", 14);
const SEND_INTERVAL: Duration = Duration::from_millis(25);
pub(super) const NAMES: [&str; 5] = ["switched", "broadcast", "chained", "outbound", "inbound"];

/// A domain that starts in clear. `one` on fab2 sends to `three` on fab1, to the outside through fab1, and to `two` on
/// fab3. The outside also sends to `two`, whose traffic passes a firewall on fab1 and is mirrored to fab2.
pub(super) struct Streams<'a> {
    pub(super) site: Site<'a>,
    sensor: Vm<'a>,
    _firewall: Firewall,
    /// The number of the next datagram. The sender ends when this is its last reference.
    next: Arc<AtomicU32>,
    receivers: Vec<(UdpSocket, RefCell<BTreeSet<u32>>)>,
}

/// The start of a stream's payload.
pub(super) fn marker(domain: &str, stream: &str) -> String {
    format!("plaintext of {domain} {stream} ")
}

impl<'a> Streams<'a> {
    pub(super) fn start(world: &'a World, name: &str) -> Result<Self> {
        let site = Site::start(world, name, "vxlan", &["fab2", "fab3", "fab1"])?;
        let firewall = Firewall::start(site.tenant, name, "fab1")?;
        let chain = format!(
            "appliesTo: {{matchLabels: {{app: db}}}}, direction: ingress, steps: [{{function: builtin/mirror, mirrorTo: sensor}},
             {{appliance: {{instances: [{{in: {name}-in, out: {name}-out}}]}}}}]"
        );
        let (two, gateway) = (NICS[1].endpoint("labels: {app: db}"), site.gateway("mode: nat"));
        site.tenant
            .apply(&[SENSOR.endpoint(""), two, gateway, object("Chain", "main", &chain)])?;
        site.float(&site.vms[1])?;
        let sensor = Vm::unconfigured(site.tenant, SENSOR, "fab2")?;
        let [one, two, three] = [0, 1, 2].map(|index| &site.vms[index].netns);
        let paths: [(&Netns, &Netns, IpAddr); 5] = [
            (one, three, NICS[2].addresses()[1]),
            (one, three, [10, 1, 0, 255].into()),
            (one, two, NICS[1].addresses()[0]),
            (one, &world.remote, REMOTE[0]),
            (&world.remote, two, site.floating()[0]),
        ];
        let (mut senders, mut receivers) = (Vec::new(), Vec::new());
        for ((from, to, address), stream) in paths.into_iter().zip(NAMES) {
            let (sender, receiver) = (bind(from, 0)?, bind(to, 0)?);
            sender.set_broadcast(true)?;
            receiver.set_nonblocking(true)?;
            setsockopt(&receiver, RcvBufForce, &(16 << 20))?;
            let destination = SocketAddr::new(address, receiver.local_addr()?.port());
            senders.push((sender, destination, marker(site.tenant.domain, stream)));
            receivers.push((receiver, RefCell::default()));
        }
        let next = Arc::new(AtomicU32::new(0));
        let counter = Arc::downgrade(&next);
        thread::spawn(move || {
            while let Some(number) = counter.upgrade().map(|it| it.fetch_add(1, Ordering::SeqCst)) {
                for (sender, destination, marker) in &senders {
                    // A datagram that cannot be sent counts as lost.
                    let _ = sender.send_to(&[marker.as_bytes(), &number.to_be_bytes()].concat(), destination);
                }
                thread::sleep(SEND_INTERVAL);
            }
        });
        let streams = Self {
            site,
            sensor,
            _firewall: firewall,
            next,
            receivers,
        };
        streams.flow().map(|()| streams)
    }

    pub(super) fn domain(&self) -> &str {
        self.site.tenant.domain
    }

    /// Sets the domain's `encryption`, and returns the warnings.
    pub(super) fn encrypt(&self, mode: &str) -> Result<String> {
        let domain = self.domain();
        let manifest = format!("{{kind: Domain, name: {domain}, spec: {{defaultPolicy: allow, encryption: {mode}}}}}");
        let applied = self.site.world.lab.apply("fab1", &manifest)?;
        ensure!(applied.status.success(), "{applied:?}");
        Ok(String::from_utf8(applied.stderr)?)
    }

    /// Waits until every stream and the mirror deliver.
    pub(super) fn flow(&self) -> Result<()> {
        let (first, mirrored) = (
            self.next.load(Ordering::SeqCst),
            Capture::start(&self.sensor.netns.name, "eth0")?,
        );
        self.each(|received| {
            received
                .last()
                .filter(|last| **last >= first)
                .map(drop)
                .context("nothing arrives")
        })?;
        eventually("mirroring", || {
            mirrored.so_far("udp")?.first().map(drop).context("no copy arrives")
        })
    }

    /// Fails if a datagram is lost during an action.
    pub(super) fn survive<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let first = self.next.load(Ordering::SeqCst);
        let result = action()?;
        let last = self.next.load(Ordering::SeqCst) + 10;
        self.each(|received| {
            let lost = Vec::from_iter((first..last).filter(|number| !received.contains(number)));
            ensure!(lost.is_empty(), "of datagrams {first} to {last}, {lost:?} are lost");
            Ok(())
        })
        .with_context(|| self.drops())?;
        Ok(result)
    }

    /// The drop counters of all hosts, to explain a loss.
    fn drops(&self) -> String {
        let reports = HOSTS.map(|host| match self.site.world.lab.try_ctl(host, &["drops"]) {
            Ok(output) => format!("drops on {host}:\n{}", String::from_utf8_lossy(&output.stdout)),
            Err(error) => format!("{error:#}\n"),
        });
        reports.concat()
    }

    fn each(&self, check: impl Fn(&BTreeSet<u32>) -> Result<()>) -> Result<()> {
        self.receivers
            .iter()
            .zip(NAMES)
            .try_for_each(|((socket, received), name)| {
                eventually(format!("the {name} stream"), || {
                    let mut buffer = [0; 128];
                    while let Ok(length) = socket.recv(&mut buffer) {
                        let number = buffer[..length].last_chunk().context("a short datagram")?;
                        received.borrow_mut().insert(u32::from_be_bytes(*number));
                    }
                    check(&received.borrow())
                })
            })
    }
}
