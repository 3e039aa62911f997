//! The daemon's configuration: its keys, defaults and error messages. Flags override the TOML file, which overrides the
//! flags saved by `init` or `join` ([`SavedFlags`]). Nothing here inspects the host; [`resolve`] derives addresses from
//! host properties that the caller passes in.

mod address;
pub mod args;
mod discovery;
mod keys;
pub mod resolve;
mod saved_flags;
mod spelling;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use address::{Address, AdvertisedAddress};
use bytesize::ByteSize;
pub use discovery::{Discovery, DiscoveryError, Etcd, Server, Tls};
pub use fabric_client::{API_PORT, DEFAULT_SOCKET};
pub use keys::UnknownKey;
use membership::id::Label;
use membership::wire::Versions;
pub use saved_flags::SavedFlags;
use serde::Deserialize;

pub use crate::compat::config::*;

/// UDP port of the mesh.
pub const MESH_PORT: u16 = 7790;
/// UDP port of VXLAN (RFC 7348 section 8).
pub const VXLAN_PORT: u16 = 4789;
/// UDP port of Geneve (RFC 8926 section 7).
pub const GENEVE_PORT: u16 = 6081;
/// The first of WireGuard's two UDP ports.
pub const WIREGUARD_PORT: u16 = 7792;
/// The configuration file if `--config` is not given. It need not exist.
pub const DEFAULT_FILE: &str = "/etc/fabric/fabric-node.toml";
/// The default configuration file, whose comments document every key.
pub const COMMENTED_DEFAULT: &str = include_str!("../../fabric-node.toml");

/// The whole file. Absent keys have their defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// This node.
    pub node: Node,
    /// How nodes reach each other.
    pub mesh: Mesh,
    /// Member discovery through etcd.
    pub discovery: Discovery,
    /// etcd as the store of objects. It has the same keys as `[discovery]`.
    pub store: Discovery,
    /// The wire protocol versions.
    pub wire: Wire,
    /// The tunnel addresses and ports.
    pub underlay: Underlay,
    /// WireGuard, for domains with `encryption`.
    pub encryption: Encryption,
    /// Gateways with `bgp`.
    pub bgp: Bgp,
    /// The interface of each physical network, for provider networks.
    pub providers: BTreeMap<Label, String>,
    /// The REST API.
    pub api: Api,
    /// The eBPF datapath.
    pub datapath: Datapath,
    /// Logging to standard error.
    pub log: Log,
    /// The flow log.
    pub flow_log: FlowLog,
}

/// `[flow_log]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FlowLog {
    /// The file; without one, the log is off.
    pub path: Option<PathBuf>,
    /// The size at which it is rotated.
    pub max_size: ByteSize,
}

impl Default for FlowLog {
    fn default() -> Self {
        Self {
            path: None,
            max_size: ByteSize::mib(256),
        }
    }
}

/// `[node]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Node {
    /// The node's name; defaults to the host name.
    #[serde(deserialize_with = "spelling::name")]
    pub name: Option<Label>,
    /// The directory for the key, certificate and store.
    pub data: PathBuf,
    /// Whether this node accepts changes to objects.
    #[serde(deserialize_with = "spelling::scalar")]
    pub intent: bool,
    /// How long shutdown waits for each task.
    #[serde(deserialize_with = "duration")]
    pub stop_timeout: Duration,
}

/// `[mesh]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Mesh {
    /// The UDP address that the mesh listens on.
    pub listen: Address,
    /// The addresses that other nodes connect to. The port defaults to that of `listen`.
    #[serde(deserialize_with = "spelling::list")]
    pub advertise: Vec<AdvertisedAddress>,
}

/// `[wire]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Wire {
    /// The wire versions that this node supports. The key `max` sets the newest.
    #[serde(rename = "max", deserialize_with = "versions")]
    pub spoken: Versions,
}

/// `[underlay]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Underlay {
    /// IPv4 tunnel address.
    pub ipv4: Option<Ipv4Addr>,
    /// IPv6 tunnel address.
    pub ipv6: Option<Ipv6Addr>,
    /// UDP port of VXLAN.
    #[serde(deserialize_with = "spelling::scalar")]
    pub port: u16,
    /// UDP port of Geneve.
    #[serde(deserialize_with = "spelling::scalar")]
    pub geneve_port: u16,
    /// Drops VXLAN packets with reserved bits set.
    #[serde(deserialize_with = "spelling::scalar")]
    pub strict_vxlan: bool,
}

