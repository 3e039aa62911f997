//! keepalived fails over and preempts back, in both address families, for an on-link and a routed client.

use anyhow::{Context as _, Result};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::sandbox::{Sandbox, lacks};
use fabric_tests::scenario::{Step, step, tiered};
use fabric_tests::tenant::{Nic, Tenant, back, ingress, lan, router};
use fabric_tests::vm::{Vm, reaches, sysctl};

use super::{CLIENT, FAR, output};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("keepalived_fails_over_and_back", |lab| failover(lab, "vrrp", "", "")),
        step("keepalived_fails_over_and_back_with_a_virtual_mac", |lab| {
            failover(lab, "vmac", "use_vmac", VIRTUAL_MACS)
        }),
    ]
}

const PRIMARY: Nic = Nic::lan("primary", 2);
const BACKUP: Nic = Nic::lan("backup", 3);
const VIRTUAL: Nic = Nic::lan("virtual", 100);
const VIRTUAL_MACS: &str = "allowedMacs: ['00:00:5e:00:01:04', '00:00:5e:00:02:06']";

fn failover(lab: &Lab, domain: &str, option: &str, macs: &str) -> Result<()> {
    let allowed = format!("allowedAddresses: [10.1.0.100, 'fd01::64'], {macs}");
    let policy = ingress("{action: allow, protocol: 112}, {action: allow, protocol: tcp}");
    let objects = [
        lan(""),
        back(),
        router(""),
        policy,
        PRIMARY.endpoint(&allowed),
        BACKUP.endpoint(&allowed),
        CLIENT.endpoint(""),
        FAR.endpoint(""),
    ];
    let tenant = Tenant::create(lab, domain, "deny", &objects)?;
    let (primary, backup) = (Vm::start(tenant, PRIMARY, "fab1")?, Vm::start(tenant, BACKUP, "fab2")?);
    let clients = [Vm::start(tenant, CLIENT, "fab3")?, Vm::start(tenant, FAR, "fab3")?];
    // The on-link client must follow the announcement, not an expiry in its neighbour cache.
    for family in ["ipv4", "ipv6"] {
        sysctl(
            &clients[0].netns.name,
            &format!("{family}/neigh/eth0/delay_first_probe_time"),
            "600",
        )?;
    }
    let daemons = [keepalived(&primary, 200, option)?, keepalived(&backup, 100, option)?];
    let check = |phase: &str, master, other| {
        let logs = || daemons.iter().flat_map(Sandbox::log).collect::<Vec<_>>().join("\n");
        is_master(master, other, &clients).with_context(|| format!("{}\n{phase}", logs()))
    };
    check("election", &primary, &backup)?;
    for _ in 0..tiered(1, 5) {
        primary.hypervisor.ip("link set guest down")?;
        check("failover", &backup, &primary)?;
        primary.hypervisor.ip("link set guest up")?;
        check("preemption", &primary, &backup)?;
    }
    Ok(())
}

fn is_master(master: &Vm<'_>, other: &Vm<'_>, clients: &[Vm<'_>]) -> Result<()> {
    eventually(format!("{} gives up the addresses", other.nic.name), || {
        lacks(&output(&other.netns, "ip", "address")?, &["10.1.0.100/", "fd01::64/"])
    })?;
    // The routed client goes first, so that it cannot profit from the other's address resolution.
    clients
        .iter()
        .rev()
        .try_for_each(|client| reaches(&client.netns, &master.netns, &VIRTUAL.addresses()))
}

fn keepalived(vm: &Vm<'_>, priority: u8, option: &str) -> Result<Sandbox> {
    let instances = VIRTUAL.addresses().map(|address| {
        let id = if address.is_ipv4() { 4 } else { 6 };
        format!(
            "vrrp_instance ipv{id} {{
                version 3
                interface eth0
                virtual_router_id {id}
                priority {priority}
                advert_int 0.3
                {option}
                virtual_ipaddress {{
                    {address}
                }}
            }}\n"
        )
    });
    let script = "keepalived --dont-fork --vrrp --log-console --no-syslog";
    Sandbox::start(
        &vm.netns.name,
        &[("keepalived/keepalived.conf", &instances.concat())],
        script,
    )
}
