//! Commands that people bring from other tools.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::run;
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Tenant, lan, object};

use crate::tools::ctl;

pub(crate) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("objects_are_found_by_host_address_and_label", find),
        step("edit_applies_or_keeps_the_changes", edit),
        step("tokens_are_listed_and_revoked", tokens),
        step("user_with_an_email_address_and_one_domain_needs_no_flag", one_domain),
        step("second_binding_of_an_interface_gets_a_warning", bindings),
        step("two_nodes_cannot_take_the_last_address_of_a_pool", last_address),
    ]
}

fn find(lab: &Lab) -> Result<()> {
    let web = lab.workload("red-web-2")?;
    for filter in [
        "--host FAB2".to_owned(),
        web.ipv4.to_string(),
        web.ipv6.to_string().to_uppercase(),
        web.mac_text(),
    ] {
        let rows = ctl(lab, &format!("get endpoints {filter} -d red --no-headers"))?;
        contains(&rows, &["web-2"]).and_then(|()| lacks(&rows, &["web-1", "NAME"]))?;
    }
    ensure!(ctl(lab, "get endpoints --host fab9").is_err());
    ensure!(ctl(lab, "get endpoints 10.99.0.1 --no-headers")?.is_empty());
    contains(&ctl(lab, "trace red/web-1 red/web-2 SSH")?, &["22"])?;
    contains(&ctl(lab, "version")?, &[env!("CARGO_PKG_VERSION")])?;
    contains(&ctl(lab, "node ls")?, &["fab2"])?;
    ctl(lab, "status --wait --timeout 30")?;
    lab.ctl("fab1", &["diff", "-d", "red", "--at", "2025-01-31 07:47"])?;

    let endpoint = |name, app| object("Endpoint", name, &format!("network: lan, labels: {{app: {app}}}"));
    let policy = |app| {
        object(
            "SecurityPolicy",
            &format!("for-{app}"),
            &format!("appliesTo: {{app: {app}}}"),
        )
    };
    let objects = [
        lan(""),
        endpoint("a", "web"),
        endpoint("b", "web"),
        endpoint("c", "db"),
        policy("web"),
        policy("db"),
    ];
    Tenant::create(lab, "labels", "deny", &objects)?;
    let described = ctl(lab, "describe endpoint labels/c")?;
    contains(&described, &["for-db"]).and_then(|()| lacks(&described, &["for-web"]))?;
    let created = &lab.json("fab1", &["history", "-d", "labels"])?["entries"][0];
    ensure!(ctl(lab, "delete endpoints -l app=web").is_err());
    ctl(lab, "delete endpoints -l app=web -d labels")?;
    ensure!(ctl(lab, "get endpoints -d labels -o name")? == "labels/c\n");
    for (since, count) in [
        (created["stamp"].as_str(), 2),
        (created["version"].as_str(), 2),
        (Some("1h"), 9),
    ] {
        let history = ctl(
            lab,
            &format!(
                "history -d labels --no-headers --since {}",
                since.context("no history")?
            ),
        )?;
        ensure!(history.lines().count() == count, "{since:?}: {history}");
    }
    Ok(())
}

fn edit(lab: &Lab) -> Result<()> {
    Tenant::create(lab, "edited", "allow", &[])?;
    let folder = tempfile::tempdir()?;
    let edit = |editor: &str| {
        run(lab
            .fabricctl("fab1")
            .args(["edit", "domain", "edited"])
            .env("VISUAL", editor)
            .env("TMPDIR", folder.path()))
    };
    contains(&String::from_utf8(edit("true")?.stderr)?, &["nothing was changed"])?;
    ensure!(edit("false").is_err());
    edit("sed -i s/allow/deny/")?;
    ensure!(folder.path().read_dir()?.count() == 0);
    ensure!(edit("sed -i s/deny/maybe/").is_err());
    ensure!(edit("sed -i 's/deny/allow/; s/^version.*/version: v0123456789abcdef/'").is_err());
    ensure!(folder.path().read_dir()?.count() == 2);
    contains(&ctl(lab, "get domain edited")?, &["deny"])
}

