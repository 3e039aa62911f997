//! The commands that kubectl users expect, and tolerance for common variations in input.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::run;
use fabric_tests::peer::Peer;

use super::shell::Shell;
use super::{document, manifest};

pub(super) fn directory(lab: &Lab) -> Result<()> {
    let shell = Shell::root(lab)?;
    shell.write("d/a.yaml", manifest("tree", 1, "web"))?;
    shell.write("d/B.YAML", document("Endpoint", "tree", "b", "network: lan"))?;
    shell.write("d/sub/c.yml", document("Endpoint", "tree", "c", "network: lan"))?;
    shell.write("d/cut.yaml", "")?;
    shell.exits(2, "apply -R -f d --prune", &["cut.yaml", "empty"])?;
    shell.write("d/cut.yaml", "# none")?;
    let at = |name| shell.folder.path().join(name);
    fs::rename(at("d/sub"), at("shared"))?;
    symlink("../elsewhere", at("d/sub"))?;
    shell.exits(2, "apply -R -f d --prune", &["d/sub"])?;
    fs::rename(at("shared"), at("elsewhere"))?;
    symlink(".", at("d/cycle"))?;
    shell.exits(2, "apply -f d --prune", &["c.yml", "-R"])?;
    shell.ok("apply -f d")?;
    shell.lists("endpoints -d tree", &["tree/b", "tree/e0"])?;
    shell.write("d/a.yaml", manifest("tree", 1, "db"))?;
    shell.exits(1, "diff -R -f d", &["-    app: web", "+    app: db", "+name: c"])?;
    shell.exits(0, "apply -R -f d", &["tree/c created", "tree/e0 configured"])?;
    shell.exits(0, "delete -R -f d --dry-run", &["Domain tree", "tree/c"])?;
    shell.ok("diff -R -f d")?;
    shell.write("old.yaml", shell.ok("get endpoints -d tree -o yaml")?)?;
    let edited = document("Endpoint", "tree", "e0", "network: lan, labels: {edited: yes}");
    shell.apply(&edited)?;
    shell.exits(1, "delete -f old.yaml", &["version conflict"])?;
    let version = shell.ok("get endpoint tree/e0 -o json")?.parse::<serde_json::Value>()?["version"].take();
    let rollback = format!("rollback -d tree --to {}", version.as_str().unwrap_or_default());
    shell.ok("delete endpoint tree/e0")?;
    shell.exits(0, &rollback, &["tree/e0 created"])?;
    ensure!(
        !shell.ok(&rollback)?.contains("tree/e0"),
        "a second rollback changes it again"
    );
    shell.ok("delete endpoint tree/b tree/e0")?;
    shell.lists("endpoints -d tree", &["tree/c"])?;
    shell.ok("delete -R -f d")?;
    ensure!(!shell.ok("get all -o name")?.contains("tree"));
    Ok(())
}

pub(super) fn prune(lab: &Lab) -> Result<()> {
    let shell = Shell::root(lab)?;
    shell.apply(&manifest("hedge", 2, "web"))?;
    let before = shell.ok("get all -o name")?;
    shell.write(
        "part.yaml",
        document("Network", "hedge", "lan", "subnets: [10.2.0.0/16]"),
    )?;
    shell.exits(1, "apply --prune -f part.yaml", &["lack Domain hedge"])?;
    shell.apply(&manifest("hedge", 1, "web"))?;
    shell.exits(1, "diff --prune -f m.yaml", &["hedge/e1"])?;
    shell.exits(0, "apply --prune --dry-run -f m.yaml", &["hedge/e1"])?;
    shell.exits(0, "apply --prune -f m.yaml", &["hedge/e1"])?;
    ensure!(shell.ok("get all -o name")? == before.replace("hedge/e1\n", ""));
    shell.exits(
        0,
        "delete domain red --cascade --dry-run",
        &["red/web-1 on fab1", "loses connectivity"],
    )?;

    // An interrupted apply leaves this policy behind.
    shell.apply(&document(
        "SecurityPolicy",
        "hedge",
        "0-apply-in-progress",
        "appliesTo: {}, ingress: [{action: deny}]",
    ))?;
    shell.exits(0, "describe domain hedge", &["ApplyUnfinished"])?;
    ensure!(shell.apply(&manifest("hedge", 1, "web"))?.contains("unfinished"));
    shell.exits(
        1,
        "delete -f m.yaml --dry-run",
        &["--cascade\n  SecurityPolicy hedge/0-apply"],
    )?;
    shell.ok("delete policy hedge/0-apply-in-progress").map(drop)
}

