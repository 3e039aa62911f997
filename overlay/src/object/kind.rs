//! Names of object kinds, and their record keys.

use std::fmt;
use std::str::FromStr;

use membership::id::Label;
use membership::record::Key;

pub use super::table::Kind;
use crate::types::suggest;

/// The error for an unknown kind name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no kind {given:?}; {}kinds are {kinds}", suggestion(*nearest), kinds = Kind::ALL.map(Kind::as_str).join(", "))]
pub struct UnknownKind {
    pub given: String,
    /// The kind with the most similar name, if any is close.
    pub nearest: Option<Kind>,
}

impl Kind {
    /// The kind's name in manifests and record keys.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.info().name
    }

    /// The lower-case plural name.
    #[must_use]
    pub fn plural(self) -> &'static str {
        self.info().plural
    }

    /// The key of an object of this kind in its domain's scope.
    #[must_use]
    pub fn key(self, name: &Label) -> Key {
        Key::new(self.as_str(), name.as_str())
    }

    /// Parses a record key into kind and name. Returns `None` if it is not an object's key.
    #[must_use]
    pub fn of_key(key: &Key) -> Option<(Self, Label)> {
        let kind = Self::ALL.into_iter().find(|kind| kind.as_str() == &*key.kind)?;
        Some((kind, key.name.parse().ok()?))
    }
}

/// Accepts the singular or plural name, ignoring case.
impl FromStr for Kind {
    type Err = UnknownKind;

    fn from_str(text: &str) -> Result<Self, UnknownKind> {
        let typed = text.to_ascii_lowercase();
        let called = |name: &str| {
            Self::ALL
                .into_iter()
                .find(|kind| kind.as_str().eq_ignore_ascii_case(name) || kind.plural() == name)
        };
        let words = Self::ALL.into_iter().flat_map(|kind| [kind.as_str(), kind.plural()]);
        called(&typed).ok_or_else(|| UnknownKind {
            given: crate::types::text::excerpt(text),
            nearest: suggest::nearest(&typed, words).and_then(|word| called(&word.to_ascii_lowercase())),
        })
    }
}

fn suggestion(nearest: Option<Kind>) -> String {
    nearest.map(|kind| format!("did you mean {kind}? ")).unwrap_or_default()
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_parses_in_any_case_and_as_plural() {
        for (text, kind) in [
            ("domain", Kind::Domain),
            ("Networks", Kind::Network),
            ("ENDPOINT", Kind::Endpoint),
            ("routers", Kind::Router),
            ("SecurityPolicies", Kind::SecurityPolicy),
        ] {
            assert_eq!(text.parse(), Ok(kind));
        }
        let error = "Endpiont".parse::<Kind>().unwrap_err();
        assert_eq!(
            error,
            UnknownKind {
                given: "Endpiont".to_owned(),
                nearest: Some(Kind::Endpoint)
            }
        );
        assert!(
            error.to_string().contains("; did you mean Endpoint? kinds are"),
            "{error}"
        );
        let error = "Deployment".parse::<Kind>().unwrap_err().to_string();
        assert!(!error.contains("did you mean"), "{error}");
    }

    #[test]
    fn key_round_trips_to_kind_and_name() {
        let name: Label = "web-1".parse().unwrap();
        for kind in Kind::ALL {
            assert_eq!(Kind::of_key(&kind.key(&name)), Some((kind, name.clone())));
        }
        for key in [
            Key::new("Bridge", "r"),
            Key::new("network", "n"),
            Key::new("Network", "UPPER"),
        ] {
            assert_eq!(Kind::of_key(&key), None, "{key}");
        }
    }
}
