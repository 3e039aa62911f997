//! A domain with a router, guests that run a web server, and eight external addresses of each family.

use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::netns::Netns;
use fabric_tests::sandbox::contains;
use fabric_tests::tenant::{Nic, Object, Tenant, back, lan, object, router};
use fabric_tests::vm::Vm;
use serde_json::Value;

use super::path::Path;
use super::web::{PORT, Server};
use super::world::{Dual, HOSTS, NEXT_HOP, REMOTE, World, compute_checksums, external, items, unlimit_icmp};

pub(super) const NICS: [Nic; 3] = [Nic::lan("one", 11), Nic::back("two", 12), Nic::lan("three", 13)];
/// The internal addresses of the load balancer.
pub(super) const SERVICE: Nic = Nic::lan("web", 100);
pub(super) const SELECTOR: &str = "selector: {matchLabels: {app: web}}";

static NEXT_RANGE: AtomicU8 = AtomicU8::new(8);

pub(super) struct Site<'a> {
    pub(super) world: &'a World,
    pub(super) tenant: Tenant<'a>,
    pub(super) servers: Vec<Server>,
    pub(super) vms: Vec<Vm<'a>>,
    range: u8,
}

impl<'a> Site<'a> {
    /// A VXLAN and a Geneve domain with identical inner addresses.
    pub(super) fn pair(world: &'a World, name: &str, hosts: &[&str]) -> Result<[Self; 2]> {
        Ok([
            Self::start(world, name, "vxlan", hosts)?,
            Self::start(world, name, "geneve", hosts)?,
        ])
    }

    /// Starts one guest on each of these hosts.
    pub(super) fn start(world: &'a World, name: &str, encapsulation: &str, hosts: &[&str]) -> Result<Self> {
        let domain = format!("{name}-{encapsulation}").leak();
        let mut objects = vec![lan(""), back(), router("")];
        objects.extend(NICS.map(|nic| nic.endpoint("labels: {app: web}")));
        let tenant = Tenant::create(
            &world.lab,
            domain,
            &format!("allow, encapsulation: {encapsulation}"),
            &objects,
        )?;
        let (mut vms, mut servers) = (Vec::new(), Vec::new());
        for (nic, host) in NICS.into_iter().zip(hosts) {
            let vm = Vm::start(tenant, nic, host)?;
            compute_checksums(&vm.hypervisor, "guest")?;
            unlimit_icmp(&vm.netns)?;
            servers.push(Server::start(&vm.netns, &format!("{domain}/{}", nic.name))?);
            vms.push(vm);
        }
        Ok(Self {
            world,
            tenant,
            servers,
            vms,
            range: NEXT_RANGE.fetch_add(8, Ordering::Relaxed),
        })
    }

    pub(super) fn snat(&self) -> Dual {
        external(self.range)
    }

    pub(super) fn transit(&self) -> Dual {
        external(self.range + 1)
    }

    pub(super) fn floating(&self) -> Dual {
        external(self.range + 5)
    }

    /// The external addresses of the load balancer.
    pub(super) fn public(&self) -> Dual {
        external(self.range + 6)
    }

    /// The gateway `out` on fab1 and fab2.
    pub(super) fn gateway(&self, extra: &str) -> Object {
        self.gateway_on("fab1, fab2", extra)
    }

    pub(super) fn gateway_on(&self, nodes: &str, extra: &str) -> Object {
        let ([ipv4, ipv6], hops, snat) = (external(self.range + 4), items(NEXT_HOP), items(self.snat()));
        let spec = format!(
            "router: core, nodes: [{nodes}], interface: ext0, nextHops: [{hops}], snatAddresses: [{snat}],
             addressPool: [{ipv4}/30, '{ipv6}/126'], {extra}"
        );
        object("Gateway", "out", &spec)
    }

