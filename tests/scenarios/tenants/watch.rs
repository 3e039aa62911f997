//! The watch stream, as curl receives it.

use std::fs::{self, File};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::Netns;
use serde_json::Value;

use super::manifest;
use super::shell::Shell;

pub(super) fn stream(lab: &Lab) -> Result<()> {
    let (root, viewer) = (
        Shell::root(lab)?,
        Shell::user(lab, "wanda --role viewer -d early,late")?,
    );
    root.apply(&(manifest("early", 1, "web") + &manifest("hidden", 1, "web")))?;
    let cluster = root.json("status")?["cluster"]["id"].take();
    let cluster = cluster.as_str().context("no cluster ID")?;
    let path = viewer.folder.path().join("events");
    let mut curl = viewer
        .command("curl", "-sSN -m 120 --noproxy * --cert user.pem --cacert user.pem")
        .args(["--connect-to", "::192.0.2.2:7791"])
        .arg(format!(
            "https://peer.{cluster}.fabric.internal/v1/watch?kinds=endpoints"
        ))
        .stdout(File::create(&path)?)
        .spawn()?;
    let receives = |what: &str, is_it: &dyn Fn(&Value) -> bool| {
        eventually(what, || {
            let text = fs::read_to_string(&path)?;
            let events: Vec<Value> = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
            ensure!(!text.contains("hidden") && !text.contains("\"Network\""), "{text}");
            let is_complete = events.last().is_some_and(|it| it["type"] == "synced");
            ensure!(is_complete && events.iter().any(is_it), "{text}");
            Ok(())
        })
    };
    let mut steps = || {
        receives("the existing object", &|it| {
            it["type"] == "added" && it["object"]["domain"] == "early"
        })?;
        root.apply(&(manifest("hidden", 2, "web") + &manifest("late", 1, "web")))?;
        receives("a new domain's object", &|it| {
            it["type"] == "added" && it["object"]["domain"] == "late"
        })?;
        let netns = Netns::make(lab.netns("watched"))?;
        root.ok(&format!("endpoint attach late/e0 --netns {}", netns.name))?;
        receives("the new status", &|it| {
            it["type"] == "modified" && it["object"]["status"]["attachment"]["name"] == "fab1"
        })?;
        root.ok("delete domain late --cascade")?;
        receives("the deletion", &|it| {
            it["type"] == "deleted" && it["domain"] == "late" && it["name"] == "e0"
        })?;
        root.ok("user revoke wanda")?;
        eventually("revocation ends the stream", || curl.try_wait()?.context("still open")).map(drop)
    };
    let result = steps();
    curl.kill()?;
    curl.wait()?;
    result
}
