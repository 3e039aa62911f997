//! What a provider sets for a tenant: quotas, protected objects and an address pool.

use std::collections::BTreeSet;
use std::thread;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::flow::{End, connects};
use fabric_tests::lab::Lab;
use fabric_tests::netns::Netns;
use fabric_tests::sandbox::contains;

use super::shell::{DENIED, Shell};
use super::{document, manifest};

const REFUSED: i32 = 65;

/// Attaches an endpoint to a new namespace on fab1.
pub(super) fn attach(lab: &Lab, domain: &str, endpoint: &str) -> Result<Netns> {
    let netns = Netns::make(lab.netns(&format!("{domain}-{endpoint}")))?;
    Shell::root(lab)?.ok(&format!("endpoint attach {domain}/{endpoint} --netns {}", netns.name))?;
    Ok(netns)
}

/// Whether `e0` of a [`manifest`] can connect to `e1`.
pub(super) fn is_connected(ends: &[Netns; 2]) -> Result<bool> {
    let [from, to] = ends.each_ref().map(|it| End {
        netns: it.name.clone(),
        address: [10, 2, 0, 3].into(),
    });
    connects(&from, &to)
}

fn gateway(domain: &str, third_byte: u8) -> String {
    let spec = format!(
        "router: core, mode: nat, nodes: [fab2], interface: ext0, nextHops: [198.18.{third_byte}.1], \
         snatAddresses: [198.18.{third_byte}.2], addressPool: [198.18.{third_byte}.4/31]"
    );
    document("Router", domain, "core", "networks: [lan]") + &document("Gateway", domain, "out", &spec)
}

