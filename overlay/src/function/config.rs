//! Checks a step's configuration against the function's schema, and encodes it as the function reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

use super::manifest::{FunctionManifest, Parameter, ParameterType as Type};
use crate::types::dns_name::DnsName;
use crate::types::quantity::{Unit, boolean};
use crate::types::range::{self, AddressRange};
use crate::types::text::excerpt;

/// Bytes of a key of `fabric_lists`, without its prefix length.
pub const LIST_KEY: usize = 256;
const STRING: usize = 128;
/// Bounds the expansion of ranges. It exceeds the capacity of a step's lists.
const LIST_MAX: usize = 16_384;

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
    /// The unknown key, and the valid keys.
    #[error("unknown key {0:?}; the function's keys are [{1}]")]
    Unknown(String, String),
    /// A required key is missing.
    #[error("{0} is required")]
    Missing(String),
    /// The key, a description of the expected value, and the given value.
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
        let value = &parameter.canonical(value).map_err(|item| parameter.invalid(&item))?;
        let encode = |value: &Value| parameter.encode(value).ok_or_else(|| parameter.invalid(value));
        let end = self.values.len() + parameter.size();
        if let Value::Array(items) = value {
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

impl FunctionManifest {
    /// Rewrites the valid settings in canonical form.
    pub(crate) fn normalize(&self, settings: &mut Settings) {
        for parameter in &self.config {
            if let Some(value) = settings.get_mut(&parameter.name) {
                parameter.normalize(value);
            }
        }
    }

    /// Rewrites the defaults in canonical form, which every release can read.
    #[must_use]
    pub fn with_canonical_defaults(mut self) -> Self {
        for parameter in &mut self.config {
            let mut default = parameter.default.take();
            default.iter_mut().for_each(|value| parameter.normalize(value));
            parameter.default = default;
        }
        self
    }
}

impl Parameter {
    fn normalize(&self, value: &mut Value) {
        if let Ok(canonical) = self.canonical(value) {
            *value = canonical;
        }
    }

    /// Returns the canonical form of a value, or the invalid part as the error.
    fn canonical(&self, value: &Value) -> Result<Value, Value> {
        let text = |value: &Value| match value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
            _ => Err(value.clone()),
        };
        let items = match (self.kind, value) {
            (Type::Integer | Type::Boolean | Type::Address | Type::String, _) => {
                return self.scalar(&text(value)?).ok_or_else(|| value.clone());
            }
            (_, Value::Array(items)) => items.as_slice(),
            _ => std::slice::from_ref(value),
        };
        let mut list = Vec::new();
        for item in items {
            let text = text(item)?;
            // Reject `1,000` as ambiguous: it may be one number or two.
            if self.kind == Type::Integers && text.split(',').skip(1).any(|part| part.starts_with('0')) {
                return Err(item.clone());
            }
            for part in text
                .split([',', '\n'])
                .map(str::trim)
                .filter(|part| !part.is_empty() || text.is_empty())
            {
                list.extend(
                    self.expand(part)
                        .filter(|it| list.len() + it.len() <= LIST_MAX)
                        .ok_or(part)?,
                );
            }
        }
        Ok(list.into())
    }

    /// Expands a single value or a range into list items.
    fn expand(&self, text: &str) -> Option<Vec<Value>> {
        match (self.kind, AddressRange::parse(text), text.split_once('-')) {
            (Type::Prefixes, Some(range), _) => {
                Some(range.ok()?.prefixes().iter().map(|it| it.to_string().into()).collect())
            }
            (Type::Integers, _, Some((low, high))) => {
                let unit = Unit::of(&self.name);
                let range = Some(unit.parse(low)?..=unit.parse(high)?).filter(|it| !it.is_empty())?;
                Some(range.take(LIST_MAX + 1).map(Value::from).collect())
            }
            _ => Some(vec![self.scalar(text)?]),
        }
    }

    fn scalar(&self, text: &str) -> Option<Value> {
        Some(match self.kind {
            Type::Integer | Type::Integers => Unit::of(&self.name).parse(text)?.into(),
            Type::Boolean => boolean(text)?.into(),
            Type::Address => range::address(text)?.to_string().into(),
            Type::String | Type::Prefixes => text.into(),
            Type::Names if text == "*" => text.into(),
            Type::Names => {
                let (wildcard, name) = text.strip_prefix("*.").map_or(("", text), |parent| ("*.", parent));
                format!("{wildcard}{}", name.parse::<DnsName>().ok()?.without_final_dot()).into()
            }
        })
    }

    fn invalid(&self, value: &Value) -> ConfigError {
        ConfigError::Value(self.name.clone(), self.expected(), excerpt(&value.to_string()))
    }

    /// The size in bytes of the parameter's member in the configuration struct.
    #[must_use]
    pub fn size(&self) -> usize {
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
            Type::Names => name(value.as_str()?),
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
                let range = format!("an integer from {} {limit}", self.min.unwrap_or(0));
                return match Unit::of(&self.name) {
                    Unit::Count => range,
                    unit => format!("{range}, written as {}", unit.example()),
                };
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

/// Reverses a canonical name, so that a wildcard becomes a prefix.
fn name(text: &str) -> Vec<u8> {
    match text.strip_prefix('*') {
        Some(parent) => parent.bytes().rev().collect(),
        None => text.bytes().rev().chain([0]).collect(),
    }
}
