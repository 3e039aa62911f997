//! Conditions of real hosts: policy routing, a full disk, another VXLAN network, a VPN underlay, 1:1 NAT and
//! renumbering.

use std::net::UdpSocket;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::{DEADLINE, eventually, within};
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::netns::{inside, output, run};
use fabric_tests::scenario::{on, step};
use fabric_tests::{api, flow};
use serde_json::Value;
use tun_rs::DeviceBuilder;

use crate::tenants::manifest;

/// Each host with its own tunnel address and its peer's.
const HOSTS: [(&str, &str, &str); 2] = [
    ("fab1", "198.18.1.1", "198.18.2.1"),
    ("fab2", "198.18.2.1", "198.18.1.1"),
];

pub(crate) fn main() -> ExitCode {
    let steps = vec![
        step("tunnels_follow_ip_rules", ip_rule),
        step("only_a_configured_route_mtu_limits_tunnels", route_mtu),
        step("the_store_recovers_from_a_full_disk", full_disk),
        step("another_vxlan_network_keeps_its_port", other_vxlan),
        step("unicast_and_broadcast_cross_a_vpn", vpn),
        step("a_host_behind_nat_has_tunnels", nat),
        step("a_renumbered_host_keeps_its_tunnels", renumber),
        step("encrypted_tunnels_cross_nat_and_follow_renumbering", encrypted),
    ];
    on("hosts", || Lab::pair("hosts", Underlay::Routed), steps)
}

fn ip_rule(lab: &Lab) -> Result<()> {
    ip(
        lab,
        "fab1",
        &format!("link add alt type veth peer name alt netns {}", lab.netns("fab2")),
    )?;
    for (host, _, peer) in HOSTS {
        ip(
            lab,
            host,
            &format!("link set alt addrgenmode none; link set alt up; route add {peer} dev alt table 100"),
        )?;
    }
    let sent = || {
        let links: Value = serde_json::from_str(&output(&lab.netns("fab1"), "ip -s -j link show alt")?)?;
        links[0]["stats64"]["tx"]["bytes"].as_u64().context("no counter")
    };
    for verb in ["add", "delete", "add", "delete"] {
        for (host, ..) in HOSTS {
            ip(lab, host, &format!("rule {verb} priority 100 table 100"))?;
        }
        // Shorter than the interval of the periodic route lookup.
        within(Duration::from_secs(5), format!("ip rule {verb}"), || {
            let before = sent()?;
            forwards(lab)?;
            ensure!(
                (sent()? - before > 1 << 20) == (verb == "add"),
                "traffic takes the old path"
            );
            Ok(())
        })?;
    }
    ip(lab, "fab1", "link delete alt")
}

fn route_mtu(lab: &Lab) -> Result<()> {
    let full_size = |netns, to| output(&lab.netns(netns), &format!("ping -c 1 -W 0.3 -M do -s 1402 {to}")).is_ok();
    ip(lab, "underlay", "route add 198.18.2.1 dev fab2 mtu lock 1400")?;
    ensure!(!full_size("fab1", "198.18.2.1"));
    ip(lab, "underlay", "route delete 198.18.2.1")?;
    ip(lab, "fab1", "route add default via 198.18.1.254 mtu 1450 table 101")?;
    for (verb, passes) in [("add", false), ("delete", true)] {
        ip(lab, "fab1", &format!("rule {verb} priority 101 table 101"))?;
        eventually(format!("ip rule {verb}"), || {
            ip(lab, "red-web-1", "route flush cache")?;
            ensure!(full_size("red-web-1", "10.0.0.12") == passes);
            Ok(())
        })?;
    }
    let route = output(&lab.netns("fab1"), "ip route get 198.18.2.1")?;
    ensure!(route.contains("mtu 1400"), "no learned MTU: {route}");
    ip(lab, "fab1", "route flush cache")
}

