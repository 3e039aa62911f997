//! The command line of `fabric-node`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use fabricctl::args::Output;
use membership::id::{Label, NodeId};

use super::{API_PORT, Address, AdvertisedAddress, Config, SavedFlags};

/// The daemon that runs on every host of a Fabric cluster.
#[derive(Debug, Parser)]
#[command(
    name = "fabric-node",
    version,
    propagate_version = true,
    arg_required_else_help = true
)]
#[command(about = "Run this host's node of a Fabric cluster")]
#[command(after_help = "Create a cluster:
  first host:   fabric-node init && systemctl enable --now fabric-node && fabricctl token create
  other hosts:  fabric-node join TOKEN && systemctl enable --now fabric-node

Ports: UDP 7790 (mesh: QUIC), UDP 4789 (VXLAN) and UDP 6081 (Geneve) between all hosts; TCP 7791 (API) if enabled.

Exit codes:
  0 success, 1 refused, 2 invalid usage or configuration, 69 no daemon (leave), 75 try again later, 77 permission denied")]
pub struct Cli {
    /// The command to run
    #[command(subcommand)]
    pub command: Command,
}

/// The commands of `fabric-node`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cluster with this host as its first node
    #[command(after_help = "Example:
  fabric-node init --cluster-name prod --advertise 192.0.2.1

--listen, --advertise, --api and --api-https are saved in the data directory for `run`. The configuration file and flags
of `run` override them. Pass the same --config and --data to every command.
If the node is already initialized, this changes nothing and exits with 0.

--restore loads the objects of a backup, keeping their authors and times, and fails if a node already exists. The cluster
gets a new ID: nodes must join again and users need new certificates. Attachments are not restored, and allocated IPv4
addresses only from a file. If etcd holds several clusters, name one with --restore etcd:CLUSTER-ID.")]
    Init {
        /// Display name of the cluster [default: the name in the backup, or fabric]
        #[arg(long, value_name = "NAME")]
        cluster_name: Option<Label>,

        /// Restore objects from a file written by `fabricctl backup`; without FILE, from the etcd under [store]
        #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "etcd")]
        restore: Option<PathBuf>,

        /// Node settings
        #[command(flatten)]
        settings: Settings,
    },

    /// Join the cluster that issued the token
    #[command(after_help = "Example:
  fabric-node join \"$TOKEN\" --advertise 192.0.2.2

--listen, --advertise, --api and --api-https are saved in the data directory for `run`. The configuration file and flags
of `run` override them. Pass the same --config and --data to every command.
Create tokens with `fabricctl token create` on an anchor, by default one of the first three nodes.")]
    Join {
        /// A token from `fabricctl token create`, or - to read it from standard input
        token: String,

        /// Node settings
        #[command(flatten)]
        settings: Settings,
    },

    /// Run the daemon until SIGTERM; forwarding continues after it stops
    #[command(
        after_help = "Options set by neither a flag nor the configuration file use the values given to `init` or `join`.

The API serves metrics for Prometheus at /metrics, on the socket and, with a monitor's certificate, over TLS:
  curl --unix-socket /run/fabric/api.sock http://localhost/metrics"
    )]
    Run {
        /// Node settings
        #[command(flatten)]
        settings: Settings,
    },

    /// Create the network namespace of the encrypted tunnels, which `run` cannot do inside systemd's sandbox
    Prepare {
        /// Node settings
        #[command(flatten)]
        settings: Settings,
    },

    /// Remove this node's eBPF pins, links and devices, keeping its key and store
    Purge {
        /// Purge a stopped node whose data directory is gone; IDs are listed in /sys/fs/bpf/fabric
        #[arg(long, value_name = "ID")]
        former: Option<NodeId>,

        /// Node settings
        #[command(flatten)]
        settings: Settings,
    },

    /// Leave the cluster permanently; the daemon must be running
    #[command(after_help = "Example:
  fabric-node leave && systemctl disable --now fabric-node && fabric-node reset --yes

Move this host's workloads first: they lose connectivity to other hosts. Leaving needs a quorum of the anchors. Without
one, remove the node later with `fabricctl node remove` on an anchor.")]
    Leave {
        /// Node settings
        #[command(flatten)]
        settings: Settings,
    },

    /// Purge the node and delete its key, certificate and store, so that the host can join as a new node
    #[command(after_help = "Examples:
  systemctl stop fabric-node && fabric-node reset --yes

This does not notify the cluster, so run `leave` first. Otherwise the node is shown as dead and its name stays reserved
until you run `fabricctl node remove` on an anchor.")]
    Reset {
        /// Confirm the deletion
        #[arg(long)]
        yes: bool,

        /// Node settings
        #[command(flatten)]
        settings: Settings,
    },

    /// Print the default configuration, with every key documented
    #[command(after_help = "Example:\n  fabric-node config > new.toml")]
    Config,

    /// Check the configuration, kernel features, bpffs, ports, MTU and clock without changing anything
    #[command(after_help = "Example:
  fabric-node check --config new.toml

