//! The table of kinds. `Kind`, `Spec`, manifest parsing, the catalogue, cascading deletion, the API and `fabricctl get`
//! follow from a kind's row and its [`Definition`].

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::definition::{Column, Definition, Field};

/// Passes the table to another macro. A row names the kind, its spec, and its collection in the catalogue. An object
/// may refer only to kinds above its own.
macro_rules! kind_table {
    ($generate:ident) => {
        $generate! {
            Domain(DomainSpec) in spec: Single {
                plural: "domains",
                short: &["dom"],
                description: "isolation unit of a tenant",
                since: 1,
                deletion_order: 50,
            }
            Network(NetworkSpec) in networks: Stamped {
                plural: "networks",
                short: &["net"],
                description: "L2 segment of a domain",
                since: 1,
                deletion_order: 30,
            }
            Endpoint(EndpointSpec) in endpoints: Shared {
                plural: "endpoints",
                short: &["ep"],
                description: "a workload's port in a network",
                since: 1,
                deletion_order: 10,
            }
            Router(RouterSpec) in routers: Plain {
                plural: "routers",
                short: &["rt"],
                description: "joins networks of a domain",
                since: 1,
                deletion_order: 20,
            }
            AddressSet(AddressSetSpec) in address_sets: Plain {
                plural: "addresssets",
                short: &["aset"],
                description: "list of prefixes that rules share",
                since: 8,
                deletion_order: 42,
            }
            SecurityPolicy(SecurityPolicySpec) in policies: Plain {
                plural: "securitypolicies",
                short: &["policy", "policies"],
                description: "which connections the endpoints of a domain may have",
                since: 1,
                // After the endpoints, so that no workload is left without its rules.
                deletion_order: 40,
            }
            Gateway(GatewaySpec) in gateways: Plain {
                plural: "gateways",
                short: &["gw"],
                description: "connects a router to the outside",
                since: 5,
                deletion_order: 8,
            }
            FloatingIP(FloatingIPSpec) in floating_ips: Plain {
                plural: "floatingips",
                short: &["fip"],
                description: "external address of one endpoint",
                since: 5,
                deletion_order: 4,
            }
            LoadBalancer(LoadBalancerSpec) in balancers: Plain {
                plural: "loadbalancers",
                short: &["lb"],
                description: "spreads connections over endpoints",
                since: 5,
                deletion_order: 6,
            }
            Function(FunctionSpec) in functions: Plain {
                plural: "functions",
                short: &["fn"],
                description: "signed package of a network function",
                since: 6,
                deletion_order: 45,
            }
            Chain(ChainSpec) in chains: Plain {
                plural: "chains",
                short: &["ch"],
                description: "functions and appliances in the path of endpoints",
                since: 6,
                deletion_order: 9,
            }
        }
    };
}
pub(crate) use kind_table;

/// A kind's metadata, from its table row and its `Definition`.
#[derive(Debug)]
pub struct Info {
    /// The name in manifests and record keys.
    pub name: &'static str,
    /// The lower-case plural, as in API paths.
    pub plural: &'static str,
    /// Abbreviations, the preferred one first.
    pub short: &'static [&'static str],
    /// A one-line description for users.
    pub description: &'static str,
    /// The cluster version that introduced the kind.
    pub since: u16,
    /// A cascade deletes lower numbers first, so this must be lower than that of any kind it refers to. Chains are an
    /// exception: see `admission::DeletionOrder`.
    pub deletion_order: u8,
    /// The fields of its spec.
    pub fields: &'static [Field],
    /// Its columns in `fabricctl get`.
    pub columns: &'static [Column],
}

macro_rules! kinds {
    ($($kind:ident($spec:ident) in $field:ident: $collection:ident { $($row:tt)+ })+) => {
        /// The kinds of object.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Kind {
            $(#[doc = concat!("See [`super::", stringify!($spec), "`].")] $kind,)+
        }

        /// The content of an object of any kind.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
        #[serde(untagged)]
        pub enum Spec {
            $(#[doc = concat!("See [`super::", stringify!($spec), "`].")] $kind(super::$spec),)+
        }

        impl Kind {
            /// Every kind; an object only refers to objects of kinds before its own.
            pub const ALL: [Self; [$(Self::$kind),+].len()] = [$(Self::$kind),+];

            /// Its row of the table.
            #[must_use]
            pub fn info(self) -> &'static Info {
                match self {
                    $(Self::$kind => &Info {
                        name: stringify!($kind),
                        fields: super::$spec::FIELDS,
                        columns: super::$spec::COLUMNS,
                        $($row)+
                    },)+
                }
            }

            /// The OpenAPI schema of its spec. Adds the schemas that it refers to to `components`.
            pub fn schema(self, components: &mut Vec<(String, RefOr<Schema>)>) -> RefOr<Schema> {
                match self {
                    $(Self::$kind => {
                        super::$spec::schemas(components);
                        super::$spec::schema()
                    })+
                }
            }
        }

        impl Spec {
            /// The kind of the object.
            #[must_use]
            pub fn kind(&self) -> Kind {
                match self {
                    $(Self::$kind(_) => Kind::$kind,)+
                }
            }

            /// The objects that it needs, besides its Domain.
            #[must_use]
            pub fn references(&self) -> Vec<(Kind, &Label)> {
                match self {
                    $(Self::$kind(spec) => spec.references(),)+
                }
            }

            /// The tool or team that manages the object.
            #[must_use]
            pub fn owner(&self) -> Option<&Label> {
                match self {
                    $(Self::$kind(spec) => spec.owner.as_ref(),)+
                }
            }

            /// Replaces the owner.
            pub fn set_owner(&mut self, owner: Option<Label>) {
                match self {
                    $(Self::$kind(spec) => spec.owner = owner,)+
                }
            }

            /// Reads the manifest form of a spec.
            pub(super) fn from_value(kind: Kind, value: serde_json::Value) -> serde_json::Result<Self> {
                match kind {
                    $(Kind::$kind => serde_json::from_value(value).map(Self::$kind),)+
                }
            }
        }
    };
}
kind_table!(kinds);
