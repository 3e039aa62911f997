//! Interfaces as hypervisors set them up: with tunnel offloads, and with libvirt's qdiscs.

use anyhow::{Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::flow::{End, tcp};
use fabric_tests::lab::Lab;
use fabric_tests::netns::{Netns, output};
use fabric_tests::sandbox::{Sandbox, contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Tenant, lan};
use fabric_tests::vm::{Vm, configure, reaches};

use super::{CLIENT, SERVER};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("tap_with_every_offload_receives_bulk_tcp", offloads),
        step("ingress_qdisc_is_refused_and_a_root_qdisc_is_honoured", qdiscs),
    ]
}

fn pair<'a>(lab: &'a Lab, domain: &'a str) -> Result<(Tenant<'a>, Vm<'a>)> {
    let tenant = Tenant::create(
        lab,
        domain,
        "allow",
        &[lan(""), CLIENT.endpoint(""), SERVER.endpoint("")],
    )?;
    Ok((tenant, Vm::start(tenant, SERVER, "fab2")?))
}

fn transfer(client: &Netns, server: &Netns, bytes: usize) -> Result<()> {
    reaches(client, server, &SERVER.addresses())?;
    let end = |netns: &Netns, address| End {
        netns: netns.name.clone(),
        address,
    };
    let mut families = CLIENT.addresses().into_iter().zip(SERVER.addresses());
    families.try_for_each(|(from, to)| tcp(&end(client, from), &end(server, to), bytes))
}

fn offloads(lab: &Lab) -> Result<()> {
    let (tenant, server) = pair(lab, "qemu")?;
    let (host, guest) = (lab.netns("fab1"), Netns::make(lab.netns("qemu-client"))?);
    output(&host, "ip tuntap add qemu0 mode tap vnet_hdr")?;
    output(&host, "ip link set qemu0 up")?;
    guest.ip("tuntap add eth0 mode tap vnet_hdr")?;
    configure(&guest, CLIENT)?;
    tenant.ctl("fab1", "endpoint attach qemu/client --interface qemu0")?;
    // The sandbox hides `/run/netns`.
    let namespace = std::fs::File::open(format!("/run/netns/{}", guest.name))?;
    nix::fcntl::fcntl(&namespace, nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::empty()))?;
    let script = format!("python3 /etc/relay.py {}", std::os::fd::AsRawFd::as_raw_fd(&namespace));
    let relay = Sandbox::start(&host, &[("relay.py", include_str!("tap_relay.py"))], &script)?;
    relay.logs(&["ready"])?;
    let transferred = transfer(&guest, &server.netns, 2 << 20);
    lacks(&relay.log()?, &["refused"])?;
    transferred
}

fn qdiscs(lab: &Lab) -> Result<()> {
    let (tenant, server) = pair(lab, "shaped")?;
    let (host, client) = (lab.netns("fab1"), Vm::start(tenant, CLIENT, "fab1")?);
    let tc =
        |command: &str, qdisc: &str| output(&host, &format!("tc -s -j qdisc {command} dev {} {qdisc}", client.tap));
    // Adding an ingress qdisc must fail, because Fabric's eBPF hook would bypass any rate limit set on it.
    contains(&format!("{:?}", tc("add", "ingress")), &["Exclusivity flag on"])?;
    tc("add", "root tbf rate 100mbit burst 100k latency 1s")?;
    eventually("traffic passes the qdisc", || {
        transfer(&client.netns, &server.netns, 1 << 20)?;
        let statistics: serde_json::Value = serde_json::from_str(&tc("show", "root")?)?;
        ensure!(statistics[0]["bytes"].as_u64() > Some(2 << 20), "{statistics}");
        Ok(())
    })?;

    output(&host, "ip tuntap add limited0 mode tap")?;
    output(&host, "tc qdisc add dev limited0 ingress")?;
    tenant.ctl("fab1", "endpoint detach shaped/client")?;
    let attached = tenant.ctl("fab1", "endpoint attach shaped/client --interface limited0");
    contains(&format!("{attached:?}"), &["has an ingress qdisc"])
}
