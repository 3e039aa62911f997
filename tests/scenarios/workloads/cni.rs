//! `fabric-cni`, under Podman and called directly.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::cni::Plugin;
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::{Netns, command, run};
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{Step, step, tiered};
use fabric_tests::tenant::{Tenant, back, ingress, lan, object, router};
use fabric_tests::vm::{Vm, reaches};
use serde_json::{Value, json};

use super::{FAR, output, without_fab3};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("cni_connects_a_podman_container", podman),
        step("cni_supports_every_version", versions),
        step("cni_reports_errors_and_leaves_nothing_behind", errors),
        step("cni_check_notices_damage_and_del_still_succeeds", check),
        step("cni_gc_removes_only_its_own_stale_endpoints", gc),
        step("a_rollback_leaves_containers_alone", rollback),
        step("cni_gives_a_second_interface_its_routes", second_interface),
        step("cni_reuses_addresses_while_a_member_is_down", churn),
    ]
}

pub(super) fn routed<'a>(lab: &'a Lab, domain: &'a str) -> Result<Tenant<'a>> {
    let network = lan("dns: {enabled: true}");
    Tenant::create(lab, domain, "allow", &[network, back(), router(""), FAR.endpoint("")])
}

/// Starts a container, and returns it with the addresses of the result.
pub(super) fn add(plugin: &Plugin<'_>, name: &str) -> Result<(Netns, Vec<IpAddr>)> {
    let container = plugin.container(name)?;
    let result = plugin.call("ADD", Some(&container.name))?;
    let address = |ip: &Value| ip["address"].as_str()?.split_once('/')?.0.parse().ok();
    let addresses: Vec<_> = result["ips"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(address)
        .collect();
    ensure!(!addresses.is_empty(), "no addresses in {result}");
    Ok((container, addresses))
}

/// Waits until fab1 lists endpoints for exactly these containers.
pub(super) fn has_containers(tenant: Tenant<'_>, expected: &[&Netns]) -> Result<()> {
    eventually("the containers' endpoints", || {
        let endpoints = tenant.endpoints("fab1")?;
        let ids: Vec<_> = endpoints
            .iter()
            .filter_map(|endpoint| endpoint["spec"]["container"]["id"].as_str())
            .collect();
        let complete = expected.iter().all(|container| ids.contains(&&*container.name));
        ensure!(complete && ids.len() == expected.len(), "{ids:?}");
        Ok(())
    })
}

fn podman(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "podman")?;
    tenant.apply(&[ingress(
        "{action: allow, from: {selector: {matchLabels: {app: web}}}}, {action: deny}",
    )])?;
    let _far = Vm::start(tenant, FAR, "fab2")?;
    let plugin = Plugin::new(tenant, "fab1").with("labels", json!({"app": "web"}));
    let plugin = plugin.with("capabilities", json!({"aliases": true}));
    let script = "cat /etc/resolv.conf; /busybox ip a; /busybox ping -4 -c 1 -w 20 far; /busybox ping -6 -c 1 -w 20 far
        /busybox ping -4 -c 1 -w 20 shop_web; until /busybox ping -6 -c 1 -w 20 www; do /busybox sleep 0.1; done";
    contains(
        &podman_run(lab, &plugin, script)?,
        &[
            "nameserver 10.1.0.1\n",
            "search podman.internal",
            "10.1.0.77/24",
            "02:00:00:00:00:77",
        ],
    )?;
    has_containers(tenant, &[])
}

/// Runs a script in a BusyBox container on fab1. Podman's configuration and storage are temporary.
fn podman_run(lab: &Lab, plugin: &Plugin<'_>, script: &str) -> Result<String> {
    let folder = tempfile::tempdir()?;
    let (path, binaries) = (folder.path().display(), lab.binaries()?);
    fs::create_dir(format!("{path}/rootfs"))?;
    fs::copy("/bin/busybox", format!("{path}/rootfs/busybox"))?;
    let list = json!({"cniVersion": "1.0.0", "name": "fabric", "plugins": [plugin.config]});
    fs::write(format!("{path}/fabric.conflist"), list.to_string())?;
    let config = format!(
        "[containers]
        default_ulimits = ['nofile=1024:1024', 'nproc=1024:1024']
        [engine]
        cgroup_manager = 'cgroupfs'
        events_logger = 'none'
        lock_type = 'file'
        runtime = 'runc'
        [network]
        network_backend = 'cni'
        network_config_dir = '{path}'
        cni_plugin_dirs = [{binaries:?}]"
    );
    fs::write(format!("{path}/containers.toml"), config)?;
    let arguments = format!(
        "--root {path}/root --runroot {path}/run --tmpdir {path}/tmp --storage-driver vfs run --rm --timeout 60
        --name shop_web --network-alias www --ip 10.1.0.77 --mac-address 02:00:00:00:00:77
        --cgroups no-conmon --cap-add NET_RAW --network fabric --rootfs {path}/rootfs /busybox sh -ec"
    );
    let mut podman = command(&lab.netns("fab1"), "podman");
    podman.env("CONTAINERS_CONF", format!("{path}/containers.toml"));
    Ok(String::from_utf8(
        run(podman.args(arguments.split_whitespace()).arg(script))?.stdout,
    )?)
}