fn full_disk(lab: &Lab) -> Result<()> {
    let write = |host, domain: &str| {
        api::apply(
            &lab.host_folder(host).join("api.sock"),
            &manifest(domain, 200, "web"),
            DEADLINE,
        )
    };
    let disk = SmallDisk::mount(lab)?;
    eventually("a write before", || write("fab2", "before"))?;
    let filler = disk.data.join("filler");
    ensure!(fs::write(&filler, vec![0; 25 << 20]).is_err(), "the disk is not full");
    let refused = (0..10)
        .map(|n| format!("full-{n}"))
        .find(|it| write("fab2", it).is_err());
    let refused = refused.context("no write was refused")?;
    write("fab1", "meanwhile")?;
    forwards(lab)?;
    ensure!(
        lab.json("fab2", &["status"])?.to_string().contains("store-failed"),
        "no alarm"
    );

    fs::remove_file(filler)?;
    eventually("a write afterwards", || write("fab2", "after"))?;
    let objects = lab.converged_objects(&["fab2", "fab1"])?;
    ensure!(!objects.to_string().contains(&refused), "a refused write took effect");
    // Without its peer, the node has only its own store.
    lab.sh(&["cut", "fab2"])?;
    drop(disk);
    let stored = lab.objects("fab2");
    lab.sh(&["heal"])?;
    ensure!(stored? == objects, "the store lacks objects after a restart");
    Ok(())
}

fn other_vxlan(lab: &Lab) -> Result<()> {
    for (n, (host, own, peer)) in (1..).zip(HOSTS) {
        lab.sh(&["stop", host])?;
        run(lab
            .program(host, "fabric-node")
            .args(["purge", "--config"])
            .arg(lab.host_folder(host).join("config.toml")))?;
        ip(
            lab,
            host,
            &format!("link add other up type vxlan id 4096 dstport 4789 local {own} remote {peer}"),
        )?;
        ip(lab, host, &format!("address add 172.30.0.{n}/24 dev other"))?;
        lab.sh(&["start", host])?;
        lab.sh(&["attach", host, &format!("red/web-{n}")])?;
    }
    let result = forwards(lab).and_then(|()| ping(lab, "fab1", "172.30.0.2"));
    HOSTS
        .iter()
        .try_for_each(|(host, ..)| ip(lab, host, "link delete other"))?;
    result
}

/// Like WireGuard's interface, a tun device has no Ethernet header.
fn vpn(lab: &Lab) -> Result<()> {
    let mut ends = Vec::new();
    // fab2 starts on the VPN, and fab1 moves to it while it runs.
    lab.sh(&["stop", "fab2"])?;
    for (host, own, _) in HOSTS {
        ends.push(Arc::new(inside(&lab.netns(host), || {
            Ok(DeviceBuilder::new().name("vpn0").build_sync()?)
        })?));
        ip(
            lab,
            host,
            &format!("address flush dev eth0; address add {own}/16 dev vpn0; link set vpn0 mtu 1420 up"),
        )?;
    }
    lab.sh(&["start", "fab2"])?;
    for (from, to) in ends.iter().cloned().zip(ends.iter().rev().cloned()) {
        let mut packet = [0; 1500];
        // Ends when the devices are deleted.
        thread::spawn(move || while from.recv(&mut packet).and_then(|n| to.send(&packet[..n])).is_ok() {});
    }
    let result = forwards(lab);
    for (n, (host, own, _)) in (1..).zip(HOSTS) {
        ip(
            lab,
            host,
            &format!("link delete vpn0; address add {own}/24 dev eth0; route add default via 198.18.{n}.254"),
        )?;
    }
    result?;
    forwards(lab).context("back on Ethernet, without a restart")
}

fn nat(lab: &Lab) -> Result<()> {
    const RULES: &str = "table ip cloud {
        chain inward { type filter hook prerouting priority raw; ip daddr 198.18.2.1 ip daddr set 172.31.0.2; };
        chain outward { type filter hook postrouting priority 0; ip saddr 172.31.0.2 ip saddr set 198.18.2.1; }; }";
    lab.sh(&["stop", "fab2"])?;
    ip(
        lab,
        "fab2",
        "address flush dev eth0; address add 172.31.0.2/24 dev eth0; route add default via 172.31.0.1",
    )?;
    ip(lab, "underlay", "address add 172.31.0.1/24 dev fab2")?;
    output(&lab.netns("underlay"), &format!("nft {RULES}"))?;
    let path = lab.host_folder("fab2").join("config.toml");
    let config = fs::read_to_string(&path)?.replace("198.18.2.1", "172.31.0.2");
    fs::write(path, config.replace("[mesh]", "[mesh]\nadvertise = ['198.18.2.1']"))?;
    lab.sh(&["start", "fab2"])?;
    lab.must_apply("fab2", &manifest("cloud", 1, "web"))?;
    eventually("replication", || lab.ctl("fab1", &["get", "domain", "cloud"]))?;
    forwards(lab)
}

