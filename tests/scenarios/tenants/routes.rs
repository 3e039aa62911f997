//! Calls every operation of the OpenAPI document with every role.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::lab::Lab;
use fabric_tests::netns::{output, run};
use serde_json::{Value, json};

use super::document;
use super::shell::Shell;

/// Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Access {
    Viewer,
    Editor,
    Admin,
    Socket,
}

struct Operation {
    method: String,
    path: String,
    id: String,
}

pub(super) fn check_every_operation(lab: &Lab) -> Result<()> {
    lab.sh(&["attach", "fab2", "blue/web-2"])?;
    for workload in ["red-web-2", "blue-web-2"] {
        // Gives both domains a drop counter.
        ensure!(output(&lab.netns(workload), "ping -c 1 -W 0.05 10.0.0.77").is_err());
    }
    // A proposal needs recorded traffic.
    lab.must_apply(
        "fab1",
        "{kind: Domain, name: red, spec: {defaultPolicy: allow, trafficHistory: 1d}}",
    )?;
    output(&lab.netns("red-web-2"), "ping -c 2 -i 0.1 -w 30 10.0.0.11")?;
    eventually("the ping is recorded", || {
        lab.ctl("fab2", &["policy", "propose", "red", "--by", "app"])
    })?;
    let status = lab.json("fab1", &["status"])?;
    let server = format!(
        "peer.{}.fabric.internal",
        status["cluster"]["id"].as_str().context("no cluster ID")?
    );
    for (access, user) in [
        (Access::Viewer, "vera --role viewer -d red"),
        (Access::Editor, "ed --role editor -d red"),
        (Access::Admin, "ada"),
    ] {
        let shell = Shell::user(lab, user)?;
        for operation in operations(lab)? {
            operation
                .check(&shell, &server, access)
                .with_context(|| format!("{access:?}: {} {}", operation.method, operation.path))?;
        }
        // Each list must show the user's own domain, and the other domain only to an admin.
        for list in ["get all", "drops"] {
            let text = shell.exits(0, &format!("{list} -o json"), &["\"red\""])?;
            ensure!(text.contains("blue") == (access == Access::Admin), "{access:?}: {text}");
        }
    }
    Ok(())
}

pub(super) fn unique_ids(lab: &Lab) -> Result<()> {
    let mut seen = BTreeSet::new();
    for Operation { id, .. } in operations(lab)? {
        ensure!(seen.insert(id.clone()), "{id} occurs twice");
    }
    Ok(())
}

impl Operation {
    fn check(&self, shell: &Shell<'_>, server: &str, access: Access) -> Result<()> {
        let call = |domain| self.call(shell, server, domain);
        let (status, body) = call("red")?;
        let expected: &[u16] = match (access >= self.needs(), &*self.method) {
            (false, _) => &[403],
            (true, "GET") if !self.path.contains("{id}") => &[200],
            (true, _) => &[200, 400, 404, 409],
        };
        ensure!(expected.contains(&status), "{status} {body}");
        if access == Access::Admin {
            return Ok(());
        }
        ensure!(!body.contains("blue"), "reveals another domain: {body}");
        if self.request("red") != self.request("blue") {
            // A refusal may repeat the requested name, but must not show whether that domain exists.
            let ((status, body), absent) = (call("blue")?, call("pink")?);
            ensure!(status == 403, "another domain: {status} {body}");
            ensure!(
                (status, body.replace("blue", "pink")) == absent,
                "{body} differs from {absent:?}"
            );
        }
        Ok(())
    }

    fn needs(&self) -> Access {
        let resource = self.path.split('/').nth(2).unwrap_or_default();
        match (&*self.method, resource) {
            ("GET", "node" | "whoami" | "kinds" | "domains" | "objects" | "drops" | "conflicts" | "watch") => {
                Access::Viewer
            }
            (_, "apply" | "packages" | "progress" | "domains") => Access::Editor,
            ("GET", _) => Access::Admin,
            (_, "anchors" | "ca" | "cluster" | "functions" | "leave" | "tokens")
            | ("POST", "users")
            | ("DELETE", "nodes") => Access::Socket,
            _ => Access::Admin,
        }
    }

    /// Builds the request's URL path and body. To leave the cluster unchanged, a write request is a dry run or targets
    /// something that does not exist.
    fn request(&self, domain: &str) -> (String, Value) {
        let name = if self.method == "GET" { "web-1" } else { "absent" };
        let parts = [
            ("{domain}", domain),
            ("{kind}", "endpoint"),
            ("{name}", name),
            ("{node}", "absent"),
            ("{id}", "1"),
            ("/watch", "/watch?seconds=0"),
            ("/proposal", "/proposal?by=app"),
            ("/diff", "/diff?at=1s"),
            ("/trace", "/trace?source=web-1&destination=web-2&protocol=icmp"),
        ];
        let path = parts
            .iter()
            .fold(self.path.clone(), |path, (from, to)| path.replace(from, to));
        let text = document("Endpoint", domain, name, "network: lan");
        let body = match path.rsplit('/').next() {
            Some("conflicts") if domain != "red" => return (format!("{path}?domain={domain}"), json!({})),
            Some("watch?seconds=0") if domain != "red" => return (format!("{path}&domain={domain}"), json!({})),
            Some("apply") => json!({"manifests": [{"source": "test", "text": text}], "dry_run": true}),
            Some("capture") => json!({"endpoint": name}),
            Some("rollback") => json!({"to": "1s", "dry_run": true}),
            Some("resolve") => json!({"take": "v0123456789abcdef"}),
            Some("packages") => json!({"domain": domain, "name": name, "package": ""}),
            _ => json!({}),
        };
        (path, body)
    }

    fn call(&self, shell: &Shell<'_>, server: &str, domain: &str) -> Result<(u16, String)> {
        let (path, body) = self.request(domain);
        let mut curl = shell.command(
            "curl",
            "-sS -m 30 --noproxy * --cert user.pem --cacert user.pem -w %{stderr}%{http_code}",
        );
        curl.args([
            "--connect-to",
            "::192.0.2.2:7791",
            "-X",
            &self.method,
            &format!("https://{server}{path}"),
        ]);
        if self.method == "POST" {
            curl.args(["--json", &body.to_string()]);
        }
        let output = run(&mut curl)?;
        Ok((
            String::from_utf8(output.stderr)?.parse()?,
            String::from_utf8(output.stdout)?,
        ))
    }
}

fn operations(lab: &Lab) -> Result<Vec<Operation>> {
    let text = api::get(&lab.host_folder("fab1").join("api.sock"), "/v1/openapi.json", DEADLINE)?;
    let (document, mut all) = (serde_json::from_str::<Value>(&text)?, Vec::new());
    for (path, item) in document["paths"].as_object().context("no paths")? {
        for (method, operation) in item.as_object().context("no operations")? {
            let id = operation["operationId"].as_str().context("no operationId")?.into();
            all.push(Operation {
                method: method.to_uppercase(),
                path: path.clone(),
                id,
            });
        }
    }
    ensure!(all.len() > 40, "only {} operations", all.len());
    Ok(all)
}
