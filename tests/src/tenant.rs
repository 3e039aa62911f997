//! A separate domain for each test, so that many tests can share a lab.
//!
//! The network `lan` is 10.1.0.0/24 and fd01::/64, and `back` is 10.2.0.0/24 and fd02::/64. Every `extra` argument
//! holds further fields of the spec, in YAML flow style.

use std::io::Write as _;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::frame::Addresses;
use crate::lab::{Lab, mac_text};
use crate::netns::run;

/// A domain in a lab.
#[derive(Debug, Clone, Copy)]
pub struct Tenant<'a> {
    pub lab: &'a Lab,
    /// The domain's name.
    pub domain: &'a str,
}

impl<'a> Tenant<'a> {
    /// Creates the domain with these objects. Further fields of its spec may follow the default policy.
    pub fn create(lab: &'a Lab, domain: &'a str, policy: &str, objects: &[Object]) -> Result<Self> {
        let tenant = Self { lab, domain };
        let head = format!("{{kind: Domain, name: {domain}, spec: {{defaultPolicy: {policy}}}}}\n");
        tenant.write(&head, objects)?;
        Ok(tenant)
    }

    /// Applies objects and waits until the hosts have programmed them.
    pub fn apply(&self, objects: &[Object]) -> Result<()> {
        self.write("", objects)
    }

    fn write(&self, head: &str, objects: &[Object]) -> Result<()> {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(head.as_bytes())?;
        for Object(fields) in objects {
            writeln!(file, "---\n{{domain: {}, {fields}}}", self.domain)?;
        }
        self.ctl("fab1", &format!("apply --wait -f {}", file.path().display()))
            .map(drop)
    }

    /// A host's API socket.
    #[must_use]
    pub fn socket(&self, host: &str) -> PathBuf {
        self.lab.host_folder(host).join("api.sock")
    }

    /// Runs `fabricctl` with space-separated arguments and returns its output.
    pub fn ctl(&self, host: &str, arguments: &str) -> Result<Vec<u8>> {
        let mut command = Command::new(self.lab.binaries()?.join("fabricctl"));
        command.env("FABRIC_API", format!("unix:{}", self.socket(host).display()));
        Ok(run(command.args(arguments.split_whitespace()))?.stdout)
    }

    /// The domain's endpoints, as a host lists them.
    pub fn endpoints(&self, host: &str) -> Result<Vec<Value>> {
        let list = self.ctl(host, &format!("get endpoints -d {} -o json", self.domain))?;
        Ok(serde_json::from_slice(&list)?)
    }

    /// The number of an endpoint's packets that a host dropped for a reason.
    pub fn dropped(&self, host: &str, nic: Nic, reason: &str) -> Result<u64> {
        let rows: Vec<Value> = serde_json::from_slice(&self.ctl(host, "drops -o json")?)?;
        rows.iter()
            .filter(|row| row["domain"] == self.domain && row["endpoint"] == nic.name && row["reason"] == reason)
            .map(|row| row["packets"].as_u64().context("no packet count"))
            .sum()
    }
}

/// A manifest document without its domain.
#[derive(Debug)]
pub struct Object(String);

/// An object of any kind.
#[must_use]
pub fn object(kind: &str, name: &str, spec: &str) -> Object {
    Object(format!(
        "kind: {kind}, name: {name}, spec: {{{}}}",
        spec.replace('\n', " ")
    ))
}

/// The network `lan`.
#[must_use]
pub fn lan(extra: &str) -> Object {
    object(
        "Network",
        "lan",
        &format!("subnets: [10.1.0.0/24, 'fd01::/64'], {extra}"),
    )
}

/// The network `back`.
#[must_use]
pub fn back() -> Object {
    object("Network", "back", "subnets: [10.2.0.0/24, 'fd02::/64']")
}

/// A router between `lan` and `back`.
#[must_use]
pub fn router(extra: &str) -> Object {
    object("Router", "core", &format!("networks: [lan, back], {extra}"))
}

/// A policy for all endpoints that allows all egress and has these ingress rules.
#[must_use]
pub fn ingress(rules: &str) -> Object {
    let spec = format!("appliesTo: {{}}, egress: [{{action: allow}}], ingress: [{rules}]");
    object("SecurityPolicy", "all", &spec)
}

/// An interface's identity. Number 11 in `lan` has 02:00:00:00:01:0b, 10.1.0.11 and fd01::b.
#[derive(Debug, Clone, Copy)]
pub struct Nic {
    /// The endpoint's name.
    pub name: &'static str,
    network: u8,
    number: u8,
}

impl Nic {
    /// An interface in `lan`.
    #[must_use]
    pub const fn lan(name: &'static str, number: u8) -> Self {
        Self {
            name,
            network: 1,
            number,
        }
    }

    /// An interface in `back`.
    #[must_use]
    pub const fn back(name: &'static str, number: u8) -> Self {
        Self {
            name,
            network: 2,
            number,
        }
    }

    /// Its MAC address.
    #[must_use]
    pub fn mac(self) -> [u8; 6] {
        [2, 0, 0, 0, self.network, self.number]
    }

    /// Its IPv4 and IPv6 address.
    #[must_use]
    pub fn addresses(self) -> [IpAddr; 2] {
        let ipv6 = Ipv6Addr::new(0xfd00 + u16::from(self.network), 0, 0, 0, 0, 0, 0, self.number.into());
        [[10, self.network, 0, self.number].into(), ipv6.into()]
    }

    /// The first address of each of its subnets.
    #[must_use]
    pub fn router_addresses(self) -> [IpAddr; 2] {
        Self { number: 1, ..self }.addresses()
    }

    /// Its MAC address with its IP address of the same family as `like`.
    #[must_use]
    pub fn frame_addresses(self, like: IpAddr) -> Addresses {
        Addresses {
            mac: self.mac(),
            ip: self.addresses()[usize::from(like.is_ipv6())],
        }
    }

    /// Its endpoint.
    #[must_use]
    pub fn endpoint(self, extra: &str) -> Object {
        let network = if self.network == 1 { "lan" } else { "back" };
        let ([ipv4, ipv6], mac) = (self.addresses(), mac_text(self.mac()));
        let spec = format!("network: {network}, mac: '{mac}', addresses: [{ipv4}, '{ipv6}'], {extra}");
        object("Endpoint", self.name, &spec)
    }
}