fn renumber(lab: &Lab) -> Result<()> {
    let path = lab.host_folder("fab1").join("config.toml");
    fs::write(&path, fs::read_to_string(&path)?.replace("198.18.1.1", "0.0.0.0"))?;
    lab.sh(&["stop", "fab1"])?;
    lab.sh(&["start", "fab1"])?;
    replace_address(lab, "198.18.1.7")?;
    forwards(lab)
}

/// Gives fab1 another address. The router must forget the old one, or tunnels would still work with it for a while.
fn replace_address(lab: &Lab, address: &str) -> Result<()> {
    let commands =
        format!("address flush dev eth0; address add {address}/24 dev eth0; route add default via 198.18.1.254");
    ip(lab, "fab1", &commands)?;
    ip(lab, "underlay", "neighbour flush dev fab1")
}

/// fab2 is behind 1:1 NAT, and then behind NAT that changes its ports and admits only replies.
fn encrypted(lab: &Lab) -> Result<()> {
    const MASQUERADE: &str = "flush table ip cloud; table ip home {
        chain outward { type nat hook postrouting priority 100; ip saddr 172.31.0.2 ip protocol udp snat to 198.18.2.1:40000-40100; }; }";
    lab.must_apply(
        "fab1",
        "{kind: Domain, name: red, spec: {defaultPolicy: allow, encryption: required}}",
    )?;
    lab.ctl("fab1", &["encryption", "status", "--wait"])?;
    forwards(lab)?;
    replace_address(lab, "198.18.1.8")?;
    forwards(lab)?;
    output(&lab.netns("underlay"), &format!("nft {MASQUERADE}"))?;
    forwards(lab)?;
    lab.ctl("fab1", &["encryption", "rotate", "--wait"])?;
    forwards(lab)
}

/// Broadcasts, TCP and UDP pass between the hosts' workloads.
fn forwards(lab: &Lab) -> Result<()> {
    ping(lab, "red-web-1", "10.0.0.12")?;
    ping(lab, "red-web-1", "fd00::12")?;
    let bind = |name| inside(&lab.netns(name), || Ok(UdpSocket::bind("0.0.0.0:7000")?));
    let (sender, receiver) = (bind("red-web-1")?, bind("red-web-2")?);
    sender.set_broadcast(true)?;
    receiver.set_read_timeout(Some(Duration::from_millis(300)))?;
    eventually("broadcast", || {
        sender.send_to(b"x", "10.0.0.255:7000")?;
        Ok(receiver.recv(&mut [0])?)
    })?;
    flow::check_connectivity(lab.workload("red-web-1")?, lab.workload("red-web-2")?)
}

fn ping(lab: &Lab, from: &str, to: &str) -> Result<()> {
    eventually("ping", || output(&lab.netns(from), &format!("ping -c 1 -W 0.3 {to}"))).map(drop)
}

/// Runs `ip` commands that are separated by semicolons.
fn ip(lab: &Lab, host: &str, commands: &str) -> Result<()> {
    commands
        .split(';')
        .try_for_each(|it| output(&lab.netns(host), &format!("ip {it}")).map(drop))
}

/// The data directory of fab2 on a 24 MiB file system. Dropping it kills the daemon and restarts it on a copy.
struct SmallDisk<'a> {
    lab: &'a Lab,
    data: PathBuf,
}

impl<'a> SmallDisk<'a> {
    fn mount(lab: &'a Lab) -> Result<Self> {
        let disk = Self {
            lab,
            data: lab.host_folder("fab2").join("data"),
        };
        disk.swap("mount -t tmpfs -o size=24m,mode=0700 disk data")?;
        Ok(disk)
    }

    fn swap(&self, command: &str) -> Result<()> {
        self.lab.sh(&["kill", "fab2"])?;
        let script = format!("cp -a data copy; {command}; cp -a copy/. data; rm -r copy");
        run(Command::new("sh")
            .args(["-ec", &script])
            .current_dir(self.lab.host_folder("fab2")))?;
        self.lab.sh(&["start", "fab2"])
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.swap("umount data") {
            eprintln!("    restoring {}: {error:#}", self.data.display());
        }
    }
}