fn versions(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "versions")?;
    let plugin = Plugin::new(tenant, "fab1");
    let versions = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];
    contains(
        &plugin.call("VERSION", None)?["supportedVersions"].to_string(),
        &versions,
    )?;
    plugin.call("STATUS", None)?;
    let container = plugin.container("one")?;
    for version in versions {
        let plugin = plugin.with("cniVersion", version);
        let result = plugin.call("ADD", Some(&container.name))?;
        describes(&result, version, &container).with_context(|| result.to_string())?;
        has_containers(tenant, &[&container])?;
        for _ in 0..2 {
            plugin.call("DEL", Some(&container.name))?;
            lacks(&output(&container, "ip", "link")?, &["eth0"])?;
        }
    }
    has_containers(tenant, &[])
}

/// Checks the result of ADD against the container's interface.
fn describes(result: &Value, version: &str, container: &Netns) -> Result<()> {
    ensure!(result["cniVersion"] == version);
    let actual = output(container, "ip", "address show eth0")?;
    for (index, gateway) in ["10.1.0.1", "fd01::1"].into_iter().enumerate() {
        let ip = &result["ips"][index];
        let interface = &result["interfaces"][serde_json::from_value::<usize>(ip["interface"].clone())?];
        ensure!(ip["gateway"] == gateway);
        ensure!(ip["version"].is_string() == version.starts_with("0."));
        ensure!(interface["name"] == "eth0" && interface["sandbox"] == format!("/run/netns/{}", container.name));
        for value in [&ip["address"], &interface["mac"]] {
            contains(&actual, &[value.as_str().context("no address")?])?;
        }
    }
    contains(&result["routes"].to_string(), &["0.0.0.0/0", "::/0"])
}

fn errors(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "errors")?;
    let plugin = Plugin::new(tenant, "fab1");
    let container = plugin.container("one")?;
    let id = Some(&*container.name);
    let no_daemon = plugin.with("api", format!("unix:{}", tenant.socket("absent").display()));
    // The codes are those of the CNI specification.
    ensure!(plugin.with("cniVersion", "9.0.0").error("ADD", id)? == 1);
    ensure!(plugin.error("ADD", None)? == 4);
    ensure!(plugin.error("UNKNOWN", id)? == 4);
    ensure!(matches!(plugin.with("domain", Value::Null).error("ADD", id)?, 6 | 7));
    ensure!(plugin.with("network", "absent").error("ADD", id)? == 7);
    ensure!(no_daemon.error("ADD", id)? == 11);
    ensure!(no_daemon.error("STATUS", None)? == 50);
    plugin.error("ADD", Some(&lab.netns("absent")))?;
    container.ip("link add eth0 type bridge")?;
    plugin.error("ADD", id)?;
    has_containers(tenant, &[])
}

fn check(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "check")?;
    let plugin = Plugin::new(tenant, "fab1");
    for (name, damage) in [("link", "link delete eth0"), ("address", "-4 address flush eth0")] {
        let container = plugin.container(name)?;
        let id = container.name.clone();
        let plugin = plugin.with("prevResult", plugin.call("ADD", Some(&id))?);
        plugin.call("CHECK", Some(&id))?;
        // The daemon may repair the interface before CHECK looks.
        eventually(damage, || {
            container.ip(damage)?;
            plugin.error("CHECK", Some(&id))
        })?;
        drop(container);
        plugin.call("DEL", Some(&id))?;
    }
    has_containers(tenant, &[])
}

