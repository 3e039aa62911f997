//! The limits of the editor role, and the lifetime of certificates.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::Netns;
use fabric_tests::sandbox::{contains, lacks};

use super::shell::{DENIED, Shell};
use super::{document, manifest};

const PINNED: &str = "network: lan, allowedHosts: [fab1]";
const NODE_PORT: &str = "addresses: [10.1.0.99], ports: [{port: 22, nodePort: 22}], backends: {selector: {}}";

pub(super) fn apply(lab: &Lab) -> Result<()> {
    let editor = Shell::user(lab, "erin --role editor -d shop,unborn")?;
    Shell::root(lab)?.apply(&manifest("shop", 0, "web"))?;
    editor.apply(&manifest("shop", 1, "web"))?;
    let network = |extra| document("Network", "shop", "back", &format!("subnets: [10.3.0.0/24], {extra}"));
    for (refused, cause) in [
        (network("vni: 4711"), "spec.vni"),
        (network("multicastRate: 9000"), "spec.multicastRate"),
        (
            network("dns: {enabled: true, forwarders: [192.0.2.1]}"),
            "spec.dns.forwarders",
        ),
        (document("Endpoint", "shop", "e0", PINNED), "spec.allowedHosts"),
        (
            document("LoadBalancer", "shop", "ssh", NODE_PORT),
            "spec.ports.nodePort",
        ),
        (
            document(
                "Endpoint",
                "shop",
                "e0",
                "network: lan, binding: {node: fab1, interface: tap0}",
            ),
            "spec.binding",
        ),
        (
            document("Gateway", "shop", "out", "router: core, mode: host"),
            "gateways",
        ),
        (
            document("Domain", "shop", "shop", "encapsulation: geneve"),
            "spec.encapsulation",
        ),
        (
            document("Domain", "shop", "shop", "encryption: required"),
            "spec.encryption",
        ),
        (manifest("unborn", 0, "web"), "the set of domains"),
        (manifest("blue", 0, "web"), "may not change"),
    ] {
        editor.write(
            "m.yaml",
            document("Endpoint", "shop", "allowed", "network: lan") + &refused,
        )?;
        editor.exits(DENIED, "apply -f m.yaml", &[cause])?;
    }
    editor.lists("all", &["shop", "shop/lan", "shop/e0"])
}

pub(super) fn indirect(lab: &Lab) -> Result<()> {
    let (root, editor) = (Shell::root(lab)?, Shell::user(lab, "emil --role editor -d mill")?);
    let rollback = |name| -> Result<String> {
        let object = root.json(&format!("get endpoint mill/{name}"))?;
        Ok(format!(
            "rollback -d mill --to {}",
            object["version"].as_str().context("no version")?
        ))
    };
    let pinned = document("Endpoint", "mill", "pinned", PINNED);
    root.apply(&manifest("mill", 1, "web"))?;
    root.apply(&pinned)?;
    let (before_pin, after_pin) = (rollback("e0")?, rollback("pinned")?);
    editor.write("m.yaml", manifest("mill", 0, "web"))?;
    for line in [
        "delete endpoint mill/pinned",
        "delete network mill/lan --cascade",
        "delete domain mill --cascade",
        "apply --prune -f m.yaml",
        &before_pin,
    ] {
        editor.exits(DENIED, line, &["only an admin"])?;
    }
    editor.write("all.yaml", manifest("mill", 1, "web"))?;
    editor.exits(DENIED, "delete -f all.yaml --cascade", &["only an admin"])?;
    editor.write("m.yaml", manifest("mill", 0, "web") + &pinned)?;
    for line in ["delete endpoint mill/e0", "apply --prune -f m.yaml"] {
        editor.lists("endpoints", &["mill/e0", "mill/pinned"])?;
        editor.ok(line)?;
        editor.lists("endpoints", &["mill/pinned"])?;
        editor.ok(&after_pin)?;
    }
    root.apply(&document("Endpoint", "mill", "pinned", "network: lan"))?;
    editor.exits(DENIED, &after_pin, &["spec.allowedHosts"]).map(drop)
}

