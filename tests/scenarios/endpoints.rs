//! Moving endpoints, reusing the addresses of deleted endpoints, and restarting VMs.

use std::net::{IpAddr, UdpSocket};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::{eventually, within};
use fabric_tests::flow::{End, tcp};
use fabric_tests::frame::{Addresses, udp};
use fabric_tests::inject::{ipv4, links, single_object};
use fabric_tests::lab::{Lab, Underlay, parse_mac};
use fabric_tests::machine::Machine;
use fabric_tests::netns::{Netns, command, inside, run};
use fabric_tests::scenario::{on_lab, progress, step};

const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
/// The timeout for a deleted endpoint's address to become free: a hold-down time, plus every host's confirmation.
const ADDRESS_RELEASE_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn main() -> ExitCode {
    on_lab(
        "endpoints",
        3,
        Underlay::Ipv4,
        vec![
            step("failed_move_leaves_the_endpoint_in_place", moves),
            step("addresses_of_deleted_endpoints_are_reused_on_other_hosts", reuse),
            step("restarted_vm_is_reattached", restart),
        ],
    )
}

/// Attaches an endpoint to a namespace, without checking the exit code.
fn attach(lab: &Lab, host: &str, endpoint: &str, netns: &Netns) -> Result<std::process::Output> {
    lab.try_ctl(host, &["endpoint", "attach", endpoint, "--netns", &netns.name])
}

fn moves(lab: &Lab) -> Result<()> {
    let manifest = "{kind: Endpoint, domain: red, name: mover, spec: {network: lan, addresses: [10.0.0.70]}}";
    lab.must_apply("fab1", manifest)?;
    let (origin, away) = (Netns::make(lab.netns("mover"))?, Netns::make(lab.netns("away"))?);
    ensure!(attach(lab, "fab1", "red/mover", &origin)?.status.success());
    let address: IpAddr = "10.0.0.70".parse()?;
    let end = |netns: &Netns| End {
        netns: netns.name.clone(),
        address,
    };
    let other = End::of(lab.workload("red-web-2")?, address);
    tcp(&other, &end(&origin), 1000)?;

    progress("move into a namespace that already has an eth0");
    run(command(&away.name, "ip").args(["link", "add", "eth0", "type", "veth", "peer", "name", "eth1"]))?;
    let refused = attach(lab, "fab2", "red/mover", &away)?;
    let words = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(refused.status.code() == Some(1), "{refused:?}");
    ensure!(words.contains("stays where it is") && words.contains("eth0"), "{words}");
    for host in HOSTS {
        let object = single_object(lab.json(host, &["get", "endpoint", "mover", "-d", "red"])?)?;
        ensure!(object["status"].to_string().contains("fab1"), "{host}: {object}");
    }
    tcp(&other, &end(&origin), 1000)?;

    progress("concurrent failing moves are all refused");
    std::thread::scope(|scope| {
        let tries = [(); 12].map(|()| scope.spawn(|| attach(lab, "fab2", "red/mover", &away)));
        for refused in tries {
            let refused = refused.join().ok().context("the thread")??;
            // Refused (1), or a temporary failure (75).
            ensure!(matches!(refused.status.code(), Some(1 | 75)), "{refused:?}");
        }
        anyhow::Ok(())
    })?;
    tcp(&other, &end(&origin), 1000)?;

    progress("move into a suitable namespace");
    run(command(&away.name, "ip").args(["link", "del", "eth0"]))?;
    let moved = attach(lab, "fab2", "red/mover", &away)?;
    let stderr = String::from_utf8_lossy(&moved.stderr);
    ensure!(
        moved.status.success() && stderr.contains("moved from fab1") && stderr.contains(&origin.name),
        "{moved:?}"
    );
    tcp(&other, &end(&away), 1000)?;
    eventually("the interface is removed from the old namespace", || {
        let links = run(command(&origin.name, "ip").args(["-o", "link", "show"]))?;
        ensure!(!String::from_utf8_lossy(&links.stdout).contains("eth0"));
        Ok(())
    })?;

    progress("delete warns about the attached workload");
    let response = lab.json("fab3", &["delete", "endpoint", "mover", "-d", "red"])?;
    let warning = response["warnings"][0].as_str().unwrap_or_default();
    ensure!(
        warning.contains("Endpoint red/mover on fab2") && warning.contains(&away.name),
        "{response}"
    );
    eventually("the interface is removed from the namespace", || {
        let links = run(command(&away.name, "ip").args(["-o", "link", "show"]))?;
        ensure!(!String::from_utf8_lossy(&links.stdout).contains("eth0"));
        Ok(())
    })
}

