//! The CNI plugin. [`netavark`] is its counterpart for Podman.

mod lost_aliases;
pub mod netavark;
mod network;
mod protocol;

use std::io::Write as _;
use std::net::IpAddr;
use std::process::ExitCode;

use fabric_client::{Error, Kind};
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};

use self::network::{Attachment, ContainerNetwork, found};
use self::protocol::{
    Config, FAILED, Failure, INCOMPATIBLE_VERSION, INVALID_CONFIGURATION, INVALID_ENVIRONMENT, LATEST, Success,
    UNAVAILABLE, UNDECODABLE, UNKNOWN_CONTAINER, VERSIONS,
};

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
    let invalid = |message| Failure::new(INVALID_CONFIGURATION, message);
    let Some(input) = lost_aliases::complete(input).await else {
        return Ok(None);
    };
    let config: Config = network::decode(input.clone()).map_err(invalid)?;
    let network = ContainerNetwork {
        name: config.name.clone(),
        domain: config.domain.clone(),
        network: config.network.clone(),
        labels: config.labels.clone(),
        endpoint_prefix: config.endpoint_prefix.clone(),
        description: config.description.clone(),
        client: network::client(config.api.as_deref()).map_err(invalid)?,
    };
    let plugin = Plugin { config, network };
    match command {
        "ADD" => {
            let result = plugin.add(&attachment()?, &variable("CNI_NETNS")?).await?;
            if let Err(error) = lost_aliases::recover(&input, &attachment()?) {
                eprintln!("fabric-cni: the container's aliases may not resolve: {error}");
            }
            return Ok(Some(json!(result)));
        }
        "DEL" => plugin.network.remove(&attachment()?).await?,
        "CHECK" => plugin.check(&attachment()?, &variable("CNI_NETNS")?).await?,
        "GC" => plugin.collect_garbage().await?,
        "STATUS" => plugin
            .status()
            .await
            .map_err(|message| Failure::new(UNAVAILABLE, message))?,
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
    network: ContainerNetwork,
}

impl Plugin {
    async fn add(&self, attachment: &Attachment, netns: &str) -> Result<Success, Failure> {
        let requested = self.config.requested(&variable("CNI_ARGS").unwrap_or_default())?;
        let attached = self.network.add(attachment, netns, requested).await?;
        Ok(Success::new(&self.config, &attached, &attachment.ifname, netns))
    }

    async fn check(&self, attachment: &Attachment, netns: &str) -> Result<(), Failure> {
        let (domain, node) = (&self.config.domain, self.network.client.node().await?.id);
        let name = self.network.endpoint_name(attachment, &node);
        let endpoint = found(self.network.client.object(Kind::Endpoint, domain.as_str(), &name).await)?;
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
    async fn collect_garbage(&self) -> Result<(), Error> {
        let (config, node) = (&self.config, self.network.client.node().await?.id);
        let endpoints = found(
            self.network
                .client
                .objects(Kind::Endpoint, Some(config.domain.as_str()))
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
                result = result.and(self.network.delete(&endpoint.name).await);
            }
        }
        result
    }

    async fn status(&self) -> Result<(), String> {
        let Config { domain, network, .. } = &self.config;
        let object = self
            .network
            .client
            .object(Kind::Network, domain.as_str(), network.as_str());
        let object = object.await.map_err(|error| network::message(&error))?;
        match object.status.full_subnets.first() {
            Some(subnet) => Err(format!("no address of {subnet} is free")),
            None => Ok(()),
        }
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