Works before `init` or `join`, and while the daemon runs. Exits with 2 for an invalid configuration and with 1 if another
check fails. Warnings do not affect the exit code.")]
    Check {
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t = Output::Table)]
        output: Output,

        /// The settings to check
        #[command(flatten)]
        settings: Settings,
    },

    /// Print a shell completion script
    #[command(after_help = "Example:\n  fabric-node completions bash > /etc/bash_completion.d/fabric-node")]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

/// Flags that override the configuration file. `init` and `join` save them for `run`.
#[derive(Debug, Clone, Default, Args)]
pub struct Settings {
    /// Configuration file [default: /etc/fabric/fabric-node.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Directory for the key, certificate and store [default: /var/lib/fabric]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,

    /// Node name [default: the host name]
    #[arg(long, value_name = "NAME", value_parser = super::spelling::node_name)]
    pub name: Option<Label>,

    /// UDP address of the mesh; the port is 7790 unless given
    #[arg(
        long,
        value_name = "ADDRESS[:PORT]",
        help = "UDP address of the mesh; the port is 7790 unless given [default: [::]:7790]"
    )]
    pub listen: Option<Address>,

    /// Address that other nodes connect to; repeat in order of preference [default: address and port of --listen]
    #[arg(long, value_name = "ADDRESS[:PORT]")]
    pub advertise: Vec<AdvertisedAddress>,

    /// Unix socket of the API [default: /run/fabric/api.sock]
    #[arg(long, value_name = "PATH")]
    pub api: Option<PathBuf>,

    /// Serve the API over TLS on this address; the default port is 7791 [default: none]
    #[arg(long, value_name = "ADDRESS[:PORT]")]
    pub api_https: Option<Address<API_PORT>>,
}

impl Settings {
    /// The flags to save for a later `run`. The name is omitted, because it is stored in the node's own record.
    #[must_use]
    pub fn to_saved(&self) -> SavedFlags {
        let Self {
            config: _,
            data: _,
            name: _,
            listen,
            advertise,
            api,
            api_https,
        } = self;
        // Make the path absolute, because an init system starts `run` in another directory.
        let socket = api.clone().map(without_scheme);
        SavedFlags {
            listen: *listen,
            advertise: advertise.clone(),
            socket: socket.map(|path| std::path::absolute(&path).unwrap_or(path)),
            https: *api_https,
        }
    }

    /// Overrides the configuration with these flags.
    #[must_use]
    pub fn apply_to(self, mut config: Config) -> Config {
        if let Some(data) = self.data {
            config.node.data = data;
        }
        config.node.name = self.name.or(config.node.name);
        if let Some(listen) = self.listen {
            config.mesh.listen = listen;
        }
        if !self.advertise.is_empty() {
            config.mesh.advertise = self.advertise;
        }
        if let Some(api) = self.api {
            config.api.socket = without_scheme(api);
        }
        config.api.https = self.api_https.or(config.api.https);
        config
    }
}

/// Strips the `unix:` prefix, so that the socket can be given as for `fabricctl --api`.
fn without_scheme(path: PathBuf) -> PathBuf {
    match path.to_str().and_then(|text| text.strip_prefix("unix:")) {
        Some(bare) => PathBuf::from(bare),
        None => path,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn flags_override_config_file() {
        let line = "fabric-node run --data /d --name h1 --listen 192.0.2.1 --advertise 192.0.2.9 --api unix:/a \
                    --api-https ::1";
        let cli = Cli::try_parse_from(line.split_whitespace()).expect("understood");
        let Command::Run { settings } = cli.command else {
            panic!("not run")
        };
        let file = Config::parse("f".as_ref(), "[node]\nname = \"other\"\n[underlay]\nport = 5\n").expect("valid");
        let config = settings.apply_to(file);
        assert_eq!(config.node.data, PathBuf::from("/d"));
        assert_eq!(config.node.name.map(|name| name.to_string()).as_deref(), Some("h1"));
        assert_eq!(config.mesh.listen.to_string(), "192.0.2.1:7790");
        assert_eq!(config.mesh.advertise.len(), 1);
        assert_eq!(config.api.socket, PathBuf::from("/a"));
        assert_eq!(
            config.api.https.map(|https| https.to_string()).as_deref(),
            Some("[::1]:7791")
        );
        assert_eq!(config.underlay.port, 5);
    }

    #[test]
    fn init_flags_convert_to_saved_settings() {
        let line = "fabric-node init --name h1 --listen 192.0.2.1 --advertise 192.0.2.9 --advertise ::1 --api unix:a \
                    --api-https ::1";
        let cli = Cli::try_parse_from(line.split_whitespace()).expect("understood");
        let Command::Init { settings, .. } = cli.command else {
            panic!("not init")
        };
        let (kept, config) = (settings.to_saved(), settings.apply_to(Config::default()));
        assert_eq!((kept.listen, kept.https), (Some(config.mesh.listen), config.api.https));
        assert_eq!(kept.advertise, config.mesh.advertise);
        let socket = kept.socket.expect("given");
        assert!(socket.is_absolute() && socket.ends_with("a"), "{socket:?}");
    }

    #[test]
    fn join_requires_token() {
        let error = Cli::try_parse_from(["fabric-node", "join"]).expect_err("no token");
        assert_eq!(error.exit_code(), 2);
    }
}
