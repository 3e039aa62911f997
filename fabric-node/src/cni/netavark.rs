//! The netavark plugin for Podman 5 and later (plugin API 1.0.0).

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::ExitCode;

use fabric_client::types::Attached;
use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Value, json};

use super::network::{Attachment, ContainerNetwork, Requested, client, decode, message};

const USAGE: &str = "this is a netavark plugin; use it with `podman network create --driver fabric -o domain=DOMAIN -o network=NETWORK NAME`";

/// A network of Podman. Empty fields are absent or null.
#[derive(Deserialize)]
struct Network {
    name: String,
    options: Option<BTreeMap<String, String>>,
}

/// The input of `setup` and `teardown`.
#[derive(Deserialize)]
struct Container {
    container_id: String,
    container_name: String,
    port_mappings: Option<Vec<Value>>,
    network: Network,
    network_options: Interface,
}

#[derive(Deserialize)]
struct Interface {
    interface_name: String,
    aliases: Option<Vec<String>>,
    static_ips: Option<Vec<String>>,
    static_mac: Option<String>,
}

/// Runs the command in the arguments. Netavark reads results and errors from standard output.
pub async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os()
        .skip(1)
        .map(|it| it.to_string_lossy().into())
        .collect();
    let (output, code) = match run(&Vec::from_iter(arguments.iter().map(String::as_str))).await {
        Ok(Value::Null) => return ExitCode::SUCCESS,
        Ok(output) => (output, ExitCode::SUCCESS),
        Err(error) => (json!({"error": error}), ExitCode::FAILURE),
    };
    writeln!(std::io::stdout(), "{output}").map_or(ExitCode::FAILURE, |()| code)
}

async fn run(arguments: &[&str]) -> Result<Value, String> {
    let input =
        || serde_json::from_reader(std::io::stdin().lock()).map_err(|error| format!("the input is not JSON: {error}"));
    match arguments {
        ["info"] => Ok(json!({"version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0"})),
        ["create"] => create(input()?),
        ["setup", netns] => decode::<Container>(input()?)?.set_up(netns).await,
        ["teardown", _] => {
            let container: Container = decode(input()?)?;
            let removed = container.network.open()?.remove(&container.attachment()).await;
            removed.map(|()| Value::Null).map_err(|it| message(&it))
        }
        _ => Err(USAGE.into()),
    }
}

/// Checks a new network. It needs no daemon, and the Network may be created later.
fn create(mut network: Value) -> Result<Value, String> {
    decode::<Network>(network.clone())?.open()?;
    for (key, flag, instead) in [
        ("subnets", "--subnet", "the Network's subnets"),
        ("routes", "--route", "a Router's routes"),
        ("internal", "--internal", "a Network without a Gateway"),
    ] {
        if network[key] == true || network[key].as_array().is_some_and(|it| !it.is_empty()) {
            return Err(format!("{flag} is not supported; use {instead}"));
        }
    }
    network["ipam_options"] = json!({"driver": "none"});
    network["dns_enabled"] = false.into();
    Ok(network)
}

impl Network {
    fn open(&self) -> Result<ContainerNetwork, String> {
        let mut options = self.options.clone().unwrap_or_default();
        let (domain, network, api) = (
            options.remove("domain"),
            options.remove("network"),
            options.remove("api"),
        );
        let labels = options
            .into_iter()
            .map(|(key, value)| match key.strip_prefix("label.") {
                Some(label) => Ok((label.to_owned(), value.into())),
                None => Err(format!(
                    "unknown option {key:?}; the options are domain, network, api and label.KEY"
                )),
            });
        let name = |key: &str, value: Option<String>| {
            let value = value.ok_or_else(|| format!("the option {key} is missing; add -o {key}=NAME"))?;
            value.parse().map_err(|error| format!("{key}: {error}"))
        };
        Ok(ContainerNetwork {
            labels: labels.collect::<Result<_, _>>()?,
            name: self.name.clone(),
            domain: name("domain", domain)?,
            network: name("network", network)?,
            endpoint_prefix: None,
            description: None,
            client: client(api.as_deref())?,
        })
    }
}

impl Container {
    fn attachment(&self) -> Attachment {
        Attachment {
            id: self.container_id.clone(),
            ifname: self.network_options.interface_name.clone(),
        }
    }

    async fn set_up(self, netns: &str) -> Result<Value, String> {
        if self.port_mappings.as_ref().is_some_and(|it| !it.is_empty()) {
            // They may be meant for another of the container's networks.
            eprintln!("warning: port mappings do not apply on a Fabric network; use a LoadBalancer with a selector");
        }
        let (attachment, interface) = (self.attachment(), self.network_options);
        let requested = Requested {
            mac: interface.static_mac,
            addresses: interface.static_ips.into_iter().flatten().collect(),
            names: [vec![self.container_name], interface.aliases.unwrap_or_default()].concat(),
        };
        let attached = self.network.open()?.add(&attachment, netns, requested).await;
        Ok(status(&attached.map_err(|it| message(&it))?, &attachment.ifname))
    }
}

fn status(attached: &Attached, ifname: &str) -> Value {
    let mut addresses: Vec<IpNet> = attached.addresses.iter().filter_map(|it| it.parse().ok()).collect();
    addresses.sort();
    let subnets = addresses
        .iter()
        .map(|address| json!({"ipnet": address, "gateway": attached.gateways.iter().find(|it| address.contains(*it))}));
    let search = attached
        .resolvers
        .first()
        .map(|_| format!("{}.internal", attached.domain));
    json!({
        "dns_search_domains": Vec::from_iter(search),
        "dns_server_ips": attached.resolvers,
        "interfaces": {ifname: {"mac_address": attached.mac, "subnets": Vec::from_iter(subnets)}},
    })
}