pub(super) fn lists(lab: &Lab) -> Result<()> {
    let shell = Shell::root(lab)?;
    shell.apply(&(manifest("list", 1, "web") + &document("Endpoint", "list", "bare", "network: lan")))?;
    shell.lists("net,ep -d list", &["list/lan", "list/bare", "list/e0"])?;
    for (selector, name) in [
        ("app=web", "list/e0"),
        ("app", "list/e0"),
        ("app!=web", "list/bare"),
        ("!app", "list/bare"),
    ] {
        shell.lists(&format!("all -d list -l {selector}"), &[name])?;
    }
    shell.exits(0, "get all -d list", &["Network", "10.2.0.0/16", "Endpoint", "bare"])?;
    shell.exits(0, "get endpoint list/e0 -o wide", &["app=web"])?;
    shell.exits(0, "describe endpoint list/e0", &["10.2.0.2"])?;
    shell.exits(0, "history endpoint list/e0", &["created"])?;
    shell.exits(2, "get endpoint list/e0 -d red", &[])?;
    shell.exits(0, "explain network", &["subnets <list of string>"])?;
    shell.exits(0, "explain policy.spec.ingress", &["action <", "deny"])?;
    shell.exits(2, "explain network.absent", &["no field"])?;
    shell
        .exits(0, "node list", &["fab1", "fab2", "live", "192.0.2.2"])
        .map(drop)
}

pub(super) fn watch(lab: &Lab) -> Result<()> {
    let shell = Shell::root(lab)?;
    shell.apply(&manifest("seen", 1, "web"))?;
    let path = shell.folder.path().join("output");
    let shows = |text: &str| {
        eventually("the watch prints", || {
            ensure!(fs::read_to_string(&path)? == text);
            Ok(())
        })
    };
    let mut watch = shell
        .fabricctl("get endpoints -d seen -w -o name")?
        .stdout(File::create(&path)?)
        .spawn()?;
    let result = shows("seen/e0\n")
        .and_then(|()| shell.apply(&manifest("seen", 2, "web")))
        .and_then(|_| shows("seen/e0\nseen/e1\n"));
    watch.kill()?;
    watch.wait()?;
    result
}

pub(super) fn export(lab: &Lab) -> Result<()> {
    let shell = Shell::root(lab)?;
    shell.apply(include_str!("../../../deploy/examples/fields.yaml"))?;
    let count = shell.ok("get all -o name")?.lines().count();
    for format in ["yaml", "json"] {
        let report = shell.apply(&shell.ok(&format!("get all -o {format}"))?)?;
        ensure!(report.matches(" unchanged").count() == count, "{format}: {report}");
    }
    let export = shell.ok("get all -d example -o yaml")?;
    shell.write("export.yaml", &export)?;
    shell.ok("delete -f export.yaml")?;
    let report = shell.apply(&export.replace("\nversion:", "\n#version:"))?;
    ensure!(report.contains("Domain example created"), "{report}");
    shell.ok("diff --prune -f export.yaml").map(drop)
}

pub(super) fn selector(lab: &Lab) -> Result<()> {
    let shell = Shell::root(lab)?;
    for (app, warns) in [("web", false), ("wbe", true)] {
        let spec = format!("appliesTo: {{matchLabels: {{app: {app}}}}}, ingress: [{{action: deny}}]");
        let report = shell.apply(&(manifest("typo", 1, "web") + &document("SecurityPolicy", "typo", "p", &spec)))?;
        ensure!(report.contains("matches no endpoint") == warns, "{report}");
    }
    Ok(())
}

