//! Validates the *binding* of an attach request: the interface or network namespace to connect the endpoint to.
//!
//! The checks against the host's state only reject hopeless requests early. The datapath handles interfaces and
//! namespaces that disappear later.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use overlay::fact::{Binding, HOST_INTERFACE};

use crate::api::types::Attach;
use crate::api::types::error::ApiError;

/// Where `ip netns` keeps namespaces.
const NAMESPACES: &str = "/run/netns";
/// The default interface name inside a namespace.
const DEFAULT_NAME: &str = "eth0";
/// IFNAMSIZ without the terminating NUL.
const NAME_MAX: usize = 15;

/// Extracts the interface or network namespace that an attach request names, and checks that it exists and is usable.
pub(crate) fn from_request(how: Attach) -> Result<Binding, ApiError> {
    let binding = parse(how)?;
    match &binding {
        Binding::Interface { name } => check_interface(name)?,
        Binding::Namespace { path, .. } => check_namespace(path)?,
        Binding::Host | Binding::Subport { .. } => {}
    }
    Ok(binding)
}

/// Formats a binding for messages: `interface tap0`, `netns /run/netns/web (eth0)`.
pub(crate) fn describe(binding: &Binding) -> String {
    match binding {
        Binding::Interface { name } => format!("interface {name}"),
        Binding::Namespace { path, interface } => format!("netns {} ({interface})", path.display()),
        Binding::Subport { domain, trunk } => format!("VLAN {} on {domain}/{}", trunk.vlan.get(), trunk.parent),
        Binding::Host => format!("the host port {HOST_INTERFACE}"),
    }
}

fn parse(how: Attach) -> Result<Binding, ApiError> {
    match (how.netns, how.interface) {
        (None, None) if how.host && how.ifname.is_none() && !how.standby => Ok(Binding::Host),
        _ if how.host => Err(ApiError::bad_request(
            "host excludes netns, ifname, interface and standby",
        )),
        (Some(netns), None) => {
            let interface = how.ifname.unwrap_or_else(|| DEFAULT_NAME.to_owned());
            Ok(Binding::Namespace {
                path: namespace_path(&netns)?,
                interface: interface_name(interface)?,
            })
        }
        (None, Some(name)) if how.ifname.is_none() => Ok(Binding::Interface {
            name: interface_name(name)?,
        }),
        (None, Some(_)) => Err(ApiError::bad_request("ifname requires netns")),
        (None, None) | (Some(_), Some(_)) => {
            Err(ApiError::bad_request("give exactly one of netns, interface and host"))
        }
    }
}

fn interface_name(name: String) -> Result<String, ApiError> {
    let odd = |c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control();
    if name.is_empty() || name.len() > NAME_MAX || name.contains(odd) || name == "." || name == ".." {
        return Err(ApiError::bad_request(format!(
            "{name:?} is not a valid interface name: 1 to {NAME_MAX} bytes without '/', ':' and blanks"
        )));
    }
    Ok(name)
}

fn namespace_path(netns: &str) -> Result<PathBuf, ApiError> {
    let path = Path::new(netns);
    if path.is_absolute() {
        return Ok(path.to_owned());
    }
    if netns.is_empty() || netns.contains('/') || netns == "." || netns == ".." {
        return Err(ApiError::bad_request(format!(
            "{netns:?} is neither a name under {NAMESPACES} nor an absolute path"
        )));
    }
    Ok(Path::new(NAMESPACES).join(netns))
}

/// Rejects a missing interface, the loopback interface, and one with an IP address of the host. The datapath would
/// refuse them too, but only after the attachment is published, when a previous host has already disconnected its
/// workload.
pub(super) fn check_interface(name: &str) -> Result<(), ApiError> {
    if nix::net::if_::if_nametoindex(name).is_err() {
        return Err(ApiError::not_found(format!(
            "there is no interface {name} on this host; make it first"
        )));
    }
    let interfaces = crate::blocking::blocking(nix::ifaddrs::getifaddrs)
        .map_err(|error| ApiError::internal(format!("interfaces: {error}")))?;
    for entry in interfaces.filter(|entry| entry.interface_name == name) {
        if entry.flags.contains(InterfaceFlags::IFF_LOOPBACK) {
            let message = format!("{name} is the loopback interface: name a tap or a veth");
            return Err(ApiError::refused(message));
        }
        if let Some(ip) = entry.address.as_ref().and_then(host_address) {
            return Err(ApiError::refused(format!(
                "the interface {name} has the host's address {ip}: name a tap or a veth; if this is a workload's, remove the address"
            )));
        }
    }
    Ok(())
}

