//! The CNI plugin. It keeps no state: an endpoint's name follows from its node, container and interface.

mod protocol;

use std::io::Write as _;
use std::net::IpAddr;
use std::process::ExitCode;

use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use self::protocol::{
    Attachment, Config, FAILED, Failure, INCOMPATIBLE_VERSION, INVALID_CONFIGURATION, INVALID_ENVIRONMENT, LATEST,
    Success, UNAVAILABLE, UNDECODABLE, UNKNOWN_CONTAINER, VERSIONS,
};
use crate::api::types::error::Code;
use crate::api::types::{Action, Applied, Attached, NodeIdentity, Object};
use crate::ctl::Problem;
use crate::ctl::args::Api;
use crate::ctl::client::Client;

/// Runs the command in `CNI_COMMAND` with the configuration on standard input.
pub async fn main() -> ExitCode {
    let Ok(command) = variable("CNI_COMMAND") else {
        eprintln!(
            "fabric-cni {}: a plugin for container runtimes; CNI versions {}",
            env!("CARGO_PKG_VERSION"),
            VERSIONS.join(", ")
        );
        return ExitCode::SUCCESS;
    };
    let input: serde_json::Result<Value> = serde_json::from_reader(std::io::stdin().lock());
    let version = input
        .as_ref()
        .ok()
        .and_then(|it| it["cniVersion"].as_str())
        .unwrap_or(LATEST)
        .to_owned();
    let result = match input {
        _ if command == "VERSION" => Ok(Some(json!({"supportedVersions": VERSIONS}))),
        _ if !VERSIONS.contains(&version.as_str()) => Err(Failure::new(
            INCOMPATIBLE_VERSION,
            format!("supported CNI versions: {}", VERSIONS.join(", ")),
        )),
        Ok(input) => run(&command, input).await,
        Err(error) => Err(Failure::new(
            UNDECODABLE,
            format!("the configuration is not JSON: {error}"),
        )),
    };
    let (mut output, code) = match result {
        Ok(None) => return ExitCode::SUCCESS,
        Ok(Some(output)) => (output, ExitCode::SUCCESS),
        Err(failure) => (json!(failure), ExitCode::FAILURE),
    };
    output["cniVersion"] = version.into();
    writeln!(std::io::stdout(), "{output}").map_or(ExitCode::FAILURE, |()| code)
}

async fn run(command: &str, input: Value) -> Result<Option<Value>, Failure> {
    let config: Config = serde_json::from_value(input).map_err(|error| Failure::new(INVALID_CONFIGURATION, error))?;
    let socket = match config.api.as_deref().map_or_else(|| Ok(Api::default()), str::parse) {
        Ok(Api::Unix(socket)) => socket,
        _ => {
            return Err(Failure::new(
                INVALID_CONFIGURATION,
                "api must be the local daemon's socket, as unix:PATH",
            ));
        }
    };
    let plugin = Plugin {
        config,
        client: Client::Unix(socket),
    };
    match command {
        "ADD" => {
            return plugin
                .add(&attachment()?, &variable("CNI_NETNS")?)
                .await
                .map(|result| Some(json!(result)));
        }
        "DEL" => {
            plugin
                .delete(&plugin.name(&attachment()?, &plugin.node().await?))
                .await?
        }
        "CHECK" => plugin.check(&attachment()?, &variable("CNI_NETNS")?).await?,
        "GC" => plugin.collect_garbage().await?,
        "STATUS" => plugin.status().await.map_err(|problem| Failure {
            code: UNAVAILABLE,
            ..problem.into()
        })?,
        _ => {
            return Err(Failure::new(
                INVALID_ENVIRONMENT,
                format!("unknown CNI_COMMAND {command:?}"),
            ));
        }
    }
    Ok(None)
}

struct Plugin {
    config: Config,
    client: Client,
}

impl Plugin {
    async fn add(&self, attachment: &Attachment, netns: &str) -> Result<Success, Failure> {
        let (config, node) = (&self.config, self.node().await?);
        let name = self.name(attachment, &node);
        let container =
            json!({"node": node, "id": attachment.id, "interface": attachment.ifname, "network": config.name});
        let (mac, addresses) = config.requested(&variable("CNI_ARGS").unwrap_or_default());
        let spec = json!({
            "network": config.network, "labels": config.labels, "container": container, "mac": mac, "addresses": addresses
        });
        let endpoint = json!({"kind": "Endpoint", "domain": config.domain, "name": name, "spec": spec});
        let applied: Applied = self.client.post("/v1/apply", &json!({"objects": [endpoint]})).await?;
        let path = format!("/v1/endpoints/{}/{name}/attach", config.domain);
        let attached: Result<Attached, _> = self
            .client
            .post(&path, &json!({"netns": netns, "ifname": attachment.ifname}))
            .await;
        if attached.is_err() && applied.objects.iter().all(|object| object.action == Action::Created) {
            // If this fails too, the runtime's DEL or GC removes the endpoint.
            let _ = self.delete(&name).await;
        }
        Ok(Success::new(config, &attached?, &attachment.ifname, netns))
    }