fn gc(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "gc")?;
    let plugin = Plugin::new(tenant, "fab1");
    let far = Vm::start(tenant, FAR, "fab1")?;
    let ((valid, addresses), (stale, _)) = (add(&plugin, "valid")?, add(&plugin, "stale")?);
    let (other_node, _) = add(&Plugin::new(tenant, "fab2"), "node")?;
    let (other_network, _) = add(&plugin.with("name", "other"), "network")?;
    has_containers(tenant, &[&valid, &stale, &other_node, &other_network])?;
    let attachments = json!([{"containerID": valid.name, "ifname": "eth0"}]);
    plugin.with("cni.dev/valid-attachments", attachments).call("GC", None)?;
    has_containers(tenant, &[&valid, &other_node, &other_network])?;
    reaches(&far.netns, &valid, &addresses)
}

fn rollback(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "rollback")?;
    let plugin = Plugin::new(tenant, "fab1");
    let (old, _) = add(&plugin, "old")?;
    tenant.apply(&[ingress("{action: allow}")])?;
    let policy = lab.json("fab1", &["get", "policy", "all", "-d", "rollback"])?;
    let before = policy["version"].as_str().context("no version")?;
    plugin.call("DEL", Some(&old.name))?;
    let (new, _) = add(&plugin, "new")?;
    tenant.apply(&[ingress("{action: deny}")])?;
    contains(
        &String::from_utf8(tenant.ctl("fab1", &format!("rollback -d rollback --to {before}"))?)?,
        &["configured"],
    )?;
    has_containers(tenant, &[&new])
}

fn second_interface(lab: &Lab) -> Result<()> {
    let objects = [
        object("Network", "lan", "subnets: [10.3.0.0/24, 'fd03::/64'], dns: true"),
        object("Router", "core", "networks: [lan]"),
    ];
    let first = Plugin::new(Tenant::create(lab, "first", "allow", &objects)?, "fab1");
    let ((container, _), (peer, addresses)) = (add(&first, "both")?, add(&first, "peer")?);
    let tenant = routed(lab, "second")?;
    let far = Vm::start(tenant, FAR, "fab2")?;
    let mut second = Plugin::new(tenant, "fab1");
    second.interface = "net1";
    second.call("ADD", Some(&container.name))?;
    reaches(&container, &far.netns, &FAR.addresses())?;
    for outside in ["203.0.113.1", "2001:db8::1"] {
        contains(
            &output(&container, "ip", &format!("route get {outside}"))?,
            &["dev eth0"],
        )?;
    }
    // For this container only, the first network's resolver also resolves the second domain's names.
    let far_name = output(&container, "dig", "-r +short @10.3.0.1 far.second.internal")?;
    ensure!(far_name == "10.2.0.13", "{far_name}");
    contains(&output(&peer, "dig", "-r @10.3.0.1 far.second.internal")?, &["REFUSED"])?;
    second.call("DEL", Some(&container.name))?;
    reaches(&container, &peer, &addresses)?;

    second.call("ADD", Some(&container.name))?;
    first.call("DEL", Some(&container.name))?;
    ["203.0.113.1", "2001:db8::1"].iter().try_for_each(|outside| {
        contains(
            &output(&container, "ip", &format!("route get {outside}"))?,
            &["dev net1"],
        )
    })
}

/// Adds and deletes more containers than a /28 has endpoint addresses (13). A node is down meanwhile, so no address can
/// be released.
fn churn(lab: &Lab) -> Result<()> {
    let tenant = Tenant::create(
        lab,
        "churn",
        "allow",
        &[object("Network", "lan", "subnets: [10.1.0.0/28]")],
    )?;
    let (peer, addresses) = add(&Plugin::new(tenant, "fab2"), "peer")?;
    let plugin = Plugin::new(tenant, "fab1");
    without_fab3(lab, || {
        lab.wait_peer(&["fab1", "fab2"], "fab3", "dead")?;
        for n in 0..tiered(20, 200) {
            let (container, _) = add(&plugin, &n.to_string())?;
            reaches(&container, &peer, &addresses).with_context(|| {
                let state = [(&container, "address show eth0"), (&peer, "neighbour")];
                format!("{:?}", state.map(|(netns, arguments)| output(netns, "ip", arguments)))
            })?;
            plugin.call("DEL", Some(&container.name))?;
        }
        has_containers(tenant, &[&peer])
    })
}