/// `[encryption]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Encryption {
    /// The first of two consecutive UDP ports, which alternate with each key rotation.
    #[serde(deserialize_with = "spelling::first_of_two_ports")]
    pub port: u16,
    /// The WireGuard implementation to run if the kernel has none.
    pub userspace: Option<PathBuf>,
}

impl Default for Encryption {
    fn default() -> Self {
        Self {
            port: WIREGUARD_PORT,
            userspace: None,
        }
    }
}

/// `[bgp]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Bgp {
    /// The kernel's routing table in which the routing daemon puts the routes to the outside.
    #[serde(deserialize_with = "spelling::routing_table")]
    pub table: u32,
}

impl Default for Bgp {
    fn default() -> Self {
        Self {
            table: datapath::BGP_TABLE,
        }
    }
}

/// `[api]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Api {
    /// The unix socket.
    pub socket: PathBuf,
    /// The group that owns the socket.
    pub group: Option<String>,
    /// The address on which the API is served over TLS; off if unset.
    pub https: Option<Address<API_PORT>>,
    /// Further DNS names and addresses for its certificate.
    #[serde(deserialize_with = "spelling::hosts")]
    pub names: Vec<String>,
}

/// `[datapath]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Datapath {
    /// A mounted bpf file system.
    pub bpffs: PathBuf,
    /// The number of established connections that conntrack holds.
    #[serde(deserialize_with = "spelling::connections")]
    pub connections: u32,
}

/// `[log]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// The format of log lines.
    #[serde(deserialize_with = "spelling::any_case")]
    pub format: LogFormat,
    /// The log level, optionally with `TARGET=LEVEL` directives.
    #[serde(deserialize_with = "spelling::level")]
    pub level: String,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl Default for Node {
    fn default() -> Self {
        Self {
            name: None,
            data: PathBuf::from("/var/lib/fabric"),
            intent: true,
            stop_timeout: Duration::from_secs(5),
        }
    }
}

impl Default for Mesh {
    fn default() -> Self {
        let wildcard = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), MESH_PORT);
        Self {
            listen: Address(wildcard),
            advertise: Vec::new(),
        }
    }
}

impl Default for Wire {
    fn default() -> Self {
        let supported = Versions::SUPPORTED;
        Self { spoken: supported }
    }
}

impl Default for Underlay {
    fn default() -> Self {
        Self {
            ipv4: None,
            ipv6: None,
            port: VXLAN_PORT,
            geneve_port: GENEVE_PORT,
            strict_vxlan: false,
        }
    }
}

impl Default for Api {
    fn default() -> Self {
        Self {
            socket: PathBuf::from(DEFAULT_SOCKET),
            group: None,
            https: None,
            names: Vec::new(),
        }
    }
}

impl Default for Datapath {
    fn default() -> Self {
        Self {
            bpffs: PathBuf::from("/sys/fs/bpf"),
            connections: datapath::CONNECTIONS_MAX,
        }
    }
}

impl Default for Log {
    fn default() -> Self {
        Self {
            format: LogFormat::Text,
            level: "info".to_owned(),
        }
    }
}

/// Why the configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is missing, or cannot be read or written.
    #[error("{path}: {source}")]
    Read {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// A key that does not exist.
    #[error("{path}:{key}")]
    Unknown {
        /// The file's path.
        path: PathBuf,
        /// The key and its line.
        key: UnknownKey,
    },
    /// The file is not TOML or has an invalid value. The message names the line and key.
    #[error("{path}: {message}")]
    Invalid {
        /// The file's path.
        path: PathBuf,
        /// What is wrong.
        message: String,
    },
    /// The saved flags have an unsupported format version.
    #[error(
        "{path} has format {found}, this version reads {known}: run the version that wrote it, or remove the file and \
         set what it says in /etc/fabric/fabric-node.toml"
    )]
    Version {
        /// The file's path.
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The supported format version.
        known: u32,
    },
}

impl Config {
    /// Reads `file`, or else the default file, which may be missing. Unset keys are taken from the flags saved in
    /// `data`, which defaults to the configured data directory.
    pub fn load(file: Option<&Path>, data: Option<&Path>) -> Result<Self, ConfigError> {
        let path = file.unwrap_or(Path::new(DEFAULT_FILE));
        let decode =
            |bytes| overlay::text::decode(bytes).ok_or_else(|| std::io::Error::other("it is neither UTF-8 nor UTF-16"));
        let text = match std::fs::read(path).and_then(decode) {
            Err(error) if file.is_none() && error.kind() == std::io::ErrorKind::NotFound => String::new(),
            read => read.map_err(|source| ConfigError::Read {
                path: path.to_owned(),
                source,
            })?,
        };
        let config = Self::parse(path, &text)?;
        let kept = SavedFlags::read(data.unwrap_or(&config.node.data))?;
        Ok(kept.fill_unset(config, &text))
    }

