//! The latencies of address failover, DHCP and CNI.

use std::io::{self, Write as _};
use std::mem::ManuallyDrop;
use std::net::UdpSocket;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::cni::Plugin;
use fabric_tests::deadline::DEADLINE;
use fabric_tests::dhcp::Client;
use fabric_tests::frame::{BROADCAST, ethernet};
use fabric_tests::lab::Lab;
use fabric_tests::tenant::{Nic, Tenant, back, lan, object, router};
use fabric_tests::vm::Vm;

use crate::change::now;
use crate::migration;

/// Keeps a client, at two packets a lease, below its limit of 100 packets a second.
const LEASE_INTERVAL: Duration = Duration::from_millis(22);
/// VRRP's master down interval with default settings.
const FAILOVER_INTERVAL: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Row {
    Migration,
    Failover,
    Dhcp,
    Cni,
}

pub(crate) fn measure(row: Row, id: String, rounds: usize, size: usize) -> Result<()> {
    // The caller removes the lab.
    let lab = ManuallyDrop::new(Lab {
        id,
        hosts: Vec::new(),
        workloads: Vec::new(),
    });
    match row {
        Row::Migration => migration::measure(&lab, rounds, size),
        Row::Failover => failover(&lab, rounds),
        Row::Dhcp => dhcp(&lab, rounds, size),
        Row::Cni => cni(&lab, rounds, size),
    }
}

fn failover(lab: &Lab, rounds: usize) -> Result<()> {
    const SHARED: [u8; 4] = [10, 1, 0, 100];
    let (one, two, far) = (Nic::lan("one", 11), Nic::lan("two", 12), Nic::back("far", 13));
    let allowed = "allowedAddresses: [10.1.0.100]";
    let objects = [
        lan(""),
        back(),
        router(""),
        one.endpoint(allowed),
        two.endpoint(allowed),
        far.endpoint(""),
    ];
    let tenant = Tenant::create(lab, "failover", "allow", &objects)?;
    let holders = [Vm::start(tenant, one, "fab1")?, Vm::start(tenant, two, "fab2")?];
    let client = Vm::start(tenant, far, "fab3")?;
    for (round, holder) in (0..=rounds).zip(holders.iter().cycle()) {
        holder.netns.ip("address add 10.1.0.100/32 dev eth0")?;
        let probe = [client.udp(far.addresses()[0], 0)?, holder.udp(SHARED.into(), 0)?];
        let mac = holder.nic.mac();
        let arp = [&[0, 1, 8, 0, 6, 4, 0, 1][..], &mac, &SHARED, &BROADCAST, &SHARED].concat();
        let time = recovery(holder, &vec![ethernet(mac, BROADCAST, 0x0806, &arp); 5], &[probe])?;
        // The first announcement has no previous holder to replace.
        if round > 0 {
            report("failover_ms", time)?;
        }
        sleep(FAILOVER_INTERVAL);
        holder.netns.ip("address delete 10.1.0.100/32 dev eth0")?;
    }
    Ok(())
}

fn dhcp(lab: &Lab, rounds: usize, leases: usize) -> Result<()> {
    let nic = Nic::lan("client", 11);
    let network = lan("dhcp: {enabled: true}, dns: {enabled: true}");
    let tenant = Tenant::create(lab, "dhcp", "deny", &[network, back(), router(""), nic.endpoint("")])?;
    let vm = Vm::start(tenant, nic, "fab1")?;
    let client = Client::new(&vm)?;
    for _ in 0..rounds {
        let times = (0..leases).map(|_| {
            sleep(LEASE_INTERVAL);
            timed(|| client.lease())
        });
        report("dhcp_ms", p99(times)?)?;
    }
    Ok(())
}

/// Each round adds containers equal to a fifth of `endpoints`. They stay until the round ends, and each round uses the
/// next host, so that the first three rounds cannot reuse an address.
fn cni(lab: &Lab, rounds: usize, endpoints: usize) -> Result<()> {
    let network = object("Network", "lan", "subnets: [10.1.0.0/16, 'fd01::/64']");
    let tenant = Tenant::create(lab, "cni", "allow", &[network, back(), router("")])?;
    let plugins = ["fab1", "fab2", "fab3"].map(|host| Plugin::new(tenant, host));
    let containers = |prefix: &str, count: usize| -> Result<Vec<_>> {
        (0..count)
            .map(|n| plugins[0].container(&format!("{prefix}{n}")))
            .collect()
    };
    let (resident, added) = (containers("r", endpoints)?, containers("a", endpoints.div_ceil(5))?);
    for (container, plugin) in resident.iter().zip(plugins.iter().cycle()) {
        plugin.call("ADD", Some(&container.name))?;
    }
    for plugin in plugins.iter().cycle().take(rounds) {
        let times = added
            .iter()
            .map(|container| timed(|| plugin.call("ADD", Some(&container.name))));
        report("cni_ms", p99(times)?)?;
        for container in &added {
            plugin.call("DEL", Some(&container.name))?;
        }
    }
    Ok(())
}

/// The time from a guest's announcement until the first socket of every pair has had a reply from the second.
pub(crate) fn recovery(vm: &Vm<'_>, announcement: &[Vec<u8>], probes: &[[UdpSocket; 2]]) -> Result<Duration> {
    for socket in probes.iter().flatten() {
        socket.set_nonblocking(true)?;
        while socket.recv(&mut [0]).is_ok() {}
    }
    let socket = vm.packet_socket()?;
    let began = now();
    for frame in announcement {
        (&socket).write_all(frame)?;
    }
    let mut pending: Vec<_> = probes.iter().collect();
    loop {
        pending.retain(|probe| round_trip(probe).is_err());
        if pending.is_empty() {
            return Ok(began.elapsed());
        }
        ensure!(began.elapsed() < DEADLINE, "{} flows did not recover", pending.len());
        sleep(PROBE_INTERVAL);
    }
}

pub(crate) fn round_trip([from, to]: &[UdpSocket; 2]) -> io::Result<()> {
    from.send_to(&[0], to.local_addr()?)?;
    let (_, source) = to.recv_from(&mut [0])?;
    to.send_to(&[0], source)?;
    from.recv(&mut [0]).map(drop)
}

pub(crate) fn report(name: &str, time: Duration) -> Result<()> {
    Ok(writeln!(io::stdout(), "{name} {:.3}", time.as_secs_f64() * 1e3)?)
}

fn timed<T>(action: impl FnOnce() -> Result<T>) -> Result<Duration> {
    let began = now();
    action()?;
    Ok(began.elapsed())
}

fn p99(times: impl Iterator<Item = Result<Duration>>) -> Result<Duration> {
    let mut times = times.collect::<Result<Vec<_>>>()?;
    times.sort();
    times.iter().nth_back(times.len() / 100).copied().context("no samples")
}