    /// Detaches first, because that waits until the interface is gone.
    async fn delete(&self, name: &str) -> Result<(), Problem> {
        let domain = &self.config.domain;
        let _: Value = self
            .client
            .post(&format!("/v1/endpoints/{domain}/{name}/release"), &json!({}))
            .await?;
        found::<Value>(
            self.client
                .delete(&format!("/v1/domains/{domain}/endpoints/{name}"))
                .await,
        )
        .map(drop)
    }

    async fn check(&self, attachment: &Attachment, netns: &str) -> Result<(), Failure> {
        let (domain, node) = (&self.config.domain, self.node().await?);
        let name = self.name(attachment, &node);
        let endpoint = found::<Object>(
            self.client
                .get(&format!("/v1/domains/{domain}/endpoints/{name}?programmed=false"))
                .await,
        )?;
        let status = endpoint
            .ok_or_else(|| Failure::new(UNKNOWN_CONTAINER, format!("there is no endpoint {domain}/{name}")))?
            .status;
        let configured =
            addresses(netns, &attachment.ifname).map_err(|error| Failure::new(FAILED, format!("{netns}: {error}")))?;
        let problem = match status.addresses.iter().find(|address| !configured.contains(address)) {
            _ if status.attachment.is_none_or(|at| at.node != node) => {
                Some("it is not attached on this node".to_owned())
            }
            Some(address) => Some(format!("{} lacks the address {address}", attachment.ifname)),
            None => status.conditions.first().map(|condition| condition.message.clone()),
        };
        problem.map_or(Ok(()), |problem| {
            Err(Failure::new(FAILED, format!("endpoint {domain}/{name}: {problem}")))
        })
    }

    /// Deletes this node's endpoints of this CNI network that the runtime does not list.
    async fn collect_garbage(&self) -> Result<(), Problem> {
        let (config, node) = (&self.config, self.node().await?);
        let endpoints = found::<Vec<Object>>(
            self.client
                .get(&format!("/v1/domains/{}/endpoints", config.domain))
                .await,
        )?;
        let mut result = Ok(());
        for endpoint in endpoints.unwrap_or_default() {
            let container = &endpoint.spec["container"];
            let mut valid = config.valid_attachments.iter().chain(&config.attachments).flatten();
            if container["node"] == node
                && container["network"] == config.name
                && !valid.any(|it| container["id"] == it.id && container["interface"] == it.ifname)
            {
                result = result.and(self.delete(&endpoint.name).await);
            }
        }
        result
    }

    async fn status(&self) -> Result<(), Problem> {
        let Config { domain, network, .. } = &self.config;
        self.client
            .get::<Value>(&format!("/v1/domains/{domain}/networks/{network}?programmed=false"))
            .await
            .map(drop)
    }

    async fn node(&self) -> Result<String, Problem> {
        Ok(self.client.get::<NodeIdentity>("/v1/node").await?.id)
    }

    /// Starts with the short container ID that runtimes show.
    fn name(&self, attachment: &Attachment, node: &str) -> String {
        let hash = Sha256::digest([node, &self.config.name, &attachment.id, &attachment.ifname].join("\0"));
        let short = attachment.id.chars().take(12).map(|c| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_lowercase()
            } else {
                '-'
            }
        });
        let name = format!(
            "{}-{}",
            String::from_iter(short),
            data_encoding::HEXLOWER.encode(&hash[..6])
        );
        name.trim_start_matches('-').to_owned()
    }
}

fn variable(name: &str) -> Result<String, Failure> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty());
    value.ok_or_else(|| Failure::new(INVALID_ENVIRONMENT, format!("{name} is not set")))
}

fn attachment() -> Result<Attachment, Failure> {
    Ok(Attachment {
        id: variable("CNI_CONTAINERID")?,
        ifname: variable("CNI_IFNAME")?,
    })
}

fn found<T>(answer: Result<T, Problem>) -> Result<Option<T>, Problem> {
    match answer {
        Err(Problem::Api(error)) if error.code == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The addresses of a container's interface. The calling thread stays in the container's namespace.
fn addresses(netns: &str, interface: &str) -> std::io::Result<Vec<String>> {
    setns(std::fs::File::open(netns)?, CloneFlags::CLONE_NEWNET)?;
    let addresses = nix::ifaddrs::getifaddrs()?
        .filter(|it| it.interface_name == interface)
        .filter_map(|it| it.address);
    let addresses = addresses.filter_map(|it| {
        it.as_sockaddr_in()
            .map(|v4| IpAddr::V4(v4.ip()))
            .or_else(|| Some(it.as_sockaddr_in6()?.ip().into()))
    });
    Ok(addresses.map(|address| address.to_string()).collect())
}