/// Exhausts a small subnet on each host in turn, deleting the endpoints in between.
fn reuse(lab: &Lab) -> Result<()> {
    lab.must_apply(
        "fab1",
        "{kind: Network, domain: red, name: few, spec: {subnets: [10.77.0.0/29]}}",
    )?;
    for (round, host) in HOSTS.into_iter().enumerate() {
        progress(format!("all addresses on {host}"));
        let mut made = Vec::new();
        for number in 0..5 {
            let name = format!("few-{round}-{number}");
            let manifest = format!("{{kind: Endpoint, domain: red, name: {name}, spec: {{network: few}}}}");
            lab.must_apply("fab1", &manifest)?;
            let netns = Netns::make(lab.netns(&name))?;
            within(ADDRESS_RELEASE_TIMEOUT, format!("{name} gets an address"), || {
                let tried = attach(lab, host, &format!("red/{name}"), &netns)?;
                ensure!(tried.status.success(), "{}", String::from_utf8_lossy(&tried.stderr));
                Ok(())
            })?;
            made.push((name, netns));
        }
        for (name, _) in &made {
            lab.ctl(host, &["endpoint", "detach", &format!("red/{name}")])?;
            lab.ctl("fab1", &["delete", "endpoint", name, "-d", "red"])?;
        }
    }
    lab.ctl("fab1", &["delete", "network", "few", "-d", "red"])
}

/// Port of the datagrams between the machine and a workload.
const PORT: u16 = 4242;

/// Each start of the VM creates a new tap with the same name.
fn restart(lab: &Lab) -> Result<()> {
    lab.must_apply(
        "fab2",
        "{kind: Endpoint, domain: red, name: vm-2, spec: {network: lan, addresses: [10.0.0.71]}}",
    )?;
    let object = single_object(lab.json("fab1", &["get", "endpoint", "vm-2", "-d", "red"])?)?;
    let own = Addresses {
        mac: parse_mac(object["spec"]["mac"].as_str().context("a MAC address")?)?,
        ip: "10.0.0.71".parse()?,
    };
    let other = lab.workload("red-web-2")?;
    let socket = inside(&other.netns, || Ok(UdpSocket::bind(("0.0.0.0", PORT))?))?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut machine = Machine::new(lab.netns("fab1"), "vm2")?;
    machine.start()?;
    let index = index(lab)?;
    lab.ctl("fab1", &["endpoint", "attach", "red/vm-2", "--interface", "vm2"])?;
    check_round_trip(&machine, own, ipv4(other), &socket)?;

    progress("another domain cannot attach the same interface");
    lab.must_apply(
        "fab1",
        "{kind: Endpoint, domain: blue, name: vm-2, spec: {network: lan}}",
    )?;
    let refused = lab.try_ctl("fab1", &["endpoint", "attach", "blue/vm-2", "--interface", "vm2"])?;
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(
        !refused.status.success() && why.contains("carries endpoint red/vm-2 already"),
        "{why}"
    );
    lab.ctl("fab1", &["delete", "endpoint", "vm-2", "-d", "blue"])?;

    progress("killed");
    machine.kill()?;
    eventually("the endpoint waits for its interface", || {
        let object = single_object(lab.json("fab1", &["get", "endpoint", "vm-2", "-d", "red"])?)?;
        ensure!(object["status"].to_string().contains("PortWaiting"), "{object}");
        Ok(())
    })?;

    progress("started again, with another interface of the name");
    machine.start()?;
    ensure!(self::index(lab)? != index, "the index is the same");
    check_round_trip(&machine, own, ipv4(other), &socket)?;

    progress("killed and started at once");
    machine.start()?;
    check_round_trip(&machine, own, ipv4(other), &socket)?;
    lab.ctl("fab1", &["endpoint", "detach", "red/vm-2"])?;
    lab.ctl("fab1", &["delete", "endpoint", "vm-2", "-d", "red"])
}

/// The index of the machine's interface.
fn index(lab: &Lab) -> Result<u64> {
    eventually("the machine has its interface", || {
        let links = links(&lab.netns("fab1"))?;
        let link = links.iter().find(|link| link["ifname"] == "vm2").context("no vm2")?;
        link["ifindex"].as_u64().context("no index")
    })
}

/// Checks a UDP round trip from the VM to the workload.
fn check_round_trip(machine: &Machine, own: Addresses, other: Addresses, socket: &UdpSocket) -> Result<()> {
    eventually("a UDP round trip from the VM", || {
        machine.send(&udp(own, other, PORT)?)?;
        let mut datagram = [0; 64];
        let (length, from) = socket.recv_from(&mut datagram)?;
        ensure!(from.ip() == own.ip, "from {from}");
        socket.send_to(&datagram[..length], from)?;
        let answer = machine.receive()?.context("no answer")?;
        // Skip the Ethernet, IPv4 and UDP headers. QEMU pads short frames, so only a prefix is compared.
        let payload = answer.get(42..).unwrap_or_default();
        ensure!(
            answer.starts_with(&own.mac) && payload.starts_with(&datagram[..length]),
            "unexpected frame: {answer:02x?}"
        );
        Ok(())
    })
}
