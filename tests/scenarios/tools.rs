//! What other tools need from the API, and the view of the whole fleet.

use anyhow::{Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::{command, run};
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{Step, step};

pub(crate) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("curl_scrapes_metrics_as_a_monitor", monitor),
        step("export_can_be_edited_and_applied_repeatedly", export),
        step("report_has_no_names_addresses_or_keys", report),
        step("users_renew_without_interruption_during_a_ca_rotation", rotation),
        step("running_node_is_not_purged_as_a_former_one", purge),
        step("fleet_status_includes_a_lost_host", fleet),
    ]
}

pub(crate) fn ctl(lab: &Lab, line: &str) -> Result<String> {
    Ok(String::from_utf8(
        run(lab.fabricctl("fab1").args(line.split(' ')))?.stdout,
    )?)
}

fn monitor(lab: &Lab) -> Result<()> {
    let [identity, roots] =
        ["prom.pem", "roots.pem"].map(|name| lab.host_folder("fab1").join(name).display().to_string());
    ctl(
        lab,
        &format!("user create prom --role monitor --ttl 365d --out {identity}"),
    )?;
    ctl(lab, &format!("ca export {roots}"))?;
    let curl = |url: &str| -> Result<String> {
        let options = [
            "-sS",
            "--noproxy",
            "*",
            "-m10",
            "--resolve",
            "fab2:7791:192.0.2.2",
            "--cacert",
            &roots,
            "--cert",
            &identity,
        ];
        Ok(String::from_utf8(
            run(command(&lab.netns("fab1"), "curl")
                .args(options)
                .arg(format!("https://{url}")))?
            .stdout,
        )?)
    };
    for host in ["192.0.2.1", "192.0.2.2", "fab2"] {
        let expiry = "fabric_user_certificate_left_seconds{user=\"prom\"";
        eventually(host, || contains(&curl(&format!("{host}:7791/metrics"))?, &[expiry]))?;
    }
    for path in ["domains", "domains/red/endpoints", "watch", "backup", "users"] {
        contains(&curl(&format!("fab2:7791/v1/{path}"))?, &["forbidden"])?;
    }
    let remotely = |line| ctl(lab, &format!("--api https://192.0.2.2 --identity {identity} {line}"));
    contains(&remotely("whoami")?, &["prom", "monitor"])?;
    contains(&remotely("status --all")?, &["fab1", "fab2"])?;
    ensure!(remotely("delete domain red --cascade").is_err());
    Ok(())
}

fn export(lab: &Lab) -> Result<()> {
    let exported = ctl(lab, "get all -d red --export")?;
    lacks(&exported, &["version:", "status:", "encapsulation:"])?;
    for text in ["First", "Second", "Demo tenant red"] {
        lab.must_apply("fab1", &exported.replace("Demo tenant red", text))?;
        contains(&ctl(lab, "get domain red -o yaml")?, &[text])?;
    }
    ensure!(ctl(lab, "get all -d red --export")? == exported);
    Ok(())
}

fn report(lab: &Lab) -> Result<()> {
    lab.must_apply(
        "fab1",
        "{kind: Domain, name: confidential, spec: {encryption: preferred}}\n---\n\
        {kind: Network, domain: confidential, name: confidential, spec: {subnets: [10.0.0.0/24]}}\n---\n\
        {kind: Endpoint, domain: confidential, name: confidential, spec: {network: confidential}}",
    )?;
    let file = lab.host_folder("fab1").join("report.json");
    ctl(lab, &format!("report {}", file.display()))?;
    ensure!(ctl(lab, &format!("report {}", file.display())).is_err());
    let report = std::fs::read_to_string(file)?;
    contains(
        &report,
        &[
            env!("CARGO_PKG_VERSION"),
            "from_underlay",
            "\"live\"",
            "fabric_user_certificate_left_seconds",
        ],
    )?;
    lacks(
        &report,
        &[
            "confidential",
            "\"red",
            "web-1",
            "\"prom",
            "fab1",
            "fab2",
            "192.0.2.",
            "10.0.0.",
            "BEGIN",
        ],
    )
}

fn rotation(lab: &Lab) -> Result<()> {
    let [old, new] = ["old.pem", "new.pem"].map(|name| lab.host_folder("fab1").join(name).display().to_string());
    let works = |identity: &str| ctl(lab, &format!("--api https://192.0.2.2 --identity {identity} whoami"));
    let created = lab.json("fab1", &["user", "create", "driver", "--ttl", "90d", "--out", &old])?;
    ctl(lab, "ca rotate")?;
    eventually("new node certificates", || {
        contains(&ctl(lab, "ca show")?, &["--finish"])
    })?;
    let renewed = lab.json("fab1", &["user", "renew", "driver", "--out", &new])?;
    ensure!(
        renewed["not_after"].as_str() >= created["not_after"].as_str(),
        "{renewed}"
    );
    works(&old).and_then(|_| works(&new))?;
    ctl(lab, "ca rotate --finish")?;
    eventually("only the new identity works", || {
        ensure!(works(&old).is_err());
        let listed = ctl(lab, "user list")?;
        ensure!(listed.matches("driver").count() == 1, "{listed}");
        works(&new).map(drop)
    })
}

fn purge(lab: &Lab) -> Result<()> {
    let (status, empty) = (lab.json("fab1", &["status"])?, tempfile::tempdir()?);
    let mut purge = lab.program("fab1", "fabric-node");
    purge
        .args(["purge", "--former"])
        .args(status["node"]["id"].as_str())
        .arg("--data")
        .arg(empty.path());
    let output = purge
        .arg("--config")
        .arg(lab.host_folder("fab1").join("config.toml"))
        .output()?;
    contains(&String::from_utf8(output.stderr)?, &["is running"])
}

fn fleet(lab: &Lab) -> Result<()> {
    eventually("fab2 answers", || {
        let node = lab.json("fab1", &["describe", "node", "FAB2.example.com"])?;
        ensure!(
            node["endpoints"].as_u64() > Some(0) && node["alarms"].is_array(),
            "{node}"
        );
        Ok(())
    })?;
    lab.wait_peer(&["fab2"], "fab1", "live")?;
    lab.sh(&["off", "fab1"])?;
    eventually("the loss is reported", || {
        let nodes = lab.json("fab2", &["status", "--all"])?;
        ensure!(
            nodes[0]["alarms"].is_null() && nodes[0]["last_contact_s"].as_u64() > Some(0),
            "{nodes}"
        );
        contains(&nodes[1].to_string(), &["anchors-unreachable"])
    })?;
    ensure!(crate::fleet::metric(lab, "fab2", &["fabric_alarm{", "anchors-unreachable"])? == 1);
    Ok(())
}
