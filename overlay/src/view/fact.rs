//! The facts that hosts publish: tunnel endpoints, attachments and claims.
//!
//! [`crate::view`] decides whether a fact takes effect.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use membership::claim::Claim;
use membership::hlc::Stamp;
use membership::id::Label;
use membership::record::{Body, Key};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use super::fact_kind::{FactKind, Subject};
pub use crate::compat::view_fact::*;
use crate::object::body::{self, BodyError};
use crate::object::vlan::Trunk;
use crate::types::subnet::unusable_address;

/// The name in the key of a host's [`Vtep`].
pub const VTEP_NAME: &str = "vtep";
/// The name of the host's own end of the host port.
pub const HOST_INTERFACE: &str = "fabhost";
/// Maximum number of migration timestamps in an attachment.
pub const MOVES_MAX: usize = 5;
/// Maximum length of an interface name: IFNAMSIZ minus the terminating NUL.
const INTERFACE_NAME_MAX: usize = 15;
/// The default body version of facts.
const VERSION: u16 = 1;

/// Why a fact is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FactError {
    /// The body cannot be decoded.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// A value, such as a non-UTF-8 path, cannot be serialized.
    #[error("cannot be written: {0}")]
    Write(postcard::Error),
    /// A VTEP has no port or no address.
    #[error("a tunnel endpoint needs a port and an address")]
    NoTunnelEnd,
    /// Not usable as a tunnel address.
    #[error("{0} cannot be a tunnel address: {1}")]
    TunnelAddress(IpAddr, &'static str),
    /// More than [`MOVES_MAX`] migration timestamps.
    #[error("at most {MOVES_MAX} moves are kept, not {0}")]
    Moves(usize),
    /// An invalid interface name.
    #[error("an interface's name is 1 to {INTERFACE_NAME_MAX} bytes without '/', ':' and blanks, not {0:?}")]
    Interface(String),
    /// The namespace path is not absolute.
    #[error("a namespace is given by an absolute path such as /run/netns/web, not {0}")]
    NamespacePath(PathBuf),
}

/// The content of a fact.
pub trait Content: Serialize + DeserializeOwned {
    /// The body version. Nodes ignore facts of a version that they do not know.
    const FORM: u16 = VERSION;

    /// Validates the content.
    fn check(&self) -> Result<(), FactError>;

    /// Validates the content and encodes it as a record body.
    fn encode(&self) -> Result<Body, FactError> {
        self.check()?;
        let bytes = postcard::to_stdvec(self).map_err(FactError::Write)?;
        Ok(Body {
            version: Self::FORM,
            bytes: bytes.into(),
        })
    }

    /// Decodes and validates a record body.
    fn decode(body: &Body) -> Result<Self, FactError> {
        if body.version != Self::FORM {
            return Err(BodyError::Version(body.version).into());
        }
        let content: Self = body::read(body)?;
        content.check()?;
        Ok(content)
    }
}

/// A host's tunnel endpoint (VTEP: RFC 7348 section 2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vtep {
    /// Its IPv4 tunnel address.
    pub ipv4: Option<Ipv4Addr>,
    /// Its IPv6 tunnel address.
    pub ipv6: Option<Ipv6Addr>,
    /// UDP port on which it receives VXLAN.
    pub port: u16,
    /// Smallest MTU of its underlay interfaces, in bytes.
    pub underlay_mtu: u16,
}

/// The interface that connects a workload to Fabric.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Binding {
    /// An existing interface, such as a VM's tap.
    Interface {
        /// Its name in the host's namespace.
        name: String,
    },
    /// A veth pair that the node creates, with one end configured inside a network namespace.
    Namespace {
        /// The namespace's file, such as `/run/netns/web`.
        path: PathBuf,
        /// The interface name inside the namespace.
        interface: String,
    },
    /// The host port: a veth pair that the node creates, with [`HOST_INTERFACE`] as the host's own end.
    Host,
    /// Tagged frames on another endpoint's interface. The node creates a veth pair for them.
    Subport { domain: Label, trunk: Trunk },
}

