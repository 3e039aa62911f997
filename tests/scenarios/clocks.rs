//! A node runs with its clock a year ahead, which is then corrected. libfaketime shifts only the daemon's clock.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::cni::Plugin;
use fabric_tests::deadline::{eventually, within};
use fabric_tests::lab::{Lab, tested_binaries};
use fabric_tests::netns::{Netns, run};
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{on, step};
use fabric_tests::tenant::{Tenant, lan, object};

const SLOW: Duration = Duration::from_secs(90);

struct Site {
    _container: Netns,
    lab: Lab,
}

pub(crate) fn main() -> ExitCode {
    let steps = vec![
        step("rollback_keeps_objects_from_the_wrong_time", rollback),
        step("container_from_the_wrong_time_can_be_deleted_elsewhere", container),
        step("revoked_user_can_be_created_again", user),
        step("token_from_the_wrong_time_has_expired", |site: &Site| {
            lacks(
                &site.lab.json("fab1", &["token", "list"])?.to_string(),
                &["\"uses_left\":77"],
            )
        }),
    ];
    on("clocks", make, steps)
}

fn make() -> Result<Site> {
    let lab = Lab::empty("clocks", 2)?;
    let tenant = Tenant::create(&lab, "shop", "allow", &[lan("")])?;
    let (folder, binaries) = (tempfile::tempdir()?, tested_binaries()?);
    let files = String::from_utf8(run(Command::new("dpkg").args(["-L", "libfaketime"]))?.stdout)?;
    let library = files
        .lines()
        .find(|file| file.contains("libfaketimeMT"))
        .context("no libfaketime")?;
    let (wrapper, daemon) = (folder.path().join("fabric-node"), binaries.join("fabric-node"));
    fs::write(
        &wrapper,
        format!("#!/bin/sh\nexec env LD_PRELOAD={library} FAKETIME=+365d DONT_FAKE_MONOTONIC=1 {daemon:?} \"$@\"\n"),
    )?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    symlink(binaries.join("fabricctl"), folder.path().join("fabricctl"))?;
    lab.sh(&["stop", "fab1"])?;
    lab.sh(&["start", "fab1", "--bin", &folder.path().to_string_lossy()])?;

    eventually("a write", || {
        tenant.apply(&[object("Endpoint", "early", "network: lan")])
    })?;
    let plugin = Plugin::new(tenant, "fab1");
    let container = plugin.container("app")?;
    plugin.call("ADD", Some(&container.name))?;
    create_user(&lab)?;
    lab.ctl("fab1", &["user", "revoke", "alice"])?;
    lab.ctl("fab1", &["token", "create", "--uses", "77"])?;

    lab.sh(&["stop", "fab1"])?;
    lab.sh(&["start", "fab1", "--bin", &binaries.to_string_lossy()])?;
    within(SLOW, "the nodes are together", || {
        lab.ctl("fab2", &["get", "endpoint", "shop/early"])
    })?;
    Ok(Site {
        _container: container,
        lab,
    })
}

fn create_user(lab: &Lab) -> Result<String> {
    let file = lab.host_folder("fab1").join("alice.pem").display().to_string();
    lab.ctl(
        "fab1",
        &["user", "create", "alice", "--role", "admin", "--force", "--out", &file],
    )?;
    Ok(file)
}

fn rollback(Site { lab, .. }: &Site) -> Result<()> {
    let plan = lab.json("fab2", &["rollback", "-d", "shop", "--to", "0s", "--dry-run"])?;
    ensure!(plan["objects"] == serde_json::json!([]), "{plan}");
    Ok(())
}

fn container(Site { lab, .. }: &Site) -> Result<()> {
    let hosted = || lab.json("fab2", &["get", "endpoints", "--host", "fab1"]);
    let wrong = lab.json("fab2", &["get", "endpoint", "shop/early"])?;
    let name = within(SLOW, "its timestamp is corrected", || {
        let endpoint = &hosted()?[0];
        ensure!(endpoint["status"]["stamp"].as_str() < wrong["status"]["stamp"].as_str());
        Ok(endpoint["name"].as_str().context("no container")?.to_owned())
    })?;
    lab.ctl("fab2", &["delete", "endpoint", &name, "-d", "shop"])?;
    lacks(&hosted()?.to_string(), &[&name])
}

fn user(Site { lab, .. }: &Site) -> Result<()> {
    let identity = create_user(lab)?;
    eventually("her access", || {
        contains(
            &lab.json(
                "fab1",
                &["--api", "https://192.0.2.1", "--identity", &identity, "whoami"],
            )?
            .to_string(),
            &["alice"],
        )
    })
}
