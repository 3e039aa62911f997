//! The fixture of the chain tests: a domain that trusts one signer, with a client and a server.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::flow::{self, End};
use fabric_tests::lab::Lab;
use fabric_tests::netns::output;
use fabric_tests::sandbox::contains;
use fabric_tests::tenant::{Nic, Object, Tenant, back, lan, object, router};
use fabric_tests::vm::{Vm, reaches};
use serde_json::Value;

use super::author::{Author, MANIFEST, PACKAGE};
use super::connection::Connection;

pub(super) const CLIENT: Nic = Nic::lan("client", 11);
pub(super) const SERVER: Nic = Nic::back("server", 12);
/// The two endpoints at which a chain can see a client-to-server connection, each with the chain's direction.
pub(super) const ENDS: [(Nic, &str); 2] = [(CLIENT, "egress"), (SERVER, "ingress")];

pub(super) struct Site<'a> {
    pub(super) tenant: Tenant<'a>,
    pub(super) author: Author,
    pub(super) client: Vm<'a>,
    pub(super) server: Vm<'a>,
}

impl<'a> Site<'a> {
    /// The client is on fab3 and the server on fab2.
    pub(super) fn start(lab: &'a Lab, domain: &'a str) -> Result<Self> {
        Self::with(lab, domain, "fab2", "vxlan")
    }

    pub(super) fn with(lab: &'a Lab, domain: &'a str, server_host: &str, encapsulation: &str) -> Result<Self> {
        let author = Author::new()?;
        let [client, server] = [CLIENT, SERVER].map(|nic| nic.endpoint(&format!("labels: {{app: {}}}", nic.name)));
        let spec = format!(
            "allow, encapsulation: {encapsulation}, trustedSigners: ['{}']",
            author.signer
        );
        let tenant = Tenant::create(lab, domain, &spec, &[lan(""), back(), router(""), client, server])?;
        let (client, server) = (
            Vm::start(tenant, CLIENT, "fab3")?,
            Vm::start(tenant, SERVER, server_host)?,
        );
        reaches(&client.netns, &server.netns, &SERVER.addresses())?;
        Ok(Self {
            tenant,
            author,
            client,
            server,
        })
    }

    /// Starts a site whose client is behind version 1 of the function `stamp`.
    pub(super) fn stamped(lab: &'a Lab, domain: &'a str) -> Result<Self> {
        let site = Self::start(lab, domain)?;
        site.publish("'1'")?;
        site.egress("{function: stamp}")?;
        Ok(site)
    }

    /// Builds, signs and pushes the function `stamp`.
    pub(super) fn publish(&self, version: &str) -> Result<()> {
        self.author.build(version, MANIFEST)?;
        self.author.sign()?;
        self.push()
    }

    pub(super) fn push(&self) -> Result<()> {
        let push = format!(
            "function push {}/stamp {}",
            self.tenant.domain,
            self.author.path(PACKAGE).display()
        );
        self.tenant.ctl("fab1", &push).map(drop)
    }

    /// Applies the chain `main`.
    pub(super) fn chain(&self, end: (Nic, &str), steps: &str) -> Result<()> {
        self.tenant.apply(&[chain("main", end, steps)])
    }

    pub(super) fn egress(&self, steps: &str) -> Result<()> {
        self.chain(ENDS[0], steps)
    }

    pub(super) fn ctl(&self, command: &str) -> Result<String> {
        Ok(String::from_utf8(
            self.tenant
                .ctl("fab1", &format!("{command} -d {}", self.tenant.domain))?,
        )?)
    }

    /// Waits until the description of an object contains a text.
    pub(super) fn shows(&self, object: &str, text: &str) -> Result<()> {
        eventually(object, || contains(&self.ctl(&format!("describe {object}"))?, &[text]))
    }

    /// A field of the chain's `status.steps`, such as `0/packets`.
    pub(super) fn status(&self, field: &str) -> Result<Value> {
        let chain: Value = serde_json::from_str(&self.ctl("describe chain main -o json")?)?;
        let value = chain.pointer(&format!("/status/steps/{field}"));
        value.cloned().with_context(|| format!("no {field} in {chain}"))
    }

    pub(super) fn reports(&self, field: &str, expected: impl Into<Value>) -> Result<()> {
        let expected = expected.into();
        eventually(format!("{field} is {expected}"), || {
            let value = self.status(field)?;
            ensure!(value == expected, "it is {value}");
            Ok(())
        })
    }

    /// The sum over all hosts of this domain's series whose labels contain a text.
    pub(super) fn metric(&self, name: &str, label: &str) -> Result<f64> {
        let domain = format!("domain=\"{}\"", self.tenant.domain);
        let mut sum = 0.0;
        for host in &self.tenant.lab.hosts {
            for line in api::get(&self.tenant.socket(host), "/metrics", DEADLINE)?.lines() {
                if line.starts_with(name) && line.contains(&domain) && line.contains(label) {
                    sum += line.rsplit_once(' ').context("no value")?.1.parse::<f64>()?;
                }
            }
        }
        Ok(sum)
    }