pub(super) fn revoke(lab: &Lab) -> Result<()> {
    let (admin, mut old) = (
        Shell::user(lab, "alma")?,
        Shell::user(lab, "rita --role editor -d red")?,
    );
    let role = || -> Result<Vec<_>> {
        let users = admin.json("user list")?;
        let users = users.as_array().context("no list")?.iter();
        Ok(users
            .filter(|it| it["name"] == "rita")
            .map(|it| it["role"].clone())
            .collect())
    };
    eventually("fab2 lists the user", || admin.exits(0, "user list", &["rita"]))?;
    ensure!(role()? == ["editor"]);
    old.lists("domains", &["red"])?;
    admin.ok("user revoke rita")?;
    old.exits(DENIED, "get domains", &["revoked"])?;
    ensure!(role()?.is_empty());
    let mut new = Shell::user(lab, "rita --role viewer -d blue")?;
    for address in ["192.0.2.1", "192.0.2.2"] {
        (old, new) = (old.via(address), new.via(address));
        eventually("the new certificate works", || new.lists("domains", &["blue"]))?;
        old.exits(DENIED, "get domains", &["revoked"])?;
    }
    ensure!(role()? == ["viewer"]);
    ensure!(!admin.ok("status")?.contains("unknown-kinds"));
    let texts = ["no domain bleu", "earlier certificate", "get all"];
    Shell::root(lab)?
        .exits(0, "user create rita --role Viewer -d bleu", &texts)
        .map(drop)
}

pub(super) fn renew(lab: &Lab) -> Result<()> {
    let (root, viewer) = (
        Shell::root(lab)?,
        Shell::user(lab, "vera --role viewer -d red --ttl 1s")?,
    );
    eventually("the certificate expires", || {
        viewer.exits(DENIED, "get domains", &["expired", "user renew"])
    })?;
    // Another user's certificate makes the anchor delete expired records.
    root.exits(
        0,
        "user create newton",
        &["admin of all domains", "warning: newton is a new user"],
    )?;
    for line in [
        "user renew vera --out user.pem",
        "user create vera --out user.pem --force",
    ] {
        let text = root.exits(0, line, &["viewer of red"])?;
        ensure!(!text.contains("warning"), "{text}");
    }
    root.exits(0, "--identity user.pem get domains", &["identity user.pem is ignored"])?;
    root.ok("user create vera --role editor -d blue")?;
    root.exits(0, "user renew vera --force", &["editor of blue"])?;
    root.ok("user revoke vera")?;
    root.exits(1, "user renew vera --force", &["unknown or revoked"])?;
    root.exits(1, "user revoke vera", &[])?;
    root.exits(0, "user create vera --force", &["editor of blue"]).map(drop)
}

pub(super) fn open_connection(lab: &Lab) -> Result<()> {
    let viewer = Shell::user(lab, "wanda --role viewer -d red --ttl 5s")?;
    let mut watch = viewer
        .fabricctl("get domains -w")?
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let ended = eventually("the watch ends with its certificate", || {
        watch.try_wait()?.context("it runs")
    });
    watch.kill()?;
    watch.wait()?;
    ensure!(ended?.code() == Some(DENIED));
    Ok(())
}

/// fab2 revokes the user while it is cut off from the anchor, which has just renewed the certificate.
pub(super) fn revoke_in_partition(lab: &Lab) -> Result<()> {
    let admin = Shell::root(lab)?;
    admin.ok("user create paula --role viewer -d red --out first.pem")?;
    eventually("fab2 lists the user", || {
        contains(&lab.json("fab2", &["user", "list"])?.to_string(), &["paula"])
    })?;
    lab.sh(&["cut", "fab1"])?;
    let outcome = admin
        .ok("user renew paula --out user.pem")
        .and_then(|_| lab.try_ctl("fab2", &["user", "revoke", "paula"]));
    lab.sh(&["heal"])?;
    outcome?;
    let renewed = admin.via("192.0.2.1");
    eventually("the renewed certificate is revoked too", || {
        renewed.exits(DENIED, "get domains", &["revoked"])
    })?;
    lacks(&Shell::root(lab)?.ok("user list")?, &["paula"])
}

