//! Deserializers that reject null. A bare `from:` is probably a mistake, and treating it as omitted would allow any
//! peer.

use serde::{Deserialize, Deserializer, de::Error as _};

use super::SpecError;

/// Reads a field that is not null.
pub(super) fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer)?.ok_or_else(|| D::Error::custom(SpecError::Null))
}

/// Reads a field that may be omitted, but must not be null.
pub(super) fn optional<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    present(deserializer).map(Some)
}
