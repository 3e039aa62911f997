//! The arguments of `fabricctl token` and `fabricctl user`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use fabric_client::types::UserRole;
use membership::id::Label;

/// The subcommands of `token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a secret token that lets nodes join the cluster
    #[command(after_help = "Examples:\n  fabric-node join \"$(ssh root@first fabricctl token create)\"")]
    Create {
        /// Number of nodes that can join with the token
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        uses: u32,

        /// Lifetime, such as 10m, 1h or 2d
        #[arg(long, default_value = "1h", value_parser = humantime::parse_duration)]
        ttl: Duration,
    },
    /// List the usable tokens that this node has created, without their secrets
    #[command(alias = "ls", after_help = "Examples:\n  fabricctl token list")]
    List,
    /// Revoke a token, on the node that created it
    #[command(
        alias = "delete",
        after_help = "Examples:\n  fabricctl token revoke 5f0e2c9a7b114d32"
    )]
    Revoke {
        /// Its ID in `token list`
        id: String,
    },
}

/// The subcommands of `user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user's key and certificate for API access over TLS
    #[command(after_help = "Examples:
  fabricctl user create alice --role admin --out alice.pem
  fabricctl user create bob --role editor --domain red --out bob.pem
  fabricctl --api https://192.0.2.2 --identity alice.pem status

Run this on an anchor (by default one of the first three nodes), over the unix socket. The private key is generated
locally and stored only in FILE. Revoke the certificate with `fabricctl user revoke`.")]
    Create(UserArgs),
    /// Issue a new key and certificate with a user's role and domains, also after expiry
    #[command(after_help = "Examples:
  fabricctl user renew bob --ttl 30d --out bob.pem --force

Run this on an anchor, over the unix socket. Earlier certificates stay valid until they expire.")]
    Renew {
        /// The user
        #[arg(value_parser = Label::of_user)]
        name: Label,

        /// Lifetime, such as 8h or 30d; at most 90d, or 1y for a monitor [default: as before]
        #[arg(long, value_parser = humantime::parse_duration)]
        ttl: Option<Duration>,

        /// Output file for the key, certificate and cluster roots (PEM, mode 0600)
        #[arg(long, value_name = "FILE", default_value = "NAME.pem")]
        out: PathBuf,

        /// Overwrite FILE if it exists
        #[arg(long)]
        force: bool,
    },
    /// List the valid certificates
    #[command(after_help = "Examples:\n  fabricctl user list")]
    #[command(alias = "ls")]
    List,
    /// Revoke all certificates of a user
    #[command(after_help = "Examples:\n  fabricctl user revoke alice")]
    Revoke {
        /// The user
        #[arg(value_parser = Label::of_user)]
        name: Label,
    },
}

/// Arguments of `user create`.
#[derive(Debug, Args)]
pub struct UserArgs {
    /// User name, recorded as the author of changes
    #[arg(value_parser = Label::of_user)]
    pub name: Label,

    /// What the user may do [default: a known user's role and domains, or else admin]
    #[arg(long, value_enum, ignore_case = true)]
    pub role: Option<UserRole>,

    /// A domain of an editor or viewer; may be repeated
    #[arg(
        short,
        long = "domain",
        value_name = "DOMAIN",
        value_delimiter = ',',
        requires = "role"
    )]
    pub domains: Vec<Label>,

    /// Lifetime, such as 8h or 30d; at most 90d, or 1y for a monitor
    #[arg(long, default_value = "24h", value_parser = humantime::parse_duration)]
    pub ttl: Duration,

    /// Output file for the key, certificate and cluster roots (PEM, mode 0600)
    #[arg(long, value_name = "FILE", default_value = "NAME.pem")]
    pub out: PathBuf,

    /// Overwrite FILE if it exists
    #[arg(long)]
    pub force: bool,
}
