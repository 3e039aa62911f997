//! Container runtime cases beyond ADD and DEL: crashes, unsupported options, a full subnet, and the netavark plugin.

use std::collections::BTreeSet;
use std::io::{Seek as _, Write as _};
use std::thread;

use anyhow::{Result, ensure};
use fabric_tests::cni::Plugin;
use fabric_tests::deadline::eventually;
use fabric_tests::fault::Stopped;
use fabric_tests::lab::Lab;
use fabric_tests::netns::command;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Tenant, lan, object};
use fabric_tests::vm::{Vm, reaches};
use serde_json::{Value, json};

use super::cni::{add, has_containers, routed};
use super::dns::dig;
use super::{CLIENT, FAR, without_fab3};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("container_that_ends_without_del_frees_its_address", crash),
        step("cni_refuses_what_it_cannot_honour_and_names_the_field", refusals),
        step("what_a_runtime_changes_in_a_container_stays", runtime_changes),
        step("cni_status_reports_a_full_subnet", full_subnet),
        step("concurrent_containers_get_different_addresses", concurrent),
        step("an_attach_that_waits_for_the_anchors_delays_no_other_write", slow_claim),
        step(
            "an_address_that_is_assigned_during_an_attach_is_not_allocated",
            taken_meanwhile,
        ),
        step("netavark_plugin_connects_and_names_a_container", netavark),
    ]
}

fn runtime_changes(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "runtime")?;
    let plugin = Plugin::new(tenant, "fab3");
    let ((container, _), (plain, _)) = (add(&plugin, "vm")?, add(&plugin, "plain")?);
    for change in [
        "link set eth0 down",
        "link set eth0 name nic mtu 1300 address 02:00:00:00:99:99",
        "address flush nic",
        "link add eth0 type bridge",
    ] {
        container.ip(change)?;
    }
    let show = |netns| super::output(netns, "ip", "address");
    let changed = show(&container)?;
    without_fab3(lab, || Ok(()))?;
    // The daemon sets all ports of the domain up before it adds one.
    let _later = add(&plugin, "later")?;
    contains(&show(&container)?, &[&changed])?;
    tenant.apply(&[lan("dns: {enabled: true}, mtu: 1400")])?;
    eventually("the network's new MTU", || {
        contains(&show(&plain)?, &["mtu 1400"])?;
        contains(&show(&container)?, &[&changed.replace("mtu 1300", "mtu 1400")])
    })
}

fn crash(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "crash")?;
    let far = Vm::start(tenant, FAR, "fab2")?;
    let plugin = Plugin::new(tenant, "fab3");
    let fixed = plugin.with("runtimeConfig", json!({"ips": ["10.1.0.77/24"]}));
    // The fixed address comes first, because an automatic one can be any that is free.
    let ((first, _), (survivor, addresses)) = (add(&fixed, "first")?, add(&plugin, "survivor")?);
    drop(first);
    has_containers(tenant, &[&survivor])?;
    let (second, _) = add(&fixed, "second")?;
    // As in a power cut, the daemon does not see the container end.
    without_fab3(lab, || {
        drop(second);
        Ok(())
    })?;
    has_containers(tenant, &[&survivor])?;
    let (third, _) = add(&fixed, "third")?;
    reaches(&far.netns, &third, &["10.1.0.77".parse()?])?;
    reaches(&far.netns, &survivor, &addresses)
}

fn refusals(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "unfit")?;
    let plugin = Plugin::new(tenant, "fab1");
    let container = plugin.container("one")?;
    for (key, value, text) in [
        (
            "runtimeConfig",
            json!({"bandwidth": {"ingressRate": 8_000_000}}),
            "bandwidth",
        ),
        ("runtimeConfig", json!({"ips": 5}), "runtimeConfig.ips"),
        ("domain", json!(["a"]), "domain"),
        ("labels", json!("app=web"), "labels"),
    ] {
        let error = plugin
            .with(key, value)
            .call("ADD", Some(&container.name))
            .err()
            .map(|it| it.to_string());
        contains(&error.unwrap_or_default(), &[text])?;
    }
    has_containers(tenant, &[])
}

fn full_subnet(lab: &Lab) -> Result<()> {
    let tenant = Tenant::create(
        lab,
        "full",
        "allow",
        &[object("Network", "lan", "subnets: [10.1.0.0/29]")],
    )?;
    let plugin = Plugin::new(tenant, "fab1");
    let mut containers = Vec::new();
    for number in 0..5 {
        plugin.call("STATUS", None)?;
        containers.push(add(&plugin, &number.to_string())?);
    }
    ensure!(plugin.error("STATUS", None)? == 50);
    containers.pop();
    eventually("a free address", || plugin.call("STATUS", None)).map(drop)
}

