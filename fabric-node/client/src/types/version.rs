//! Object versions and preconditions.

use std::fmt;
use std::str::FromStr;

use hyper::http::header::{IF_MATCH, IF_NONE_MATCH};
use hyper::http::{HeaderMap, HeaderName};
use membership::record::Digest;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::ApiError;

/// Number of hexadecimal digits after the `v`.
const DIGITS: usize = 16;
/// Maximum number of versions in one header.
const LISTED_MAX: usize = 16;

/// A version ID: `v` and 16 hexadecimal digits. An object in conflict has an ID derived from all its conflicting
/// versions, so a client that passes it has seen all of them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String, pattern = "^v[0-9a-f]{16}$", example = "v5f0e2c9a7b114d32")]
pub struct Version(String);

/// The error for a string that is not a valid version ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a version: expected v and 16 hexadecimal digits, as `fabricctl get … -o yaml` and `fabricctl \
     history` show it"
)]
pub struct NotAVersion(String);

impl Version {
    /// Derives the version ID from a digest.
    #[must_use]
    pub fn of(digest: Digest) -> Self {
        let text = digest.to_string();
        Self(format!("v{}", text.get(..DIGITS).unwrap_or(&text)))
    }

    /// The quoted form for the `ETag` header.
    #[must_use]
    pub fn etag(&self) -> String {
        format!("\"{}\"", self.0)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for Version {
    type Err = NotAVersion;

    fn from_str(text: &str) -> Result<Self, NotAVersion> {
        let digits = text.strip_prefix('v').filter(|digits| digits.len() == DIGITS);
        let hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        match digits {
            Some(digits) if digits.bytes().all(hex) => Ok(Self(text.to_owned())),
            Some(_) | None => Err(NotAVersion(text.chars().take(2 * DIGITS).collect())),
        }
    }
}

impl TryFrom<String> for Version {
    type Error = NotAVersion;

    fn try_from(text: String) -> Result<Self, NotAVersion> {
        text.parse()
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.0
    }
}

/// A condition that an object must meet for a write to proceed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Precondition {
    /// The object has one of these versions.
    Version(Vec<Version>),
    /// The object exists, in any version.
    Present,
    /// The object does not exist, as far as this node knows.
    Absent,
}

impl Precondition {
    /// Parses `If-Match` and `If-None-Match`. Weak tags are refused, because they never match a write.
    pub fn of(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
        let (matching, none) = (
            joined_header(headers, &IF_MATCH)?,
            joined_header(headers, &IF_NONE_MATCH)?,
        );
        match (matching.as_deref(), none.as_deref()) {
            (None, None) => Ok(None),
            (None, Some("*")) => Ok(Some(Self::Absent)),
            (Some("*"), None) => Ok(Some(Self::Present)),
            (Some(tags), None) => tags.parse().map(Some),
            (_, Some(_)) => Err(ApiError::bad_request(
                "If-None-Match supports only * (the object must not exist) and cannot be combined with If-Match",
            )),
        }
    }

    /// The equivalent request header.
    #[must_use]
    pub fn header(&self) -> (HeaderName, String) {
        match self {
            Self::Version(versions) => {
                let tags: Vec<String> = versions.iter().map(Version::etag).collect();
                (IF_MATCH, tags.join(", "))
            }
            Self::Present => (IF_MATCH, "*".to_owned()),
            Self::Absent => (IF_NONE_MATCH, "*".to_owned()),
        }
    }
}

/// Parsers for `--if-version`.
impl Precondition {
    /// Parses a version ID.
    pub fn version(text: &str) -> Result<Self, NotAVersion> {
        text.parse().map(|version| Self::Version(vec![version]))
    }

    /// Parses a version ID, or `none` for an object that must not exist.
    pub fn version_or_none(text: &str) -> Result<Self, String> {
        match text {
            "none" => Ok(Self::Absent),
            version => Self::version(version)
                .map_err(|error| format!("{error}; or write none for an object that must not exist yet")),
        }
    }
}

/// Parses the tag list of `If-Match`.
impl FromStr for Precondition {
    type Err = ApiError;

    fn from_str(tags: &str) -> Result<Self, ApiError> {
        let wrong = |tag: &str| {
            let tag: String = tag.chars().take(64).collect();
            ApiError::bad_request(format!(
                "If-Match: {tag} is not a valid ETag; use the ETag of `GET /v1/domains/DOMAIN/KIND/NAME` with its \
                 quotes"
            ))
        };
        let tags: Vec<&str> = tags.split(',').map(str::trim).collect();
        if tags.len() > LISTED_MAX {
            return Err(ApiError::bad_request(format!("If-Match: more than {LISTED_MAX} tags")));
        }
        let version = |tag: &&str| {
            let bare = tag.strip_circumfix('"', '"');
            bare.and_then(|bare| bare.parse().ok()).ok_or_else(|| wrong(tag))
        };
        tags.iter().map(version).collect::<Result<_, _>>().map(Self::Version)
    }
}

/// All values of a header as one list (RFC 9110 section 5.3).
fn joined_header(headers: &HeaderMap, name: &HeaderName) -> Result<Option<String>, ApiError> {
    let mut values = Vec::new();
    for value in headers.get_all(name) {
        let text = value.to_str();
        values.push(text.map_err(|_| ApiError::bad_request(format!("{name}: the header value is not valid text")))?);
    }
    Ok((!values.is_empty()).then(|| values.join(",")))
}

impl fmt::Display for Precondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(versions) => {
                let versions: Vec<String> = versions.iter().map(ToString::to_string).collect();
                f.write_str(&versions.join(" or "))
            }
            Self::Present => f.write_str("any version"),
            Self::Absent => f.write_str("none"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::error::Code;

    const A: &str = "v0123456789abcdef";
    const B: &str = "vfedcba9876543210";

    fn of(headers: &[(&HeaderName, &str)]) -> Result<Option<Precondition>, Code> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, value.parse().expect("a header"));
        }
        Precondition::of(&map).map_err(|error| error.code)
    }

    #[test]
    fn preconditions_parse_from_headers() {
        let (a, b): (Version, Version) = (A.parse().expect("good"), B.parse().expect("good"));
        let [a_tag, b_tag] = [a.etag(), b.etag()];
        assert_eq!(of(&[]), Ok(None));
        assert_eq!(of(&[(&IF_MATCH, "*")]), Ok(Some(Precondition::Present)));
        assert_eq!(of(&[(&IF_NONE_MATCH, "*")]), Ok(Some(Precondition::Absent)));
        let both = Precondition::Version(vec![a.clone(), b]);
        let listed = format!("{a_tag}, {b_tag}");
        assert_eq!(of(&[(&IF_MATCH, &listed)]), Ok(Some(both.clone())));
        assert_eq!(of(&[(&IF_MATCH, &a_tag), (&IF_MATCH, &b_tag)]), Ok(Some(both.clone())));
        let (name, value) = both.header();
        assert_eq!(of(&[(&name, &value)]), Ok(Some(both)));
        let many = vec![a_tag.as_str(); LISTED_MAX + 1].join(",");
        for wrong in [
            A,
            "",
            "\"\"",
            "W/\"v0123456789abcdef\"",
            "\"v0123456789ABCDEF\"",
            many.as_str(),
        ] {
            assert_eq!(of(&[(&IF_MATCH, wrong)]), Err(Code::BadRequest), "{wrong}");
        }
        assert_eq!(of(&[(&IF_NONE_MATCH, &a_tag)]), Err(Code::BadRequest));
        assert_eq!(of(&[(&IF_MATCH, "*"), (&IF_NONE_MATCH, "*")]), Err(Code::BadRequest));
    }

    #[test]
    fn version_argument_parses_displayed_form() {
        assert_eq!(Precondition::version_or_none("none"), Ok(Precondition::Absent));
        let version: Version = A.parse().expect("good");
        assert_eq!(
            Precondition::version_or_none(A),
            Ok(Precondition::Version(vec![version]))
        );
        for wrong in ["", "v", "0123456789abcdef", "v0123456789abcde", "v0123456789abcdeff"] {
            assert!(Precondition::version_or_none(wrong).is_err(), "{wrong}");
        }
        let digest = Digest::of(&[b"a"]);
        assert!(digest.to_string().starts_with(&Version::of(digest).to_string()[1..]));
    }
}
