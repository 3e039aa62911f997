//! The manifest of a function package.

use std::collections::BTreeSet;

use membership::id::Label;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::config::Config;

const ITEMS_MAX: usize = 16;

/// The content of `function.yaml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PackageManifest)]
pub struct FunctionManifest {
    /// The function's name, chosen by its author.
    #[schema(value_type = String)]
    pub name: Label,
    /// The function's version, chosen by its author.
    pub version: String,
    /// The function ABI: 2.
    pub abi: u32,
    /// Whether the function keeps per-connection state.
    pub hook: Hook,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The actions that the function may take besides dropping packets.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub capabilities: BTreeSet<Capability>,
    /// The members of the function's configuration struct, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub config: Vec<Parameter>,
    /// The names of the function's counters, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub counters: Vec<String>,
}

/// How a function is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = PackageHook)]
pub enum Hook {
    /// Called for every packet, without per-connection state.
    Packet,
    /// Called with per-connection state, until the function is done with the connection.
    Flow,
}

/// A permission that a function asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Capability {
    /// Editing packets and replying.
    Write,
    /// Copying packets to an endpoint.
    Mirror,
}

/// A configuration key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Parameter {
    /// The key.
    pub name: String,
    /// The type of the value.
    #[serde(rename = "type")]
    pub kind: ParameterType,
    /// The minimum, for integers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<u64>,
    /// The maximum, for integers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
    /// The default value; the key is required if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<Value>,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
}

/// The type of a configuration key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ParameterType {
    /// An unsigned 64-bit integer.
    Integer,
    /// True or false.
    Boolean,
    /// An IP address.
    Address,
    /// Up to 127 bytes of text.
    String,
    /// A list of integers.
    Integers,
    /// A list of IP prefixes.
    Prefixes,
    /// A list of DNS names, which may start with a wildcard.
    Names,
}

impl FunctionManifest {
    /// Checks what the field types cannot express.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.abi != 2 {
            return Err(format!("abi is {}, but this release runs packages of ABI 2", self.abi));
        }
        let descriptions = self.config.iter().map(|it| &it.description);
        if descriptions
            .chain([&self.version, &self.description])
            .any(|it| it.len() > 256 || it.trim_end().contains(char::is_control))
        {
            return Err("the version and each description must be one line of at most 256 bytes".into());
        }
        identifiers("config", self.config.iter().map(|it| &it.name))?;
        identifiers("counters", self.counters.iter())?;
        let mut defaults = self.config.iter().filter_map(|it| Some((it, it.default.as_ref()?)));
        defaults
            .try_for_each(|(it, value)| Config::default().push(0, it, value))
            .map_err(|error| format!("default of {error}"))
    }
}

fn identifiers<'a>(field: &str, names: impl Iterator<Item = &'a String>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for name in names {
        let valid =
            (1..=63).contains(&name.len()) && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it));
        if !valid || !seen.insert(name) || seen.len() > ITEMS_MAX {
            return Err(format!(
                "{field}: {name:?}: expected at most {ITEMS_MAX} different names of letters, digits, _ and -"
            ));
        }
    }
    Ok(())
}