fn tokens(lab: &Lab) -> Result<()> {
    let token = ctl(lab, "token create --uses 77")?;
    let listed = ctl(lab, "token list")?;
    let id = listed
        .lines()
        .find(|line| line.contains(" 77 "))
        .and_then(|line| line.split(' ').next())
        .context("not listed")?;
    ctl(lab, &format!("token revoke {id}"))?;
    lacks(&ctl(lab, "token ls")?, &[id])?;
    let (folder, original) = (tempfile::tempdir()?, lab.host_folder("fab2"));
    let config = std::fs::read_to_string(original.join("config.toml"))?;
    let path = folder.path().join("config.toml");
    std::fs::write(
        &path,
        config
            .replace(&*original.to_string_lossy(), &folder.path().to_string_lossy())
            .replace("fab2", "late"),
    )?;
    let joined = lab
        .program("fab2", "fabric-node")
        .args(["join", token.trim(), "--config"])
        .arg(path)
        .output()?;
    contains(&String::from_utf8(joined.stderr)?, &["revoked"])
}

fn one_domain(lab: &Lab) -> Result<()> {
    let identity = lab.host_folder("fab1").join("jo.pem").display().to_string();
    ctl(
        lab,
        &format!("user create Jo.Doe@example.com --role editor -d red --out {identity}"),
    )?;
    let remotely = |line| ctl(lab, &format!("--api https://192.0.2.1 --identity {identity} {line}"));
    contains(&remotely("whoami")?, &["jo.doe@example.com"])?;
    for line in [
        "describe endpoint web-1",
        "history",
        "trace web-1 web-2",
        "diff --at 1s",
        "rollback --to 0s --dry-run",
    ] {
        remotely(line)?;
    }
    ctl(lab, "user revoke jo.doe@example.com")?;
    ensure!(remotely("whoami").is_err());
    Ok(())
}

fn bindings(lab: &Lab) -> Result<()> {
    let bind = |domain: &str, name: &str, interface: &str| -> Result<String> {
        let spec = format!("{{network: lan, binding: {{node: fab1, interface: {interface}}}}}");
        let output = lab.apply(
            "fab1",
            &format!("{{kind: Endpoint, domain: {domain}, name: {name}, spec: {spec}}}"),
        )?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stderr)?)
    };
    ["left", "right"]
        .iter()
        .try_for_each(|domain| Tenant::create(lab, domain, "allow", &[lan("")]).map(drop))?;
    ensure!(bind("left", "a", "tap0")?.is_empty() && bind("left", "a", "tap0")?.is_empty());
    contains(&bind("left", "b", "tap0")?, &["tap0", "left/a, left/b"])?;
    ensure!(bind("left", "b", "tap1")?.is_empty());
    fabric_tests::netns::output(&lab.netns("fab1"), "ip tuntap add tap0 mode tap")?;
    eventually("the attach", || {
        contains(&ctl(lab, "get endpoints --host fab1 -o name")?, &["left/a"])
    })?;
    contains(&bind("right", "a", "tap0")?, &["left/a, right/a"])
}

fn last_address(lab: &Lab) -> Result<()> {
    let gateway = "router: core, mode: nat, nodes: [fab1], interface: ext0, nextHops: [203.0.113.1],
                   snatAddresses: [203.0.113.2], addressPool: [203.0.113.3/32]";
    let objects = [
        object("Network", "lan", "subnets: [10.1.0.0/24]"),
        object("Router", "core", "networks: [lan]"),
        object("Gateway", "out", gateway),
    ];
    Tenant::create(lab, "pool", "allow", &objects)?;
    let take = |host: &str| {
        let manifest = format!("{{kind: FloatingIP, domain: pool, name: {host}, spec: {{gateway: out}}}}");
        fabric_tests::api::apply(
            &lab.host_folder(host).join("api.sock"),
            &manifest,
            fabric_tests::deadline::DEADLINE,
        )
    };
    let results = std::thread::scope(|scope| {
        ["fab1", "fab2"]
            .map(|host| scope.spawn(move || take(host)))
            .map(|thread| thread.join())
    });
    let (winner, loser) = match &results {
        [Ok(Ok(())), Ok(Err(_))] => ("fab1", "fab2"),
        [Ok(Err(_)), Ok(Ok(()))] => ("fab2", "fab1"),
        _ => anyhow::bail!("{results:?}"),
    };
    eventually("the deletion", || {
        lab.ctl(loser, &["delete", "floatingip", winner, "-d", "pool"])
    })?;
    take(loser)?;
    ctl(lab, "delete domain pool --cascade").map(drop)
}