    /// Runs an action once, which must raise a drop counter.
    pub(super) fn drops(&self, reason: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
        let count = || self.metric("fabric_dropped_packets", &format!("reason=\"{reason}\""));
        let before = count()?;
        action()?;
        eventually(format!("a drop as {reason}"), || {
            ensure!(count()? > before, "none was counted");
            Ok(())
        })
    }

    /// A datagram with this text is dropped, in each address family.
    pub(super) fn blocks(&self, text: &str, reason: &str) -> Result<()> {
        self.udp()?.iter().try_for_each(|flow| {
            self.drops(reason, || flow.client.send(text))?;
            flow.server.is_silent()
        })
    }

    /// A new flow's datagram arrives as `expected`, in each address family.
    pub(super) fn delivers(&self, text: &str, expected: &str) -> Result<()> {
        self.udp()?.iter().try_for_each(|flow| flow.request(text, expected))
    }

    /// An IPv4 and an IPv6 flow.
    pub(super) fn udp(&self) -> Result<Vec<Connection>> {
        Connection::udp(&self.client.netns, &self.server.netns, 0)
    }

    /// An IPv4 and an IPv6 connection.
    pub(super) fn tcp(&self) -> Result<Vec<Connection>> {
        Connection::tcp(&self.client.netns, &self.server.netns)
    }

    pub(super) fn connections(&self) -> Result<Vec<Connection>> {
        Ok(self.udp()?.into_iter().chain(self.tcp()?).collect())
    }

    /// Bulk TCP, datagrams, fragments and pings pass in both address families.
    pub(super) fn check_connectivity(&self) -> Result<()> {
        SERVER.addresses().into_iter().try_for_each(|ip| {
            let (from, to) = (end(&self.client, ip), end(&self.server, ip));
            flow::tcp(&from, &to, 1 << 20)?;
            flow::udp(&from, &to, &[1, 1382, 4000])?;
            output(&from.netns, &format!("ping -n -c 1 -W 10 {ip}")).map(drop)
        })
    }

    /// `fabricctl flows` counts no packet twice. It may miss the first one.
    pub(super) fn counts_each_packet_once(&self) -> Result<()> {
        static PORT: AtomicU16 = AtomicU16::new(7100);
        let port = PORT.fetch_add(1, Ordering::Relaxed);
        for flow in Connection::udp(&self.client.netns, &self.server.netns, port)? {
            (0..5).try_for_each(|_| {
                flow.request("hello", "hello")
                    .and_then(|()| flow.respond("hello", "hello"))
            })?;
        }
        let answer: Value = self.ctl(&format!("flows --port {port} -o json"))?.parse()?;
        for (flow, side) in [(0, "sent"), (0, "received"), (1, "sent"), (1, "received")] {
            let packets = answer["flows"][flow][side]["packets"].as_u64();
            ensure!(matches!(packets, Some(4 | 5)), "{answer}");
        }
        Ok(())
    }

    /// Makes the guests send single segments, and compute and verify checksums.
    pub(super) fn disable_offloads(&self) -> Result<()> {
        self.verify_checksums()?;
        [&self.client, &self.server]
            .iter()
            .try_for_each(|vm| output(&vm.netns.name, "ethtool -K eth0 tx off").map(drop))
    }

    /// Completes offloaded checksums on the way to each guest, which then verifies them.
    pub(super) fn verify_checksums(&self) -> Result<()> {
        [&self.client, &self.server]
            .iter()
            .try_for_each(|vm| output(&vm.hypervisor.name, "ethtool -K guest tx off rx off").map(drop))
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        // Best effort: a leftover domain only slows down the later steps.
        if std::env::var_os("FABRIC_KEEP").is_none() {
            let _ = self
                .tenant
                .ctl("fab1", &format!("delete domain {} --cascade", self.tenant.domain));
        }
    }
}

pub(super) fn chain(name: &str, (nic, direction): (Nic, &str), steps: &str) -> Object {
    let selector = format!("{{matchLabels: {{app: {}}}}}", nic.name);
    object(
        "Chain",
        name,
        &format!("appliesTo: {selector}, direction: {direction}, steps: [{steps}]"),
    )
}

/// Fails unless the outcome is an error that contains a text.
pub(super) fn refused<T>(outcome: Result<T>, text: &str) -> Result<()> {
    let error = format!(
        "{:#}",
        outcome.err().with_context(|| format!("no refusal with {text:?}"))?
    );
    // The command line precedes the exit status, and must not match.
    contains(
        error.split_once("exit status").map_or(&error, |(_, message)| message),
        &[text],
    )
}

fn end(vm: &Vm<'_>, like: IpAddr) -> End {
    End {
        netns: vm.netns.name.clone(),
        address: vm.nic.frame_addresses(like).ip,
    }
}
