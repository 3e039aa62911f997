//! Lenient deserializers that accept other unambiguous spellings of settings.

use std::fmt;
use std::marker::PhantomData;

use membership::id::{IdError, Label};
use overlay::quantity::{Unit, boolean};
use serde::de::value::{SeqAccessDeserializer, StrDeserializer};
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// A node's name is the first part of a host name, in lower case.
pub(super) fn node_name(text: &str) -> Result<Label, IdError> {
    let is_address = text.parse::<std::net::IpAddr>().is_ok();
    text.split('.')
        .next()
        .filter(|_| !is_address)
        .unwrap_or(text)
        .to_ascii_lowercase()
        .parse()
}

pub(super) fn name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Label>, D::Error> {
    node_name(&String::deserialize(deserializer)?)
        .map(Some)
        .map_err(Error::custom)
}

pub(super) fn any_case<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::deserialize(StrDeserializer::new(
        &String::deserialize(deserializer)?.to_ascii_lowercase(),
    ))
}

pub(super) fn level<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(["warning", "Warning", "WARNING"]
        .iter()
        .fold(String::deserialize(deserializer)?, |text, it| text.replace(it, "warn")))
}

pub(super) fn connections<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    match scalar::<_, i64>(deserializer)? {
        count @ 16_384..=4_194_304 => Ok(count as u32),
        _ => Err(Error::custom("connections must be from 16384 to 4194304")),
    }
}

pub(super) fn first_of_two_ports<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u16, D::Error> {
    match scalar::<_, i64>(deserializer)? {
        port @ 1..65_535 => Ok(port as u16),
        _ => Err(Error::custom("port must be from 1 to 65534")),
    }
}

pub(super) fn routing_table<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    const MAIN: u32 = 254;
    const LOCAL: u32 = 255;
    let value = toml::Value::deserialize(deserializer)?;
    let is_main = value.as_str().is_some_and(|it| it.eq_ignore_ascii_case("main"));
    let table = if is_main { Some(MAIN) } else { scalar(value).ok() };
    let table = table.filter(|it| ![0, LOCAL].contains(it));
    table.ok_or_else(|| Error::custom("table must be \"main\" or the number of a routing table, other than 0 and 255"))
}

/// A number or a boolean, also in quotes.
pub(super) fn scalar<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    let value = match toml::Value::deserialize(deserializer)? {
        toml::Value::String(text) => match (
            Unit::Count.parse(&text).and_then(|it| i64::try_from(it).ok()),
            boolean(&text),
        ) {
            (Some(number), _) => number.into(),
            (_, Some(truth)) => truth.into(),
            _ => text.into(),
        },
        value => value,
    };
    T::deserialize(value).map_err(|error| Error::custom(error.message()))
}

/// DNS names and IP addresses.
pub(super) fn hosts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let host = |text: String| {
        let host = text.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        let is_valid = rustls::pki_types::ServerName::try_from(host.as_str()).is_ok();
        is_valid
            .then_some(host)
            .ok_or_else(|| Error::custom(format!("{text:?} is neither a DNS name nor an IP address")))
    };
    list(deserializer)?.into_iter().map(host).collect()
}

/// A list, or its items in one string with commas.
pub(super) fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    struct List<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Vec<T>, E> {
            text.split(',')
                .map(|it| T::deserialize(StrDeserializer::new(it.trim())))
                .collect()
        }

        fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Vec<T>, A::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(items))
        }
    }
    deserializer.deserialize_any(List(PhantomData))
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn lenient_spellings_equal_canonical_form() {
        let written = "\u{feff}node.name = 'Host1.example.com'\nmesh = {listen = ':7790', advertise = '192.0.2.9'}\nlog = {level = 'warning', format = 'JSON'}\nunderlay = {geneve_port = '6099', strict_vxlan = 'yes'}\nwire.max = '6'";
        let clean = "node.name = 'host1'\nmesh.advertise = ['192.0.2.9']\nlog = {level = 'warn', format = 'json'}\nunderlay = {geneve_port = 6099, strict_vxlan = true}\nwire.max = 6";
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a.toml");
        std::fs::write(&file, Vec::from_iter(written.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
        assert_eq!(
            Config::load(Some(&file), Some(folder.path())).unwrap(),
            Config::parse(&file, clean).unwrap()
        );
    }
}
