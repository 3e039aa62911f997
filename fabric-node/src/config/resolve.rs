//! Derives the advertised addresses, tunnel addresses and node name from the configuration. It does no I/O: the host's
//! properties are passed in as [`Host`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use membership::id::Label;

use super::Config;

/// The host properties that serve as defaults for unset keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    /// The host name.
    pub name: String,
    /// The source address of its IPv4 default route.
    pub ipv4: Option<Ipv4Addr>,
    /// The source address of its IPv6 default route.
    pub ipv6: Option<Ipv6Addr>,
}

/// The addresses at which other nodes reach this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// The mesh addresses that other nodes dial, best first. Never empty.
    pub advertise: Vec<SocketAddr>,
    /// IPv4 tunnel address. At least one of `ipv4` and `ipv6` is set.
    pub ipv4: Option<Ipv4Addr>,
    /// IPv6 tunnel address.
    pub ipv6: Option<Ipv6Addr>,
}

/// Why the addresses or the name cannot be determined.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// `listen` is a wildcard and there is no default route.
    #[error("this host has no default route: set its address with --advertise ADDRESS (mesh.advertise)")]
    NoAdvertise,
    /// An advertised address is a wildcard or multicast address, or has port 0.
    #[error("{0} cannot be advertised: it is a wildcard or multicast address, or its port is 0")]
    NotDialable(SocketAddr),
    /// A tunnel address is a wildcard or multicast address.
    #[error("{0} cannot be a tunnel address (underlay.ipv4, underlay.ipv6): it is a wildcard or multicast address")]
    NotTunnel(IpAddr),
    /// A tunnel port is 0.
    #[error("underlay.port and underlay.geneve_port cannot be 0: VXLAN's is 4789, Geneve's 6081")]
    NoPort,
    /// VXLAN and Geneve share a port, so their packets could not be distinguished.
    #[error("underlay.port and underlay.geneve_port cannot both be {0}: VXLAN's is 4789, Geneve's 6081")]
    SamePort(u16),
    /// The host name is not a valid node name.
    #[error("the host name {0:?} is not a valid node name (a-z, 0-9 and '-'): give one with --name (node.name)")]
    Name(String),
}

impl Config {
    /// Determines and validates the advertised addresses and the tunnel addresses.
    pub fn addresses(&self, host: &Host) -> Result<Addresses, ResolveError> {
        let advertise = self.advertised(host)?;
        if let Some(bad) = advertise.iter().find(|address| !dialable(address)) {
            return Err(ResolveError::NotDialable(*bad));
        }
        let tunnel: Vec<IpAddr> = match (self.underlay.ipv4, self.underlay.ipv6) {
            (None, None) => advertise.iter().map(|address| address.ip().to_canonical()).collect(),
            (ipv4, ipv6) => ipv4.map(IpAddr::V4).into_iter().chain(ipv6.map(IpAddr::V6)).collect(),
        };
        if let Some(bad) = tunnel.iter().find(|ip| ip.is_unspecified() || ip.is_multicast()) {
            return Err(ResolveError::NotTunnel(*bad));
        }
        self.ports()?;
        let ipv4 = tunnel
            .iter()
            .find_map(|ip| if let IpAddr::V4(ip) = ip { Some(*ip) } else { None });
        let ipv6 = tunnel
            .iter()
            .find_map(|ip| if let IpAddr::V6(ip) = ip { Some(*ip) } else { None });
        Ok(Addresses { advertise, ipv4, ipv6 })
    }

    fn ports(&self) -> Result<(), ResolveError> {
        match (self.underlay.port, self.underlay.geneve_port) {
            (0, _) | (_, 0) => Err(ResolveError::NoPort),
            (vxlan, geneve) if vxlan == geneve => Err(ResolveError::SamePort(vxlan)),
            (_, _) => Ok(()),
        }
    }

    /// This node's name.
    pub fn node_name(&self, host: &Host) -> Result<Label, ResolveError> {
        match &self.node.name {
            Some(name) => Ok(name.clone()),
            None => {
                let short = host.name.split('.').next().unwrap_or_default().to_ascii_lowercase();
                short.parse().map_err(|_| ResolveError::Name(host.name.clone()))
            }
        }
    }

    fn advertised(&self, host: &Host) -> Result<Vec<SocketAddr>, ResolveError> {
        let listen = self.mesh.listen.0;
        if !self.mesh.advertise.is_empty() {
            return Ok(self
                .mesh
                .advertise
                .iter()
                .map(|address| address.with_default_port(listen.port()))
                .collect());
        }
        if !listen.ip().is_unspecified() {
            return Ok(vec![listen]);
        }
        let ipv6 = host.ipv6.filter(|_| listen.is_ipv6()).map(IpAddr::V6);
        let found: Vec<_> = host.ipv4.map(IpAddr::V4).into_iter().chain(ipv6).collect();
        if found.is_empty() {
            return Err(ResolveError::NoAdvertise);
        }
        Ok(found.into_iter().map(|ip| SocketAddr::new(ip, listen.port())).collect())
    }
}