pub(super) fn quotas(lab: &Lab) -> Result<()> {
    let (root, editor) = (Shell::root(lab)?, Shell::user(lab, "quinn --role editor -d capped")?);
    let domain = |quota| {
        document(
            "Domain",
            "capped",
            "capped",
            &format!("defaultPolicy: allow, quota: {{{quota}}}"),
        )
    };
    root.apply(&(manifest("capped", 2, "web") + &gateway("capped", 1)))?;
    root.apply(&domain(
        "networks: 1, endpoints: 2, rules: 1, loadBalancerPorts: 1, floatingIPs: 0, connections: 100",
    ))?;
    let balancer = "addresses: [10.2.9.9], ports: [{port: 1}, {port: 2}], backends: {selector: {}}";
    for (kind, spec, resource) in [
        ("Network", "subnets: [10.3.0.0/24]", "networks"),
        ("Endpoint", "network: lan", "endpoints"),
        (
            "SecurityPolicy",
            "appliesTo: {}, ingress: [{action: deny}], egress: [{action: deny}]",
            "rules",
        ),
        ("LoadBalancer", balancer, "loadBalancerPorts"),
        ("FloatingIP", "gateway: out", "floatingIPs"),
    ] {
        editor.write("m.yaml", document(kind, "capped", "more", spec))?;
        editor.exits(REFUSED, "apply -f m.yaml", &["quota", resource])?;
    }
    let isolation = "appliesTo: {}, ingress: [{action: deny}], egress: [{action: deny}]";
    for (shell, spec, code) in [
        (&editor, isolation, REFUSED),
        (&root, &isolation.replacen("deny", "allow", 1), REFUSED),
        (&root, isolation, 0),
    ] {
        shell.write("m.yaml", document("SecurityPolicy", "capped", "isolation", spec))?;
        shell.exits(code, "apply --dry-run --owner platform -f m.yaml", &[])?;
    }
    editor.write("m.yaml", domain("networks: 9"))?;
    editor.exits(DENIED, "apply -f m.yaml", &["spec.quota"])?;
    // A tenant's own manifest does not state the quota.
    editor.apply(&manifest("capped", 2, "web"))?;
    editor.exits(0, "describe domain capped", &["USED", "LIMIT"])?;
    let metrics = api::get(&lab.host_folder("fab1").join("api.sock"), "/metrics", DEADLINE)?;
    contains(
        &metrics,
        &[r#"fabric_domain_quota_used{domain="capped",resource="endpoints"} 2"#],
    )?;

    let ends = [attach(lab, "capped", "e0")?, attach(lab, "capped", "e1")?];
    ensure!(is_connected(&ends)?);
    root.apply(&domain("endpoints: 1, connections: 0"))?;
    ensure!(!is_connected(&ends)?);
    root.exits(0, "drops", &["connection_quota"])?;
    editor
        .apply(&document("Endpoint", "capped", "e0", "network: lan, labels: {app: db}"))
        .context("over the quota")?;
    Ok(())
}

pub(super) fn protected(lab: &Lab) -> Result<()> {
    let (root, editor) = (Shell::root(lab)?, Shell::user(lab, "paula --role editor -d guarded")?);
    let own = manifest("guarded", 2, "web");
    root.apply(&own)?;
    let start = root.json("get endpoint guarded/e1")?["version"]
        .as_str()
        .context("no version")?
        .to_owned();
    let ends = [attach(lab, "guarded", "e0")?, attach(lab, "guarded", "e1")?];
    let policy = |name, fields| document("SecurityPolicy", "guarded", name, &format!("appliesTo: {{}}, {fields}"));
    let set = |cidr| document("AddressSet", "guarded", "safe", &format!("cidrs: [{cidr}]"));
    let chain = |fields| {
        let steps = "[{function: builtin/dscp-mark, config: {dscp: 8}}]";
        document(
            "Chain",
            "guarded",
            "mark",
            &format!("appliesTo: {{}}, direction: egress, steps: {steps}, {fields}"),
        )
    };
    root.apply(
        &(set("192.0.2.0/24")
            + &policy(
                "guard",
                "protected: true, priority: 0, egress: [{action: allow, to: {addressSets: [safe]}}, {action: deny}]",
            )
            + &chain("protected: true")),
    )?;
    for refused in [
        policy("guard", "egress: [{action: allow}]"),
        policy("guard", "protected: true, egress: [{action: allow}]"),
        policy("mine", "protected: true, egress: [{action: allow}]"),
        chain(""),
        set("0.0.0.0/0"),
    ] {
        editor.write("m.yaml", refused)?;
        editor.exits(DENIED, "apply -f m.yaml", &["protected"])?;
    }
    for object in [
        "securitypolicy guarded/guard",
        "chain guarded/mark",
        "addressset guarded/safe --cascade",
    ] {
        editor.exits(DENIED, &format!("delete {object}"), &["protected"])?;
    }
    editor.apply(&policy("mine", "priority: 65535, egress: [{action: allow}]"))?;
    ensure!(!is_connected(&ends)?, "outranked");
    editor.ok(&format!("rollback -d guarded --to {start}"))?;
    editor.write("m.yaml", own)?;
    editor.ok("apply --prune --wait -f m.yaml")?;
    editor.lists("securitypolicies", &["guarded/guard"])?;
    editor.lists("chains", &["guarded/mark"])?;
    ensure!(!is_connected(&ends)?, "removed");
    root.ok("delete securitypolicy guarded/guard")?;
    eventually("the admin's deletion applies", || {
        is_connected(&ends)?.then_some(()).context("denied")
    })
}

pub(super) fn self_service(lab: &Lab) -> Result<()> {
    let editor = Shell::user(lab, "selma --role editor -d pooled")?;
    Shell::root(lab)?.apply(&(manifest("pooled", 2, "web") + &gateway("pooled", 2)))?;
    let floating = |name, fields| document("FloatingIP", "pooled", name, &format!("gateway: out, {fields}"));
    let address = || anyhow::Ok(editor.json("get floatingip pooled/www")?["spec"]["address"].take());
    editor.apply(&floating("www", "endpoint: e0"))?;
    let chosen = address()?;
    editor.apply(&floating("www", "endpoint: e1"))?;
    ensure!(address()? == chosen, "the address has changed");
    let other = if chosen == "198.18.2.4" {
        "198.18.2.5"
    } else {
        "198.18.2.4"
    };
    let balancer = |address| {
        let spec = format!("addresses: [{address}], ports: [{{port: 80}}], backends: {{selector: {{}}}}");
        document("LoadBalancer", "pooled", "web", &spec)
    };
    editor.apply(&balancer(other))?;
    for (refused, cause) in [
        (floating("more", ""), "no free address"),
        (floating("more", "address: 198.18.2.9"), "pool"),
        (floating("more", "address: 198.18.1.4"), "pool"),
        (balancer("198.18.1.4"), "pool"),
    ] {
        editor.write("m.yaml", refused)?;
        editor.exits(REFUSED, "apply -f m.yaml", &[cause])?;
    }
    editor.ok("delete floatingip pooled/www")?;
    editor.apply(&floating("more", ""))?;
    editor.write("m.yaml", floating("more", "innerAddress: 10.2.7.7"))?;
    editor
        .exits(0, "apply -f m.yaml", &["no endpoint lists 10.2.7.7"])
        .map(drop)
}

pub(super) fn concurrent_allocation(lab: &Lab) -> Result<()> {
    let root = Shell::root(lab)?;
    root.apply(&(manifest("racing", 0, "web") + &gateway("racing", 3).replace("4/31", "32/27")))?;
    thread::scope(|scope| {
        let writers = ["fab1", "fab2"].map(|host| {
            let manifest = String::from_iter(
                (0..14).map(|n| document("FloatingIP", "racing", &format!("{host}-{n}"), "gateway: out")),
            );
            scope.spawn(move || lab.must_apply(host, &manifest))
        });
        writers
            .into_iter()
            .try_for_each(|it| it.join().ok().context("a writer panicked")?)
    })?;
    let all = root.json("get floatingips -d racing")?;
    let addresses = BTreeSet::from_iter(
        all.as_array()
            .context("no list")?
            .iter()
            .map(|it| it["spec"]["address"].as_str()),
    );
    ensure!(addresses.len() == 28, "{addresses:?}");
    Ok(())
}