/// In the second round, all prefer the same address, which the host still holds.
fn concurrent(lab: &Lab) -> Result<()> {
    let tenant = Tenant::create(
        lab,
        "burst",
        "allow",
        &[object("Network", "lan", "subnets: [10.1.0.0/29]")],
    )?;
    let plugin = &Plugin::new(tenant, "fab1");
    for round in ["a", "b"] {
        let added = thread::scope(|scope| {
            let adding = [1, 2, 3, 4, 5].map(|n| scope.spawn(move || add(plugin, &format!("{round}{n}"))));
            Result::<Vec<_>>::from_iter(adding.map(|thread| thread.join().expect("no panic")))
        })?;
        ensure!(
            BTreeSet::from_iter(added.iter().map(|(_, addresses)| addresses)).len() == 5,
            "{added:?}"
        );
        for (container, _) in &added {
            plugin.call("DEL", Some(&container.name))?;
        }
    }
    Ok(())
}

fn slow_claim(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "patient")?;
    let plugin = Plugin::new(tenant, "fab1");
    let container = plugin.container("one")?;
    thread::scope(|scope| {
        let anchors = [Stopped::daemon(lab, "fab2")?, Stopped::daemon(lab, "fab3")?];
        let adding = scope.spawn(|| plugin.call("ADD", Some(&container.name)));
        has_containers(tenant, &[&container])?;
        for object in ["endpoint patient/far", "router patient/core"] {
            tenant.ctl("fab1", &format!("delete {object}"))?;
        }
        drop(anchors);
        // If the deletions had waited for it, it would have failed by now.
        adding.join().expect("no panic").map(drop)
    })
}

fn taken_meanwhile(lab: &Lab) -> Result<()> {
    let tenant = Tenant::create(
        lab,
        "rival",
        "allow",
        &[object("Network", "lan", "subnets: [10.1.0.0/29]")],
    )?;
    let plugin = Plugin::new(tenant, "fab1");
    let container = plugin.container("one")?;
    let all = "network: lan, addresses: [10.1.0.2, 10.1.0.3, 10.1.0.4, 10.1.0.5, 10.1.0.6]";
    let mut manifest = tempfile::NamedTempFile::new()?;
    write!(
        manifest,
        "{{kind: Endpoint, domain: rival, name: fixed, spec: {{{all}}}}}"
    )?;
    thread::scope(|scope| {
        let anchors = [Stopped::daemon(lab, "fab2")?, Stopped::daemon(lab, "fab3")?];
        let adding = scope.spawn(|| plugin.call("ADD", Some(&container.name)));
        has_containers(tenant, &[&container])?;
        tenant.ctl("fab1", &format!("apply -f {}", manifest.path().display()))?;
        drop(anchors);
        contains(
            &format!("{:?}", adding.join().expect("no panic")),
            &["no address of 10.1.0.0/29 is free"],
        )
    })
}

/// Calls the `fabric-netavark` plugin directly. `tests/runtimes` tests it under the real netavark.
fn netavark(lab: &Lab) -> Result<()> {
    let tenant = routed(lab, "podman5")?;
    tenant.apply(&[CLIENT.endpoint("")])?;
    let client = Vm::start(tenant, CLIENT, "fab2")?;
    let container = Plugin::new(tenant, "fab1").container("one")?;
    let call = |arguments: &[&str], input: &Value| -> Result<Value> {
        let mut file = tempfile::tempfile()?;
        write!(file, "{input}")?;
        file.rewind()?;
        let program = lab.binaries()?.join("fabric-netavark");
        let output = command(&lab.netns("fab1"), &program.to_string_lossy())
            .args(arguments)
            .stdin(file)
            .output()?;
        let result: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        ensure!(output.status.success() == result["error"].is_null(), "{output:?}");
        Ok(result)
    };
    contains(
        &call(&["create"], &json!({"name": "web"}))?["error"].to_string(),
        &["domain"],
    )?;
    let api = format!("unix:{}", tenant.socket("fab1").display());
    let options = json!({"domain": "podman5", "network": "lan", "api": api});
    let network = call(&["create"], &json!({"name": "web", "options": options}))?;
    let input = json!({
        "container_id": container.name, "container_name": "shop", "network": network,
        "network_options": {"interface_name": "eth0", "aliases": ["www"], "static_ips": ["10.1.0.77"]},
    });
    let path = format!("/run/netns/{}", container.name);
    let status = call(&["setup", &path], &input)?;
    ensure!(
        status["interfaces"]["eth0"]["subnets"][0] == json!({"ipnet": "10.1.0.77/24", "gateway": "10.1.0.1"}),
        "{status}"
    );
    reaches(&client.netns, &container, &["10.1.0.77".parse()?])?;
    for name in ["shop", "www"] {
        eventually(name, || {
            dig(
                &client,
                &format!("@10.1.0.1 {name}.podman5.internal"),
                &["IN A 10.1.0.77 "],
            )
        })?;
    }
    for _ in 0..2 {
        ensure!(call(&["teardown", &path], &input)?.is_null());
    }
    has_containers(tenant, &[])
}