/// A host's fact that an endpoint is attached to it. The highest counter wins, then the lower node ID. Only `attach`
/// raises the counter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// How often the endpoint has been attached, on any host.
    pub counter: u64,
    /// The times of the last five migrations at most, newest last.
    pub moves: Vec<Stamp>,
    pub binding: Binding,
}

/// A host's fact that an endpoint was detached. It replaces the [`Attachment`] under the same key while another host
/// still publishes a stale attachment with a lower counter, which would otherwise take effect again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detachment {
    /// The counter of the attachment that ended. Attachments that lost to that one stay invalid.
    pub counter: u64,
}

/// A host's fact that an allocated address belongs to an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressClaim {
    /// The endpoint's network.
    pub network: String,
    pub endpoint: String,
    pub address: IpAddr,
    /// The anchors' signed proof that this host may assign the address.
    pub claim: Claim,
}

/// A host's fact that it owns a tunnel address. It is separate from the [`Vtep`], which is published without a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelClaim {
    pub address: IpAddr,
    /// The anchors' signed proof that this host holds the address exclusively.
    pub claim: Claim,
}

impl Vtep {
    /// The key of a host's VTEP fact, in the system scope.
    #[must_use]
    pub fn key() -> Key {
        FactKind::Vtep.key(VTEP_NAME)
    }

    /// Its addresses, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.ipv4.map(IpAddr::V4).into_iter().chain(self.ipv6.map(IpAddr::V6))
    }

    /// The local and remote addresses of the tunnel to `other`, preferring IPv4.
    #[must_use]
    pub fn path_to(&self, other: &Self) -> Option<(IpAddr, IpAddr)> {
        let ipv4 = self.ipv4.zip(other.ipv4).map(|(a, b)| (a.into(), b.into()));
        ipv4.or_else(|| self.ipv6.zip(other.ipv6).map(|(a, b)| (a.into(), b.into())))
    }
}

impl Content for Vtep {
    fn check(&self) -> Result<(), FactError> {
        if self.port == 0 || self.addresses().next().is_none() {
            return Err(FactError::NoTunnelEnd);
        }
        match self.addresses().find_map(|a| Some((a, unusable_address(a)?))) {
            Some((address, why)) => Err(FactError::TunnelAddress(address, why)),
            None => Ok(()),
        }
    }
}

impl Attachment {
    /// The key of an endpoint's attachment, in its domain's scope.
    #[must_use]
    pub fn key(endpoint: &crate::types::name::EndpointName) -> Key {
        FactKind::Attachment.key(endpoint.as_str())
    }
}

impl Content for Attachment {
    fn check(&self) -> Result<(), FactError> {
        if self.moves.len() > MOVES_MAX {
            return Err(FactError::Moves(self.moves.len()));
        }
        self.binding.check()
    }
}

impl Binding {
    pub(crate) fn check(&self) -> Result<(), FactError> {
        let (Self::Interface { name } | Self::Namespace { interface: name, .. }) = self else {
            return Ok(());
        };
        let odd = |c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control();
        if name.is_empty() || name.len() > INTERFACE_NAME_MAX || name.contains(odd) || name == "." || name == ".." {
            return Err(FactError::Interface(name.clone()));
        }
        match self {
            Self::Namespace { path, .. } if !path.has_root() => Err(FactError::NamespacePath(path.clone())),
            _ => Ok(()),
        }
    }
}

impl Content for Detachment {
    const FORM: u16 = 2;

    fn check(&self) -> Result<(), FactError> {
        Ok(())
    }
}

impl AddressClaim {
    /// The key of the claim of an address, in its domain's scope.
    #[must_use]
    pub fn key(&self) -> Key {
        FactKind::AddressClaim.key(&format!("{}/{}", self.network, self.address))
    }
}

impl Content for AddressClaim {
    fn check(&self) -> Result<(), FactError> {
        Ok(())
    }
}

impl TunnelClaim {
    /// The key of the claim of a tunnel address, in the system scope.
    #[must_use]
    pub fn key(&self) -> Key {
        FactKind::TunnelClaim.key(&self.address.to_string())
    }
}