/// The IP address of an interface, unless it is an IPv6 link-local address.
fn host_address(address: &SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
    let ipv6 = address.as_sockaddr_in6().map(|it| it.ip());
    let ipv6 = ipv6.filter(|ip| !ip.is_unicast_link_local()).map(IpAddr::V6);
    ipv4.or(ipv6)
}

fn check_namespace(path: &Path) -> Result<(), ApiError> {
    let shown = path.display();
    match nix::sys::statfs::statfs(path) {
        Ok(found) if found.filesystem_type() == nix::sys::statfs::NSFS_MAGIC && is_network_namespace(path) => Ok(()),
        Ok(_) => Err(ApiError::refused(format!("{shown} is not a network namespace"))),
        Err(nix::errno::Errno::ENOENT | nix::errno::Errno::ENOTDIR) => Err(ApiError::not_found(format!(
            "there is no network namespace {shown}; make it with `ip netns add`"
        ))),
        Err(error) => Err(ApiError::refused(format!("{shown}: {error}"))),
    }
}

/// Whether `path` may be a network namespace: false only if it is a link that names another type of namespace.
fn is_network_namespace(path: &Path) -> bool {
    let name = std::fs::read_link(path).unwrap_or_default();
    let kind = name.to_string_lossy();
    // Only links in /proc reveal the namespace's type. For other paths, a wrong type is found when the port is set up.
    !kind.contains(":[") || kind.starts_with("net:[")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::error::Code;

    fn netns(netns: &str, ifname: Option<&str>) -> Attach {
        Attach {
            netns: Some(netns.to_owned()),
            ifname: ifname.map(str::to_owned),
            ..Attach::default()
        }
    }

    #[test]
    fn namespace_must_be_given_as_a_name_or_absolute_path() {
        let of = |text: &str| parse(netns(text, None)).expect(text);
        assert_eq!(describe(&of("web")), "netns /run/netns/web (eth0)");
        assert_eq!(describe(&of("/proc/1/ns/net")), "netns /proc/1/ns/net (eth0)");
        for text in ["", ".", "..", "a/b", "./a"] {
            assert_eq!(
                parse(netns(text, None)).expect_err(text).code,
                Code::BadRequest,
                "{text:?}"
            );
        }
    }

    #[test]
    fn ill_formed_interface_names_are_refused() {
        for name in ["", "a b", "a/b", "a:b", "..", "sixteen-bytes-xx"] {
            assert_eq!(
                parse(netns("web", Some(name))).expect_err(name).code,
                Code::BadRequest,
                "{name:?}"
            );
        }
    }

    #[test]
    fn exactly_one_of_netns_and_interface_is_required() {
        let both = Attach {
            interface: Some("tap0".to_owned()),
            ..netns("web", None)
        };
        let odd = Attach {
            interface: Some("tap0".to_owned()),
            ifname: Some("eth0".to_owned()),
            ..Attach::default()
        };
        for how in [Attach::default(), both, odd] {
            assert_eq!(parse(how).expect_err("refused").code, Code::BadRequest);
        }
    }

    #[test]
    fn missing_or_unsuitable_interface_or_namespace_is_rejected() {
        let gone = from_request(netns("no-such-namespace", None)).expect_err("missing");
        assert_eq!(gone.code, Code::NotFound);
        assert!(gone.message.contains("/run/netns/no-such-namespace"), "{gone}");
        let file = from_request(netns("/etc/passwd", None)).expect_err("no namespace");
        assert_eq!(file.code, Code::Refused);
        let tap = Attach {
            interface: Some("no-such-tap".to_owned()),
            ..Attach::default()
        };
        assert_eq!(from_request(tap).expect_err("missing").code, Code::NotFound);
        from_request(netns("/proc/self/ns/net", None)).expect("this process has a namespace");
        let pid = from_request(netns("/proc/self/ns/pid", None)).expect_err("another kind of namespace");
        assert_eq!(pid.code, Code::Refused);
        let loopback = Attach {
            interface: Some("lo".to_owned()),
            ..Attach::default()
        };
        assert_eq!(
            from_request(loopback).expect_err("loopback is refused").code,
            Code::Refused
        );
    }
}
