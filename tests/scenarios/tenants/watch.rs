//! The watch stream, as curl receives it.

use std::fs::{self, File};
use std::path::Path;
use std::process::Child;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::Netns;
use serde_json::{Value, json};

use super::shell::Shell;
use super::{document, manifest};

pub(super) fn stream(lab: &Lab) -> Result<()> {
    let (root, viewer) = (
        Shell::root(lab)?,
        Shell::user(lab, "wanda --role viewer -d early,late")?,
    );
    root.apply(&(manifest("early", 1, "web") + &manifest("hidden", 1, "web")))?;
    let path = viewer.folder.path().join("events");
    let mut curl = start_watch(&root, &viewer, "endpoints", &path)?;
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

/// The daemon reads only the changed object of these kinds, so the others must neither vanish nor come again.
pub(super) fn single_objects(lab: &Lab) -> Result<()> {
    let (root, viewer) = (Shell::root(lab)?, Shell::user(lab, "sina --role viewer -d single")?);
    let object = |kind, name, value: u16| {
        let spec = match kind {
            "SecurityPolicy" => format!("priority: {value}, appliesTo: {{}}"),
            _ => format!(
                "addresses: [10.2.1.1], ports: [{{protocol: tcp, port: {value}}}], backends: {{selector: {{}}}}"
            ),
        };
        document(kind, "single", name, &spec)
    };
    let kinds = [("SecurityPolicy", "/priority"), ("LoadBalancer", "/ports/0/port")];
    root.apply(&(manifest("single", 1, "web") + &String::from_iter(kinds.map(|(kind, _)| object(kind, "old", 80)))))?;
    let path = viewer.folder.path().join("events");
    let mut curl = start_watch(&root, &viewer, "securitypolicies,loadbalancers", &path)?;
    // Applies the events, and compares a field of each object with the expected values.
    let holds = |kind: &str, field: &str, expected: Value| {
        eventually(format!("the watch shows {kind} as {expected}"), || {
            let (text, mut objects) = (fs::read_to_string(&path)?, json!({}));
            let known = objects.as_object_mut().context("no object")?;
            for line in text.lines().filter(|it| it.contains(&format!("\"{kind}\""))) {
                let event: Value = serde_json::from_str(line)?;
                let object = event.get("object").unwrap_or(&event);
                let name = object["name"].as_str().context("no name")?;
                ensure!(known.contains_key(name) == (event["type"] != "added"), "{text}");
                ensure!(event["type"] != "deleted" || name == "new", "{text}");
                match object["spec"].pointer(field) {
                    Some(value) => known.insert(name.to_owned(), value.clone()),
                    None => known.remove(name),
                };
            }
            ensure!(objects == expected, "{text}");
            Ok(())
        })
    };
    let result = kinds.into_iter().try_for_each(|(kind, field)| {
        holds(kind, field, json!({"old": 80}))?;
        for value in [81, 82] {
            root.apply(&object(kind, "new", value))?;
            holds(kind, field, json!({"old": 80, "new": value}))?;
        }
        root.ok(&format!("delete {kind} single/new"))?;
        holds(kind, field, json!({"old": 80}))
    });
    curl.kill()?;
    curl.wait()?;
    result
}

fn start_watch(root: &Shell, viewer: &Shell, kinds: &str, output: &Path) -> Result<Child> {
    let cluster = root.json("status")?["cluster"]["id"].take();
    let cluster = cluster.as_str().context("no cluster ID")?;
    Ok(viewer
        .command("curl", "-sSN -m 120 --noproxy * --cert user.pem --cacert user.pem")
        .args(["--connect-to", "::192.0.2.2:7791"])
        .arg(format!("https://peer.{cluster}.fabric.internal/v1/watch?kinds={kinds}"))
        .stdout(File::create(output)?)
        .spawn()?)
}