fn dialable(address: &SocketAddr) -> bool {
    !address.ip().is_unspecified() && !address.ip().is_multicast() && address.port() != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(listen: &str, advertise: &[&str]) -> Config {
        let mut config = Config::default();
        config.mesh.listen = listen.parse().expect("an address");
        config.mesh.advertise = advertise.iter().map(|text| text.parse().expect("an address")).collect();
        config
    }

    fn host() -> Host {
        Host {
            name: "H1.example".to_owned(),
            ipv4: Some(Ipv4Addr::new(198, 51, 100, 7)),
            ipv6: None,
        }
    }

    #[test]
    fn tunnel_addresses_default_to_advertised_addresses() {
        let both = config("::", &["192.0.2.1", "[2001:db8::1]:9"])
            .addresses(&host())
            .expect("addresses");
        assert_eq!(both.ipv4, Some(Ipv4Addr::new(192, 0, 2, 1)));
        assert_eq!(both.ipv6, "2001:db8::1".parse().ok());
        let listen = config("192.0.2.2:5", &[]).addresses(&host()).expect("addresses");
        assert_eq!((listen.ipv4, listen.ipv6), (Some(Ipv4Addr::new(192, 0, 2, 2)), None));
        assert_eq!(listen.advertise, ["192.0.2.2:5".parse().expect("an address")]);
    }

    #[test]
    fn advertised_port_defaults_to_listen_port() {
        let set = config("[::]:5", &["192.0.2.1", "2001:db8::1", "192.0.2.2:9"]);
        let found = set.addresses(&host()).expect("addresses").advertise;
        let shown: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["192.0.2.1:5", "[2001:db8::1]:5", "192.0.2.2:9"]);
    }

    #[test]
    fn wildcard_listen_advertises_default_route_source() {
        let found = config("[::]:5", &[]).addresses(&host()).expect("addresses");
        assert_eq!(found.advertise, ["198.51.100.7:5".parse().expect("an address")]);
        assert_eq!(
            config("::", &[]).addresses(&Host::default()),
            Err(ResolveError::NoAdvertise)
        );
    }

    #[test]
    fn underlay_addresses_override_advertised_ones() {
        let mut set = config("192.0.2.2", &[]);
        set.underlay.ipv6 = "2001:db8::5".parse().ok();
        let found = set.addresses(&host()).expect("addresses");
        assert_eq!((found.ipv4, found.ipv6), (None, "2001:db8::5".parse().ok()));
    }

    #[test]
    fn undialable_advertised_address_is_refused() {
        for bad in ["0.0.0.0:5", "192.0.2.1:0", "224.0.0.1:5"] {
            let error = config("::", &[bad]).addresses(&host());
            assert_eq!(error, Err(ResolveError::NotDialable(bad.parse().expect("an address"))));
        }
    }

    #[test]
    fn node_name_defaults_to_short_host_name() {
        assert_eq!(
            Config::default().node_name(&host()).map(|name| name.to_string()),
            Ok("h1".to_owned())
        );
        let odd = Host {
            name: "a_b".to_owned(),
            ..Host::default()
        };
        assert_eq!(
            Config::default().node_name(&odd),
            Err(ResolveError::Name("a_b".to_owned()))
        );
    }
    #[test]
    fn invalid_tunnel_addresses_and_ports_are_refused() {
        let with = |underlay: &str| {
            let text = format!("[mesh]\nlisten = \"192.0.2.1\"\n[underlay]\n{underlay}\n");
            let config = Config::parse("f".as_ref(), &text).expect("valid");
            config.addresses(&Host::default())
        };
        assert!(with("ipv4 = \"192.0.2.2\"").is_ok());
        for bad in [
            "ipv4 = \"0.0.0.0\"",
            "ipv4 = \"224.0.0.1\"",
            "ipv6 = \"::\"",
            "ipv6 = \"ff02::1\"",
        ] {
            assert!(matches!(with(bad), Err(ResolveError::NotTunnel(_))), "{bad}");
        }
        assert!(with("port = 5\ngeneve_port = 6").is_ok());
        assert_eq!(with("port = 0"), Err(ResolveError::NoPort));
        assert_eq!(with("geneve_port = 0"), Err(ResolveError::NoPort));
        assert_eq!(with("port = 6081"), Err(ResolveError::SamePort(6081)));
        assert_eq!(with("geneve_port = 4789"), Err(ResolveError::SamePort(4789)));
    }
}
