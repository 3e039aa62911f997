//! The messages of the CNI specification.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use fabric_client::Error;
use fabric_client::types::Attached;
use fabric_client::types::error::Code;
use ipnet::IpNet;
use membership::id::Label;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::network::{Attachment, Requested, message};

/// The supported CNI versions, oldest first.
pub(super) const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", LATEST];
pub(super) const LATEST: &str = "1.1.0";

pub(super) const INCOMPATIBLE_VERSION: u32 = 1;
pub(super) const UNKNOWN_CONTAINER: u32 = 3;
pub(super) const INVALID_ENVIRONMENT: u32 = 4;
pub(super) const UNDECODABLE: u32 = 6;
pub(super) const INVALID_CONFIGURATION: u32 = 7;
const TRY_AGAIN: u32 = 11;
pub(super) const UNAVAILABLE: u32 = 50;
/// Codes from 100 on are the plugin's own.
pub(super) const FAILED: u32 = 100;

/// The plugin's configuration. Runtimes add keys of their own.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Config {
    pub(super) cni_version: String,
    #[serde(default)]
    pub(super) name: String,
    pub(super) domain: Label,
    pub(super) network: Label,
    #[serde(default)]
    pub(super) labels: BTreeMap<String, Value>,
    /// Starts the endpoint's name, in place of the container ID.
    pub(super) endpoint_prefix: Option<String>,
    pub(super) description: Option<String>,
    pub(super) api: Option<String>,
    pub(super) prev_result: Option<Success>,
    #[serde(rename = "cni.dev/valid-attachments")]
    pub(super) valid_attachments: Option<Vec<Attachment>>,
    /// The name of that key in libcni 1.2.0.
    #[serde(rename = "cni.dev/attachments")]
    pub(super) attachments: Option<Vec<Attachment>>,
    #[serde(default, rename = "runtimeConfig")]
    runtime: RuntimeConfig,
}

/// The capabilities `ips`, `mac`, `aliases` and `bandwidth`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RuntimeConfig {
    ips: Vec<String>,
    mac: Option<String>,
    /// A list, or from Podman a list for each network name.
    aliases: Value,
    bandwidth: Option<BTreeMap<String, Value>>,
}

impl Config {
    /// Collects the runtime's requests from the capabilities and `CNI_ARGS`.
    pub(super) fn requested(&self, arguments: &str) -> Result<Requested, Failure> {
        let mut limits = self.runtime.bandwidth.iter().flatten();
        if limits.any(|(key, value)| key.ends_with("Rate") && *value != 0) {
            let message = "bandwidth: fabric-cni cannot limit one container; remove its bandwidth limit, and use a Chain with builtin/rate-limit";
            return Err(Failure::new(INVALID_CONFIGURATION, message));
        }
        let argument = |key| arguments.split(';').find_map(|pair| pair.strip_prefix(key));
        let listed = argument("IP=").unwrap_or_default().split_terminator(',');
        let addresses = listed.chain(self.runtime.ips.iter().map(String::as_str));
        // Any user of a Kubernetes cluster can choose a pod's name. Podman passes a container's name as both of these.
        let (name, namespace) = (argument("K8S_POD_NAME="), argument("K8S_POD_NAMESPACE="));
        let is_pod = argument("K8S_POD_UID=").is_some() || namespace.is_some() && namespace != name;
        let names = name
            .filter(|_| !is_pod)
            .into_iter()
            .chain(argument("NERDCTL_CNI_DHCP_HOSTNAME="));
        let aliases = self.runtime.aliases.get(&self.name).unwrap_or(&self.runtime.aliases);
        let aliases = aliases.as_array().into_iter().flatten().filter_map(Value::as_str);
        Ok(Requested {
            mac: self.runtime.mac.as_deref().or(argument("MAC=")).map(String::from),
            addresses: addresses
                .filter_map(|address| address.split('/').next())
                .map(String::from)
                .collect(),
            names: names.chain(aliases).map(String::from).collect(),
        })
    }
}

/// The result of ADD.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Success {
    interfaces: Vec<Value>,
    ips: Vec<Value>,
    routes: Vec<Value>,
    dns: serde_json::Map<String, Value>,
}

impl Success {
    /// Appends an attachment to the result of the earlier plugins.
    pub(super) fn new(config: &Config, attached: &Attached, ifname: &str, netns: &str) -> Self {
        let mut result = config.prev_result.clone().unwrap_or_default();
        let mut interface = json!({"name": ifname, "mac": attached.mac, "sandbox": netns});
        if config.cni_version == LATEST {
            interface["mtu"] = json!(attached.mtu);
        }
        result
            .interfaces
            .extend([json!({"name": attached.interface}), interface]);
        // Sorted, because runtimes take the first address as the primary one and expect IPv4 there.
        let addresses: BTreeSet<IpNet> = attached
            .addresses
            .iter()
            .filter_map(|address| address.parse().ok())
            .collect();
        for address in addresses {
            let mut ip = json!({"address": address, "interface": result.interfaces.len() - 1});
            if let Some(gateway) = attached.gateways.iter().find(|gateway| address.contains(*gateway)) {
                ip["gateway"] = json!(gateway);
            }
            if config.cni_version.starts_with("0.") {
                ip["version"] = json!(if address.addr().is_ipv4() { "4" } else { "6" });
            }
            result.ips.push(ip);
        }
        for (default, v4) in [("0.0.0.0/0", true), ("::/0", false)] {
            let gateway = attached.gateways.iter().find(|gateway| IpAddr::is_ipv4(gateway) == v4);
            result.routes.extend(
                gateway
                    .filter(|_| !attached.no_default_route)
                    .map(|gateway| json!({"dst": default, "gw": gateway})),
            );
        }
        if !attached.resolvers.is_empty() {
            result.dns.insert("nameservers".into(), json!(attached.resolvers));
            result
                .dns
                .insert("search".into(), json!([format!("{}.internal", attached.domain)]));
        }
        result
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Failure {
    pub(super) code: u32,
    pub(super) msg: String,
}

impl Failure {
    pub(super) fn new(code: u32, message: impl ToString) -> Self {
        Self {
            code,
            msg: message.to_string(),
        }
    }
}

impl From<Error> for Failure {
    fn from(problem: Error) -> Self {
        let code = match &problem {
            Error::Api(error) if error.code == Code::InvalidManifest => INVALID_CONFIGURATION,
            error if error.is_transient() => TRY_AGAIN,
            _ => FAILED,
        };
        Self::new(code, message(&problem))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_get_their_names_and_kubernetes_pods_do_not() {
        let config = json!({"cniVersion": "1.0.0", "domain": "red", "network": "lan"});
        let config = Config::deserialize(config).unwrap();
        for (arguments, expected) in [
            ("K8S_POD_NAME=db", &["db"][..]),
            ("K8S_POD_NAMESPACE=db;K8S_POD_NAME=db", &["db"]),
            ("K8S_POD_NAMESPACE=shop;K8S_POD_NAME=www.example.org", &[]),
            ("K8S_POD_NAMESPACE=db;K8S_POD_NAME=db;K8S_POD_UID=1", &[]),
        ] {
            assert_eq!(config.requested(arguments).unwrap().names, expected, "{arguments}");
        }
    }
}
