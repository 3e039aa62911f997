//! The objects that operators write. Their field types enforce all rules that concern a single object;
//! [`crate::admission`] checks the rules between objects.

pub mod age;
pub mod body;
pub mod bounded;
pub mod definition;
pub mod error;
pub mod kind;
pub(crate) mod kinds;
mod present;
mod table;

// Re-exports that keep the module paths of earlier releases valid.
pub use self::kinds::domain;
pub use self::kinds::endpoint;
pub use self::kinds::network;
pub use self::kinds::policy;
pub use self::kinds::router;

use membership::id::{Label, Scope};
use membership::record::Key;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

pub use self::kinds::address_set::{self, AddressSetSpec};
pub use self::kinds::chain::{self, ChainSpec};
pub use self::kinds::dhcp_options;
pub use self::kinds::domain::DomainSpec;
pub use self::kinds::endpoint::EndpointSpec;
pub use self::kinds::evpn;
pub use self::kinds::floating_ip::FloatingIPSpec;
pub use self::kinds::function::FunctionSpec;
pub use self::kinds::gateway::{self, GatewaySpec};
pub use self::kinds::load_balancer::{self, LoadBalancerSpec};
pub use self::kinds::metadata;
pub use self::kinds::network::NetworkSpec;
pub use self::kinds::policy::SecurityPolicySpec;
pub use self::kinds::router::RouterSpec;
pub use self::kinds::services;
pub use self::kinds::{dscp, vlan};
pub use error::SpecError;
pub(crate) use table::kind_table;
pub use table::{Info, Kind, Spec};

/// An object of any kind. For a `Domain`, `name` equals `domain`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    pub domain: Label,
    /// Unique within (domain, kind).
    pub name: Label,
    /// The content. Its variant determines the object's kind.
    pub spec: Spec,
}

impl Object {
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.spec.kind()
    }

    /// The replication scope that holds the object.
    #[must_use]
    pub fn scope(&self) -> Scope {
        Scope::Domain(self.domain.clone())
    }

    /// The object's record key within its scope.
    #[must_use]
    pub fn key(&self) -> Key {
        self.kind().key(&self.name)
    }
}

/// The manifest form: `kind`, `domain` (not for a Domain), `name`, `spec`. [`crate::manifest::parse`] reads it back.
impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("kind", self.kind().as_str())?;
        if self.kind() != Kind::Domain {
            map.serialize_entry("domain", &self.domain)?;
        }
        map.serialize_entry("name", &self.name)?;
        map.serialize_entry("spec", &self.spec)?;
        map.end()
    }
}
