//! Calls `fabric-cni` as a container runtime does.

use std::io::{Seek as _, Write as _};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::netns::{Netns, inside};
use crate::tenant::Tenant;

/// The plugin on one host.
#[derive(Debug, Clone)]
pub struct Plugin<'a> {
    /// The network configuration.
    pub config: Value,
    /// The interface's name in the container.
    pub interface: &'a str,
    tenant: Tenant<'a>,
    host: &'a str,
}

impl<'a> Plugin<'a> {
    /// Configures it for the tenant's network `lan`.
    #[must_use]
    pub fn new(tenant: Tenant<'a>, host: &'a str) -> Self {
        let config = json!({
            "cniVersion": "1.1.0", "name": tenant.domain, "type": "fabric-cni",
            "domain": tenant.domain, "network": "lan", "api": format!("unix:{}", tenant.socket(host).display()),
        });
        Self {
            config,
            interface: "eth0",
            tenant,
            host,
        }
    }

    /// A copy with one configuration key changed.
    #[must_use]
    pub fn with(&self, key: &str, value: impl Into<Value>) -> Self {
        let mut plugin = self.clone();
        plugin.config[key] = value.into();
        plugin
    }

    /// Creates a container. The name of its namespace is also its ID.
    pub fn container(&self, name: &str) -> Result<Netns> {
        Netns::make(self.tenant.lab.netns(&format!("{}-{name}", self.tenant.domain)))
    }

    /// Runs a command that must succeed, and returns its result, or null.
    pub fn call(&self, verb: &str, container: Option<&str>) -> Result<Value> {
        let (success, result) = self.run(verb, container)?;
        ensure!(success, "{verb} {container:?}: {result}");
        Ok(result)
    }

    /// Runs a command that must fail, and returns its error code.
    pub fn error(&self, verb: &str, container: Option<&str>) -> Result<u64> {
        let (success, result) = self.run(verb, container)?;
        ensure!(
            !success && result["msg"].is_string(),
            "{verb} with {} gave no error: {result}",
            self.config
        );
        result["code"].as_u64().context("no error code")
    }

    fn run(&self, verb: &str, container: Option<&str>) -> Result<(bool, Value)> {
        let mut input = tempfile::tempfile()?;
        input.write_all(self.config.to_string().as_bytes())?;
        input.rewind()?;
        let folder = self.tenant.lab.binaries()?;
        let mut command = Command::new(folder.join("fabric-cni"));
        command.env("CNI_COMMAND", verb).env("CNI_PATH", folder).stdin(input);
        if let Some(id) = container {
            command.env("CNI_CONTAINERID", id).env("CNI_IFNAME", self.interface);
            command.env("CNI_NETNS", format!("/run/netns/{id}"));
        }
        let output = inside(&self.tenant.lab.netns(self.host), || {
            command.output().context("fabric-cni")
        })?;
        let result = match output.stdout.trim_ascii() {
            [] => Value::Null,
            text => serde_json::from_slice(text).with_context(|| format!("{output:?}"))?,
        };
        Ok((output.status.success(), result))
    }
}
