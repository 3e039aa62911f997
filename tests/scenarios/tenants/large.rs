//! Applying manifests that need more than one batch.

use std::net::UdpSocket;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::{inside, output};

use super::shell::Shell;
use super::{document, manifest};

pub(super) fn apply(lab: &Lab) -> Result<()> {
    let (shell, valid) = (Shell::root(lab)?, manifest("big", 1000, "web"));
    for spec in ["netwrok: lan", "network: absent", "network: lan, addresses: [10.2.0.2]"] {
        shell.write("m.yaml", valid.clone() + &document("Endpoint", "big", "last", spec))?;
        let output = shell.fabricctl("apply -f m.yaml")?.output()?;
        let error = String::from_utf8(output.stderr)?;
        ensure!(
            !output.status.success() && error.contains("m.yaml:2006"),
            "{spec}: {error}"
        );
        ensure!(
            !shell.ok("get all -o name")?.contains("big"),
            "{spec}: objects were written"
        );
    }
    ensure!(shell.apply(&valid)?.matches(" created").count() == 1002);
    ensure!(
        lab.json("fab2", &["get", "endpoints", "-d", "big"])?
            .as_array()
            .map(Vec::len)
            == Some(1000)
    );
    ensure!(shell.apply(&valid)?.matches(" unchanged").count() == 1002);
    shell.write("m.yaml", manifest("big", 1, "web"))?;
    shell.ok("apply --prune -f m.yaml")?;
    shell.lists("endpoints -d big", &["big/e0"])
}

/// The old and the new state both deny UDP. New labels under the old policy would allow it, and so would the reverse.
pub(super) fn relabel(lab: &Lab) -> Result<()> {
    let state = |app| {
        let spec = format!("appliesTo: {{matchLabels: {{app: {app}}}}}, ingress: [{{action: deny, protocol: udp}}]");
        manifest("wall", 1000, app) + &document("SecurityPolicy", "wall", "no-udp", &spec)
    };
    let ping = || eventually("ping", || output(&lab.netns("wall-e1"), "ping -c 1 -W 0.3 10.2.0.2"));
    let shell = Shell::root(lab)?;
    shell.apply(&state("old"))?;
    lab.sh(&["attach", "fab1", "wall/e0"])?;
    lab.sh(&["attach", "fab2", "wall/e1"])?;
    ping()?;
    let bind = |name| inside(&lab.netns(name), || Ok(UdpSocket::bind("0.0.0.0:7000")?));
    let (receiver, sender) = (bind("wall-e0")?, bind("wall-e1")?);
    receiver.set_read_timeout(Some(Duration::from_millis(1)))?;
    let probe = || {
        sender
            .send_to(b"x", "10.2.0.2:7000")
            .and_then(|_| receiver.recv(&mut [0]))
    };
    let report = thread::scope(|scope| {
        let apply = scope.spawn(|| shell.apply(&state("new")));
        while !apply.is_finished() {
            ensure!(probe().is_err(), "a denied datagram arrived");
        }
        apply.join().ok().context("the apply panicked")?
    })?;
    ensure!(
        report.contains("traffic is denied"),
        "no warning about the interruption"
    );
    shell.lists("policies -d wall", &["wall/no-udp"])?;
    shell.lists("endpoints -d wall -l app=old", &[])?;
    ping()?;
    shell.ok("delete policy wall/no-udp")?;
    eventually("the probe passes without the policy", || Ok(probe()?)).map(drop)
}