    /// Parses `text`; `path` is used in error messages.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let invalid = |error: toml::de::Error| ConfigError::Invalid {
            path: path.to_owned(),
            message: error.to_string().trim_end().to_owned(),
        };
        let table = toml::de::DeTable::parse(text).map_err(invalid)?;
        if let Some(key) = keys::first_unknown(text, table.get_ref()) {
            return Err(ConfigError::Unknown {
                path: path.to_owned(),
                key,
            });
        }
        toml::from_str(text).map_err(invalid)
    }
}

fn versions<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Versions, D::Error> {
    let max = spelling::scalar(deserializer)?;
    Versions::up_to(max).map_err(serde::de::Error::custom)
}

fn duration<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)?;
    humantime::parse_duration(&text).map_err(|error| serde::de::Error::custom(format!("{text:?}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Config, String> {
        Config::parse(Path::new("f.toml"), text).map_err(|error| error.to_string())
    }

    fn uncommented() -> String {
        let is_key = |line: &&str| line.starts_with('#') && !line.starts_with("# ") && line.len() > 1;
        COMMENTED_DEFAULT
            .lines()
            .map(|l| if is_key(&l) { &l[1..] } else { l })
            .collect::<Vec<_>>()
            .join("\n")
    }

    #[test]
    fn commented_file_parses_as_default() {
        assert_eq!(parse(COMMENTED_DEFAULT), Ok(Config::default()));
        assert_eq!(parse(""), Ok(Config::default()));
    }

    #[test]
    fn commented_file_lists_every_key_with_its_default() {
        let text = uncommented();
        let table: toml::Table = text.parse().expect("the commented keys are TOML");
        let mut shown: Vec<String> = Vec::new();
        for (section, keys) in &table {
            shown.extend(
                keys.as_table()
                    .expect("a section")
                    .keys()
                    .map(|key| format!("{section}.{key}")),
            );
        }
        let mut known: Vec<String> = keys::all().map(|(section, key)| format!("{section}.{key}")).collect();
        shown.sort();
        known.sort();
        assert_eq!(shown, known);

        let mut config = parse(&text).expect("valid");
        (config.node.name, config.flow_log.path) = (None, None);
        config.underlay = Underlay::default();
        config.encryption.userspace = None;
        (config.api.group, config.api.https, config.api.names) = Default::default();
        (config.discovery, config.store) = Default::default();
        assert_eq!(config, Config::default());
    }

    #[test]
    fn wire_max_caps_supported_versions() {
        let config = parse("[wire]\nmax = 1\n").expect("valid");
        assert_eq!(config.wire.spoken.pair(), (1, 1));
    }

    #[test]
    fn guide_documents_the_defaults() {
        let guide = include_str!("../../../deploy/guide/hosts.md");
        let config = Config::default();
        for expected in [
            format!("UDP {}", config.mesh.listen.0.port()),
            format!("UDP {}", config.underlay.port),
            format!("TCP {API_PORT}"),
            format!("`{}`", config.api.socket.display()),
            format!("`{DEFAULT_FILE}`"),
            format!("`{}`", config.node.data.display()),
            format!("`{}/fabric/<node id>/`", config.datapath.bpffs.display()),
        ] {
            assert!(guide.contains(&expected), "{expected}");
        }
    }

    #[test]
    fn unknown_key_error_suggests_closest_key() {
        assert_eq!(
            parse("[mesh]\nlisten = \"::\"\nadvertize = []\n"),
            Err("f.toml:3: unknown key mesh.advertize; did you mean mesh.advertise?".to_owned())
        );
        assert_eq!(
            parse("[overlay]\nport = 1\n"),
            Err("f.toml:1: unknown section [overlay]; did you mean [underlay]?".to_owned())
        );
        assert_eq!(
            parse("data = \"/x\"\n"),
            Err("f.toml:1: unknown key data; did you mean node.data?".to_owned())
        );
    }

    #[test]
    fn invalid_value_error_names_its_line() {
        let error = parse("[underlay]\nport = 70000\n").unwrap_err();
        assert!(error.contains("line 2") && error.contains("port"), "{error}");
        let error = parse("[wire]\nmax = 9\n").unwrap_err();
        assert!(
            error.contains("line 2") && error.contains("wire versions 1 to 8, not 9"),
            "{error}"
        );
        let error = parse("[node]\nname = \"Host_1\"\n").unwrap_err();
        assert!(error.contains("line 2") && error.contains("Host_1"), "{error}");
    }
}