impl Content for TunnelClaim {
    fn check(&self) -> Result<(), FactError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vtep(ipv4: Option<&str>, ipv6: Option<&str>) -> Vtep {
        let (ipv4, ipv6) = (ipv4.map(|a| a.parse().unwrap()), ipv6.map(|a| a.parse().unwrap()));
        Vtep {
            ipv4,
            ipv6,
            port: 4789,
            underlay_mtu: 1500,
        }
    }

    fn attachment(binding: Binding) -> Attachment {
        Attachment {
            counter: 3,
            moves: vec![Stamp { millis: 5, logical: 1 }],
            binding,
        }
    }

    #[test]
    fn facts_round_trip() {
        let vtep = vtep(Some("192.0.2.1"), Some("2001:db8::1"));
        assert_eq!(Vtep::decode(&vtep.encode().unwrap()), Ok(vtep));
        let namespace = Binding::Namespace {
            path: "/run/netns/web".into(),
            interface: "eth0".to_owned(),
        };
        for binding in [
            namespace,
            Binding::Interface {
                name: "tap0".to_owned(),
            },
        ] {
            let attachment = attachment(binding);
            let encoded = attachment.encode().unwrap();
            assert!(Detachment::decode(&encoded).is_err());
            assert_eq!(Attachment::decode(&encoded), Ok(attachment));
        }
        let detachment = Detachment { counter: 3 };
        let encoded = detachment.encode().unwrap();
        assert!(
            Attachment::decode(&encoded).is_err(),
            "a detachment must not decode as an attachment"
        );
        assert_eq!(Detachment::decode(&encoded), Ok(detachment));
    }

    #[test]
    fn invalid_facts_fail_to_encode_and_decode() {
        let mut newer = vtep(Some("192.0.2.1"), None).encode().unwrap();
        newer.version = 2;
        assert_eq!(Vtep::decode(&newer), Err(FactError::Body(BodyError::Version(2))));
        assert_eq!(vtep(None, None).encode(), Err(FactError::NoTunnelEnd));
        for (v4, v6) in [
            (Some("224.0.0.1"), None),
            (Some("127.0.0.1"), None),
            (None, Some("ff02::1")),
            (None, Some("::")),
        ] {
            let published = vtep(v4, v6);
            assert!(
                matches!(published.encode(), Err(FactError::TunnelAddress(..))),
                "{published:?}"
            );
            let bytes = postcard::to_stdvec(&published).unwrap().into();
            assert!(
                Vtep::decode(&Body {
                    version: VERSION,
                    bytes
                })
                .is_err(),
                "{published:?}"
            );
        }
        for name in ["", "..", "a/b", "a b", "sixteen-bytes-xx"] {
            let error = attachment(Binding::Interface { name: name.to_owned() }).encode();
            assert_eq!(error, Err(FactError::Interface(name.to_owned())));
        }
        let relative = Binding::Namespace {
            path: "netns/web".into(),
            interface: "eth0".to_owned(),
        };
        assert_eq!(
            attachment(relative).encode(),
            Err(FactError::NamespacePath("netns/web".into()))
        );
        let moves = vec![Stamp::default(); 6];
        let many = Attachment {
            moves,
            ..attachment(Binding::Interface {
                name: "tap0".to_owned(),
            })
        };
        assert_eq!(many.encode(), Err(FactError::Moves(6)));
    }

    #[test]
    fn a_tunnel_runs_over_ipv4_if_both_have_it() {
        let (v4, v6, both) = (
            vtep(Some("192.0.2.1"), None),
            vtep(None, Some("2001:db8::1")),
            vtep(Some("192.0.2.3"), Some("2001:db8::3")),
        );
        let path = |a: &Vtep, b: &Vtep| a.path_to(b).map(|(a, b)| format!("{a} {b}"));
        assert_eq!(path(&v4, &both).as_deref(), Some("192.0.2.1 192.0.2.3"));
        assert_eq!(path(&both, &v6).as_deref(), Some("2001:db8::3 2001:db8::1"));
        assert_eq!(path(&v4, &v6), None);
    }
}
