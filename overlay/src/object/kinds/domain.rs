//! Domain: the isolation unit of a tenant. Addresses of different domains may overlap.

use std::fmt;

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::dscp::{Dscp, DscpSchema};
pub use super::quota::Quota;
pub use super::retention::Retention;
use crate::function::Signer;
use crate::object::SpecError;
use crate::object::bounded::Bounded;
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::types::name::Mtu;

/// The action for traffic that matches no policy rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DefaultPolicy {
    /// Drop the traffic.
    #[default]
    Deny,
    /// Forward the traffic.
    Allow,
}

/// The tunnel protocol between hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Encapsulation {
    /// VXLAN (RFC 7348).
    #[default]
    Vxlan,
    /// Geneve (RFC 8926).
    Geneve,
}

/// Whether traffic between hosts is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Encryption {
    /// Send in clear.
    #[default]
    None,
    /// Encrypt to each host once that has worked, and accept clear packets too. This converts a running domain.
    Preferred,
    /// Drop what cannot be encrypted, and what arrives in clear.
    Required,
}

impl Encryption {
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::None
    }

    /// Whether packets for a host are encrypted. It is `confirmed` if an encrypted tunnel to it has worked.
    #[must_use]
    pub fn applies(self, confirmed: bool) -> bool {
        self == Self::Required || self == Self::Preferred && confirmed
    }

    /// The bytes that it reserves in each underlay packet.
    #[must_use]
    pub fn overhead(self) -> u16 {
        if self.is_none() { 0 } else { Mtu::ENCRYPTION_OVERHEAD }
    }
}

/// An isolated tenant with its own networks, endpoints and policies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub struct DomainSpec {
    /// A free-form description.
    #[schema(value_type = String)]
    pub description: Description,
    /// The action for traffic that matches no policy rule; deny if unset.
    pub default_policy: DefaultPolicy,
    /// The tunnel protocol between hosts; VXLAN if unset.
    pub encapsulation: Encapsulation,
    /// Public keys trusted to sign this domain's function packages.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub trusted_signers: Bounded<Signer, 32>,
    /// Limits on what the domain may use. Only an admin may change them.
    #[serde(skip_serializing_if = "Quota::is_empty")]
    pub quota: Quota,
    /// Whether traffic between hosts is encrypted; none if unset. Only an admin may change it.
    #[serde(skip_serializing_if = "Encryption::is_none")]
    pub encryption: Encryption,
    /// The DSCP of the tunnels' outer headers: `inherit`, 0 to 63, or a class such as EF; 0 if unset.
    /// Only an admin may change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<DscpSchema>)]
    pub dscp: Option<Dscp>,
    /// How long the hosts keep who connected to whom, from 1h to 90d. Removing the field deletes the history a day later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub traffic_history: Option<Retention>,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
}

impl DomainSpec {
    /// Whether its tunnels may be clear VXLAN, as external VTEPs need.
    pub(crate) fn permits_evpn(&self) -> bool {
        self.encapsulation == Encapsulation::Vxlan && self.encryption != Encryption::Required
    }
}

impl Definition for DomainSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "description"),
        Field::new(2, "defaultPolicy"),
        Field::new(3, "encapsulation"),
        Field::new(4, "trustedSigners").since(6),
        Field::new(5, "quota").since(7),
        Field::new(6, "encryption").since(7),
        Field::new(7, "owner").since(7),
        Field::new(8, "dscp").since(8),
        Field::new(9, "trafficHistory").since(8),
    ];
    const COLUMNS: &[Column] = &[
        ("POLICY", Cell::Spec("defaultPolicy")),
        ("ENCRYPTION", Cell::Spec("encryption")),
        ("DESCRIPTION", Cell::Spec("description")),
    ];
}

/// Free-form text of up to 256 characters, without control characters.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Description(String);

impl Description {
    /// Maximum length in characters.
    pub const MAX: usize = 256;

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Description {
    type Error = SpecError;

    fn try_from(text: String) -> Result<Self, SpecError> {
        let given = text.chars().count();
        if given > Self::MAX {
            Err(SpecError::TooLong { max: Self::MAX, given })
        } else if text.chars().any(char::is_control) {
            Err(SpecError::ControlCharacter)
        } else {
            Ok(Self(text))
        }
    }
}

impl From<Description> for String {
    fn from(description: Description) -> Self {
        description.0
    }
}

impl fmt::Debug for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_is_short_and_printable() {
        assert!(Description::try_from("ä".repeat(256)).is_ok());
        let long = Description::try_from("ä".repeat(257));
        assert_eq!(long, Err(SpecError::TooLong { max: 256, given: 257 }));
        assert_eq!(
            Description::try_from("red\u{1b}[31m".to_owned()),
            Err(SpecError::ControlCharacter)
        );
    }
}