    /// The load balancer `web`, on port 80 and on the servers' own port.
    pub(super) fn balancer(&self, backends: &str, extra: &str) -> Object {
        let (internal, public) = (items(SERVICE.addresses()), items(self.public()));
        let spec = format!(
            "addresses: [{internal}, {public}], backends: {{{backends}}},
             ports: [{{port: 80, targetPort: {PORT}}}, {{protocol: udp, port: 80, targetPort: {PORT}}},
                     {{port: {PORT}}}, {{protocol: udp, port: {PORT}}}, {{protocol: udp, port: 7000}}], {extra}"
        );
        object("LoadBalancer", "web", &spec)
    }

    /// Points the floating IPs at a guest.
    pub(super) fn float(&self, vm: &Vm<'_>) -> Result<()> {
        self.tenant.apply(&self.floating().map(|ip| {
            let spec = format!("gateway: out, address: '{ip}', endpoint: {}", vm.nic.name);
            object("FloatingIP", if ip.is_ipv4() { "ipv4" } else { "ipv6" }, &spec)
        }))
    }

    /// From a guest to the remote machine, which sees `source`.
    pub(super) fn outbound(&'a self, vm: &'a Vm<'_>, source: Dual) -> Path<'a> {
        Path {
            from: &vm.netns,
            to: &self.world.remote,
            server: "remote".into(),
            destination: REMOTE,
            source,
        }
    }

    /// From the remote machine to a guest.
    pub(super) fn inbound(&'a self, vm: &'a Vm<'_>, destination: Dual) -> Path<'a> {
        self.path(&self.world.remote, REMOTE, vm, destination)
    }

    /// From any namespace to a guest, which sees `source`.
    pub(super) fn path(&self, from: &'a Netns, source: Dual, vm: &'a Vm<'_>, destination: Dual) -> Path<'a> {
        Path {
            from,
            to: &vm.netns,
            server: format!("{}/{}", self.tenant.domain, vm.nic.name),
            destination,
            source,
        }
    }

    /// Waits until the output of a `fabricctl` command for this domain contains these texts.
    pub(super) fn shows(&self, command: &str, texts: &[&str]) -> Result<()> {
        eventually(command, || contains(&self.ctl("fab2", command)?, texts))
    }

    pub(super) fn ctl(&self, host: &str, command: &str) -> Result<String> {
        Ok(String::from_utf8(
            self.tenant.ctl(host, &format!("{command} -d {}", self.tenant.domain))?,
        )?)
    }

    pub(super) fn status(&self, host: &str, object: &str) -> Result<Value> {
        Ok(serde_json::from_str::<Value>(&self.ctl(host, &format!("get {object} -o json"))?)?["status"].take())
    }

    /// The sum of a host's series that have these label values.
    pub(super) fn metric(&self, host: &str, name: &str, labels: &[&str]) -> Result<f64> {
        api::get(&self.tenant.socket(host), "/metrics", DEADLINE)?
            .lines()
            .filter(|line| line.starts_with(name) && labels.iter().all(|label| line.contains(&format!("\"{label}\""))))
            .map(|line| Ok(line.rsplit_once(' ').context("no value")?.1.parse::<f64>()?))
            .sum()
    }

    /// Waits until a node has, or does not have, the active role.
    pub(super) fn active(&self, host: &str, active: bool) -> Result<()> {
        eventually(format!("{}: the role of {host}", self.tenant.domain), || {
            let value = self.metric(host, "fabric_gateway_active", &[self.tenant.domain, "out"])?;
            ensure!(value == f64::from(active), "fabric_gateway_active is {value}");
            Ok(())
        })
    }

    /// Repeats an action until it raises a drop counter on any host.
    pub(super) fn drops<T>(&self, reason: &str, action: impl Fn() -> Result<T>) -> Result<()> {
        let count = || {
            HOSTS
                .iter()
                .map(|host| self.metric(host, "fabric_dropped_packets", &[reason]))
                .sum::<Result<f64>>()
        };
        let before = count()?;
        eventually(format!("{}: a drop as {reason}", self.tenant.domain), || {
            action()?;
            ensure!(count()? > before, "none was counted");
            Ok(())
        })
    }
}
