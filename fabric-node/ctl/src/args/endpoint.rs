//! The arguments of `fabricctl endpoint`.

use std::fmt;
use std::str::FromStr;

use clap::{Args, Subcommand};
use membership::id::Label;

/// The subcommands of `endpoint`.
#[derive(Debug, Subcommand)]
pub enum EndpointCommand {
    /// Attach an endpoint to a network namespace or an interface of this host
    #[command(after_help = "Examples:
  fabricctl endpoint attach red/web-1 --netns web          # creates eth0 in /run/netns/web
  fabricctl endpoint attach red/vm-1 --interface tap0      # uses an existing interface

Waits up to 1 s for the domain's reachable hosts to confirm the attachment, and warns if any does not.")]
    Attach(AttachArgs),

    /// Detach an endpoint from this host, or remove its standby port
    #[command(after_help = "Examples:\n  fabricctl endpoint detach red/web-1")]
    Detach {
        /// DOMAIN/NAME of the endpoint
        #[arg(value_name = "DOMAIN/NAME")]
        endpoint: EndpointRef,

        /// Succeed without a change if the endpoint is attached elsewhere or does not exist
        #[arg(long)]
        local: bool,

        /// Detach only if the endpoint is bound to this interface; implies --local
        #[arg(long, value_name = "NAME")]
        interface: Option<String>,
    },
}

/// Arguments of `endpoint attach`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("where").required(true).args(["netns", "interface", "host"]))]
pub struct AttachArgs {
    /// DOMAIN/NAME of the endpoint
    #[arg(value_name = "DOMAIN/NAME")]
    pub endpoint: EndpointRef,

    /// Network namespace: a name under /run/netns, or a path such as /proc/1234/ns/net
    #[arg(long, value_name = "NAME|PATH")]
    pub netns: Option<String>,

    /// Name of the interface to create in the namespace [default: eth0]
    #[arg(long, value_name = "NAME", conflicts_with = "interface")]
    pub ifname: Option<String>,

    /// An interface of this host
    #[arg(long, value_name = "NAME")]
    pub interface: Option<String>,

    /// Give this host itself an interface in the domain, named fabhost
    #[arg(long, conflicts_with_all = ["ifname", "standby"])]
    pub host: bool,

    /// Prepare for a live migration: the endpoint moves here when the guest sends its first frame on the interface
    #[arg(long, conflicts_with = "netns")]
    pub standby: bool,
}

/// An endpoint of a domain: `DOMAIN/NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointRef {
    /// Its domain.
    pub domain: Label,
    /// Its name.
    pub name: Label,
}

impl FromStr for EndpointRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (domain, name) = text.split_once('/').ok_or("write DOMAIN/NAME, as red/web-1")?;
        let label = |part: &str| part.parse().map_err(|error: membership::id::IdError| error.to_string());
        Ok(Self {
            domain: label(domain)?,
            name: label(name)?,
        })
    }
}

impl fmt::Display for EndpointRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.domain, self.name)
    }
}
