//! Checks a step's configuration against the function's schema, and encodes it as the function reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

use super::manifest::{FunctionManifest, Parameter, ParameterType as Type};

/// Bytes of a key of `fabric_lists`, without its prefix length.
pub const LIST_KEY: usize = 256;
const STRING: usize = 128;

/// A step's `config`.
pub type Settings = BTreeMap<String, Value>;

/// The content of a function's configuration maps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Config {
    /// The value of `fabric_config`.
    pub values: Vec<u8>,
    /// The keys of `fabric_lists`: prefix length and data.
    pub lists: BTreeSet<(usize, Vec<u8>)>,
}

/// Why a configuration does not fit a schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A key, and the keys of the schema.
    #[error("unknown key {0:?}; the function's keys are [{1}]")]
    Unknown(String, String),
    /// A key without a default.
    #[error("{0} is required")]
    Missing(String),
    /// A key, what it takes, and what was given.
    #[error("{0}: expected {1}, not {2}")]
    Value(String, String, String),
}

impl Config {
    /// Encodes settings, with defaults for the keys that they lack.
    pub fn new(manifest: &FunctionManifest, settings: &Settings) -> Result<Self, ConfigError> {
        let keys: Vec<&str> = manifest.config.iter().map(|it| &*it.name).collect();
        if let Some(key) = settings.keys().find(|key| !keys.contains(&key.as_str())) {
            return Err(ConfigError::Unknown(key.clone(), keys.join(", ")));
        }
        let mut config = Self::default();
        for (id, parameter) in (0..=u8::MAX).zip(&manifest.config) {
            let value = settings.get(&parameter.name).or(parameter.default.as_ref());
            config.push(
                id,
                parameter,
                value.ok_or_else(|| ConfigError::Missing(parameter.name.clone()))?,
            )?;
        }
        Ok(config)
    }

    /// All zeros, for verifying a function that no step uses yet.
    #[must_use]
    pub fn blank(manifest: &FunctionManifest) -> Self {
        Self {
            values: vec![0; manifest.config.iter().map(Parameter::size).sum()],
            lists: BTreeSet::new(),
        }
    }

    pub(super) fn push(&mut self, id: u8, parameter: &Parameter, value: &Value) -> Result<(), ConfigError> {
        let encode = |value: &Value| {
            parameter
                .encode(value)
                .ok_or_else(|| ConfigError::Value(parameter.name.clone(), parameter.expected(), value.to_string()))
        };
        let end = self.values.len() + parameter.size();
        if matches!(parameter.kind, Type::Integers | Type::Prefixes | Type::Names) {
            let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            for item in items {
                let (bits, data) = encode(item)?;
                self.lists.insert((8 + bits, [&[id], &data[..]].concat()));
            }
            self.values
                .extend([id.into(), items.len() as u32].into_iter().flat_map(u32::to_ne_bytes));
        } else {
            self.values.extend(encode(value)?.1);
        }
        self.values.resize(end, 0);
        Ok(())
    }
}

impl Parameter {
    fn size(&self) -> usize {
        match self.kind {
            Type::Address => 16,
            Type::String => STRING,
            _ => 8,
        }
    }

    /// The significant bits and the bytes of a value or list item.
    fn encode(&self, value: &Value) -> Option<(usize, Vec<u8>)> {
        let integer = || {
            value
                .as_u64()
                .filter(|it| (self.min.unwrap_or(0)..=self.max.unwrap_or(u64::MAX)).contains(it))
        };
        let bytes: Vec<u8> = match self.kind {
            Type::Integer => integer()?.to_ne_bytes().into(),
            Type::Integers => integer()?.to_be_bytes().into(),
            Type::Boolean => u64::from(value.as_bool()?).to_ne_bytes().into(),
            Type::Address => mapped(value.as_str()?.parse().ok()?),
            Type::String => value.as_str().filter(|it| it.len() < STRING)?.into(),
            Type::Names => name(value.as_str()?)?,
            Type::Prefixes => {
                let text = value.as_str()?;
                let net = text
                    .parse()
                    .ok()
                    .or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))?;
                return Some((
                    usize::from(128 - net.max_prefix_len() + net.prefix_len()),
                    mapped(net.network()),
                ));
            }
        };
        Some((bytes.len() * 8, bytes))
    }

    fn expected(&self) -> String {
        match self.kind {
            Type::Integer | Type::Integers => {
                let limit = self.max.map_or_else(|| "upward".into(), |max| format!("to {max}"));
                return format!("an integer from {} {limit}", self.min.unwrap_or(0));
            }
            Type::Boolean => "true or false",
            Type::Address => "an IP address",
            Type::String => "a string of at most 127 bytes",
            Type::Prefixes => "an IP address or prefix",
            Type::Names => "an ASCII name such as example.com, *.example.com or *",
        }
        .into()
    }
}

fn mapped(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets().into(),
        IpAddr::V6(v6) => v6.octets().into(),
    }
}

/// Reverses a name, so that a wildcard becomes a prefix.
fn name(text: &str) -> Option<Vec<u8>> {
    if text == "*" {
        return Some(Vec::new());
    }
    let text = text.strip_suffix('.').unwrap_or(text);
    let (name, end) = text.strip_prefix("*.").map_or((text, 0), |parent| (parent, b'.'));
    let is_label = |it: &str| {
        (1..=63).contains(&it.len()) && it.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it))
    };
    (name.len() <= 253 && name.split('.').all(is_label))
        .then(|| name.to_ascii_lowercase().bytes().rev().chain([end]).collect())
}
