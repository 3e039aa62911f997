//! The DSCP of a domain's tunnels.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// `inherit`, a number from 0 to 63, or a class such as `EF`, `AF41` or `CS3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub enum Dscp {
    /// The outer header copies the inner one's.
    Inherit,
    Fixed(u8),
}

/// `inherit`, or a number from 0 to 63.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub enum DscpSchema {
    Name(String),
    Number(u8),
}

impl TryFrom<Value> for Dscp {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_ascii_lowercase);
        let number = match *text.as_bytes() {
            _ if text == "inherit" => return Ok(Self::Inherit),
            [b'e', b'f'] => Some(46),
            [b'c', b's', class @ b'0'..=b'7'] => Some((class - b'0') * 8),
            [b'a', b'f', class @ b'1'..=b'4', drop @ b'1'..=b'3'] => Some((class - b'0') * 8 + (drop - b'0') * 2),
            _ => text.parse().ok().filter(|number| *number < 64),
        };
        number
            .map(Self::Fixed)
            .ok_or("expected inherit, a number from 0 to 63, or a class such as EF or AF41")
    }
}

impl From<Dscp> for Value {
    fn from(dscp: Dscp) -> Self {
        match dscp {
            Dscp::Inherit => "inherit".into(),
            Dscp::Fixed(number) => number.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn classes_and_numbers_are_read() {
        for (given, number) in [
            (json!("EF"), 46),
            (json!("af41"), 34),
            (json!("CS6"), 48),
            (json!(63), 63),
            (json!("8"), 8),
        ] {
            assert_eq!(Dscp::try_from(given), Ok(Dscp::Fixed(number)));
        }
        for wrong in [json!(64), json!(-1), json!("AF44"), json!(true)] {
            assert!(Dscp::try_from(wrong).is_err());
        }
    }
}