pub(super) fn revoke_during_capture(lab: &Lab) -> Result<()> {
    let (root, editor) = (Shell::root(lab)?, Shell::user(lab, "carl --role editor -d tapped")?);
    let workload = Netns::make(lab.netns("tapped"))?;
    root.apply(&manifest("tapped", 1, "web"))?;
    root.ok(&format!("endpoint attach tapped/e0 --netns {}", workload.name))?;
    lab.converged(&["fab1", "fab2"])?;
    let mut capture = editor.fabricctl("capture tapped/e0 -w out.pcapng --duration 300s")?;
    let mut capture = capture.stderr(Stdio::piped()).spawn()?;
    let (mut messages, mut started) = (BufReader::new(capture.stderr.take().context("no pipe")?), String::new());
    messages.read_line(&mut started)?;
    let ended = contains(&started, &["capturing"])
        .and_then(|()| root.ok("user revoke carl"))
        .and_then(|_| eventually("the capture ends", || capture.try_wait()?.context("it runs")));
    capture.kill()?;
    ensure!(!capture.wait()?.success(), "the incomplete capture counts as a success");
    ended.and(root.ok("endpoint detach tapped/e0")).map(drop)
}

pub(super) fn reused_name(lab: &Lab) -> Result<()> {
    let root = Shell::root(lab)?;
    root.apply(&manifest("reused", 1, "secret"))?;
    let version = root.json("get endpoint reused/e0")?["version"].take();
    let version = version.as_str().context("no version")?;
    root.ok("delete domain reused --cascade")?;
    root.apply(&manifest("reused", 1, "web"))?;
    let editor = Shell::user(lab, "nina --role editor -d reused")?;
    let history = eventually("fab2 has the new objects", || {
        editor.exits(0, "history -d reused -o json", &["web"])
    })?;
    ensure!(!history.contains("secret"), "{history}");
    for line in ["diff -d reused --at", "rollback -d reused --dry-run --to"] {
        editor.exits(DENIED, &format!("{line} {version}"), &["only an admin"])?;
    }
    root.exits(0, &format!("diff -d reused --at {version}"), &["secret"])
        .map(drop)
}

/// A prefix that the domain routes would draw the host's own traffic, such as that to its name server.
pub(super) fn host_routes(lab: &Lab) -> Result<()> {
    let (root, editor) = (Shell::root(lab)?, Shell::user(lab, "hugo --role editor -d hosted")?);
    let router = |spec: &str| document("Router", "hosted", "core", spec);
    let network = |name, subnets: &str| document("Network", "hosted", name, &format!("subnets: [{subnets}]"));
    root.apply(&(manifest("hosted", 2, "web") + &router("networks: [lan]")))?;
    root.ok("endpoint attach hosted/e0 --host")?;
    editor.apply(&network("apart", "10.50.0.0/24"))?;
    for refused in [
        router("networks: [lan], routes: [{prefix: 10.50.0.0/16, via: [10.2.0.3]}]"),
        router("networks: [lan, apart]"),
        network("lan", "10.2.0.0/16, 10.51.0.0/24"),
        document("Endpoint", "hosted", "e0", "network: apart"),
    ] {
        editor.write("m.yaml", refused)?;
        editor.exits(DENIED, "apply --dry-run -f m.yaml", &["host port"])?;
    }
    editor.apply(&router(
        "networks: [lan], routes: [{prefix: 10.50.0.0/16, blackhole: true}]",
    ))?;
    root.ok("endpoint detach hosted/e0").map(drop)
}
