//! An appliance: a stateful nftables firewall on a Linux bridge.

use anyhow::{Context as _, Result};
use fabric_tests::netns::{Netns, command, output, run};
use fabric_tests::tenant::{Tenant, object};
use fabric_tests::vm::sysctl;
use serde_json::Value;

pub(super) const DENIED: u16 = 23;
pub(super) const REJECTED: u16 = 24;

/// Connections may only start at `in`, so a reply that reaches the wrong port or instance is dropped.
const RULES: &str = r#"
table bridge firewall {
    chain ports { type filter hook prerouting priority -300; iifname "in" meta mark set 1; }
}
table inet firewall {
    counter replies {}
    chain forward {
        type filter hook forward priority 0; policy drop;
        udp dport 23 drop
        meta mark 1 ct state new,established ct direction original accept
        meta mark 0 ct state established ct direction reply counter name replies accept
    }
}"#;

pub(crate) struct Firewall {
    pub(super) netns: Netns,
}

impl Firewall {
    /// Its endpoints are `NAME-in` and `NAME-out`. The name must be unique in the lab.
    pub(crate) fn start(tenant: Tenant<'_>, name: &str, host: &str) -> Result<Self> {
        let netns = Netns::make(tenant.lab.netns(name))?;
        sysctl(&netns.name, "ipv6/conf/default/addr_gen_mode", "1")?;
        netns.ip("link add br0 up type bridge mcast_snooping 0 nf_call_iptables 1 nf_call_ip6tables 1")?;
        run(command(&netns.name, "nft").arg(RULES))?;
        // A connection that moves back from another instance has sequence numbers beyond its old entry's window.
        sysctl(&netns.name, "netfilter/nf_conntrack_tcp_be_liberal", "1")?;
        for side in ["in", "out"] {
            let (port, outer) = (format!("{name}-{side}"), tenant.lab.netns(host));
            tenant.apply(&[object("Endpoint", &port, "network: lan")])?;
            netns.ip(&format!(
                "link add name {side} up master br0 type veth peer name {port} netns {outer}"
            ))?;
            output(&outer, &format!("ip link set {port} up"))?;
            tenant.ctl(
                host,
                &format!("endpoint attach {}/{port} --interface {port}", tenant.domain),
            )?;
        }
        let reject = format!(
            "table netdev early {{ chain ports {{ type filter hook ingress device in priority 0; udp dport {REJECTED} reject; }}; }}"
        );
        run(command(&netns.name, "nft").arg(reject))?;
        Ok(Self { netns })
    }

    /// The number of reply packets that it has forwarded.
    pub(super) fn replies(&self) -> Result<u64> {
        let list: Value = serde_json::from_str(&output(&self.netns.name, "nft -j list counters")?)?;
        list["nftables"][1]["counter"]["packets"].as_u64().context("no counter")
    }
}