pub(super) fn utf16(lab: &Lab) -> Result<()> {
    let (shell, plain) = (Shell::root(lab)?, manifest("windows", 1, "web"));
    let text = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
    shell.write("m.yaml", Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)))?;
    shell.ok("apply -f m.yaml")?;
    ensure!(shell.apply(&plain)?.matches(" unchanged").count() == 3);
    Ok(())
}

pub(super) fn token(lab: &Lab) -> Result<()> {
    let answer = lab.json("fab1", &["token", "create"])?;
    let lines = answer["token"].as_str().context("no token")?.as_bytes().chunks(72);
    let wrapped = Vec::from_iter(lines.map(String::from_utf8_lossy)).join("\r\n  ");
    let peer = Peer::new(
        &lab.netns("fab2"),
        &lab.binaries()?,
        "Late.example.com",
        "192.0.2.2:7800",
    )?;
    let joined = peer.node(&["join", &format!("\u{feff}{wrapped}\n")])?;
    ensure!(joined.status.success(), "{}", String::from_utf8_lossy(&joined.stderr));
    Ok(())
}

pub(super) fn spellings(lab: &Lab) -> Result<()> {
    let shell = Shell::root(lab)?;
    shell.apply(&manifest("habit", 3, "web"))?;
    shell.lists("ep/e0 -d habit", &["habit/e0"])?;
    shell.lists("ep/e0 ep/e2 -d habit", &["habit/e0", "habit/e2"])?;
    shell.lists("ep e0 e1 -d habit", &["habit/e0", "habit/e1"])?;
    let mut in_set = shell.fabricctl("get ep -d habit -o name -l")?;
    ensure!(run(in_set.arg("app in (db, web),app notin (x)"))?.stdout == b"habit/e0\nhabit/e1\nhabit/e2\n");
    shell.exits(0, "get ep -A -o name", &["habit/e0", "red/web-1"])?;
    for destination in [
        "habit/e1 5432",
        "habit/e1 5432/tcp",
        "habit/e1:5432",
        "e1.habit.internal:5432",
    ] {
        shell.exits(1, &format!("trace habit/e0 {destination}"), &["tcp ", ":5432 (e1)"])?;
    }
    shell.write(
        "wide.yaml",
        document("Endpoint", "habit", "wide", "network: lan, addresses: 10.2.0.77/8"),
    )?;
    shell.exits(0, "apply -f wide.yaml", &["prefix length"])?;
    shell.write(
        "lost.yaml",
        "kind: Endpoint\ndomain: habit\nname: lost\nspec:\n  labels: {}\n  network: absent\n",
    )?;
    shell.exits(65, "apply -f lost.yaml", &["lost.yaml", "6", "absent"])?;
    shell.exits(1, "user revoke nobody", &["nobody"])?;
    shell.ok("delete domain habit --cascade").map(drop)
}

pub(super) fn escapes(lab: &Lab) -> Result<()> {
    let shell = Shell::root(lab)?;
    let spec = r#"network: lan, description: "a\u202eb", metadata: {sshKeys: ["ssh-ed25519 AAAAC3Nza c\u202ed"], userData: "e\u009b2J\n\u2067f\\x00\n"}"#;
    shell.apply(&manifest("text", 1, "web"))?;
    let before = shell.json("get endpoint text/e0")?["version"].take();
    shell.apply(&document("Endpoint", "text", "e0", spec))?;
    let diff = format!("diff -d text --at {}", before.as_str().context("no version")?);
    for line in [
        "get endpoint text/e0",
        "get all -d text",
        "describe endpoint text/e0",
        "history -d text",
        &diff,
    ] {
        for format in ["table", "wide", "json", "yaml"] {
            let text = shell.exits(0, &format!("{line} -o {format}"), &[])?;
            ensure!(
                !text.contains(['\u{202e}', '\u{9b}', '\u{2067}']),
                "{line} -o {format}: {text:?}"
            );
        }
    }
    for format in ["json", "yaml"] {
        shell.write("export", shell.ok(&format!("get endpoint text/e0 -o {format}"))?)?;
        shell.exits(0, "apply -f export", &["unchanged"])?;
    }
    shell.exits(2, "apply -f a\u{202e}b", &["a\\u202eb"]).map(drop)
}
