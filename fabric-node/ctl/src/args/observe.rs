//! The arguments of `trace`, `flows` and `capture`.

use std::path::PathBuf;

use bytesize::ByteSize;
use clap::Args;
use membership::id::Label;
use overlay::quantity::{self, Unit};

use super::EndpointRef;

/// Arguments of `trace`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  fabricctl trace shop/client shop/server tcp/5432
  fabricctl trace 198.51.100.7 shop/web tcp/80
  fabricctl trace shop/client 10.1.0.12 icmp --live

The exit code is 0 if the connection is allowed, and 1 if not. With --live it is 0 if packets arrived.")]
pub struct TraceArgs {
    /// An endpoint as DOMAIN/NAME, or an address
    pub source: String,
    /// An endpoint or load balancer as DOMAIN/NAME, a DNS name of the domain, or an address; :PORT may follow
    pub destination: String,
    /// tcp/PORT, udp/PORT, sctp/PORT, icmp, a service such as ssh, a protocol number, or a TCP port above 255
    #[arg(default_value = "icmp")]
    pub protocol: String,
    /// The domain, if neither end names it
    #[arg(short, long)]
    pub domain: Option<Label>,
    /// Use IPv6 although both ends have IPv4 addresses
    #[arg(short = '6', long)]
    pub ipv6: bool,
    /// Report the next real packets instead of computing the path
    #[arg(long)]
    pub live: bool,
    /// How long to wait for a packet, up to 45s
    #[arg(long, requires = "live", default_value = "10s", value_name = "DURATION", value_parser = seconds)]
    pub timeout: u64,
}

/// Arguments of `flows`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  fabricctl flows shop
  fabricctl flows shop/db --port 5432 --follow
  fabricctl flows -d shop --dropped --from 10.1.0.0/24

A source or destination is the name of an endpoint or load balancer, an address or a prefix.")]
pub struct FlowsArgs {
    /// A domain, or one endpoint of it; all domains by default
    #[arg(value_name = "DOMAIN[/NAME]")]
    pub scope: Option<String>,
    /// The domain
    #[arg(short, long)]
    pub domain: Option<Label>,
    /// Only flows with this source or destination
    #[arg(long, value_name = "NAME|ADDRESS")]
    pub endpoint: Option<String>,
    /// Only flows from this source
    #[arg(long, value_name = "NAME|ADDRESS")]
    pub from: Option<String>,
    /// Only flows to this destination
    #[arg(long, value_name = "NAME|ADDRESS")]
    pub to: Option<String>,
    /// Only tcp, udp, sctp, icmp or a protocol number
    #[arg(long)]
    pub protocol: Option<String>,
    /// Only flows with this port at either end
    #[arg(long)]
    pub port: Option<u16>,
    /// Only flows on this node
    #[arg(long, value_name = "NODE")]
    pub host: Option<String>,
    /// List recent drops instead of connections
    #[arg(long)]
    pub dropped: bool,
    /// Keep printing new flows and changes of state; with -o json, as JSON lines
    #[arg(short, long)]
    pub follow: bool,
    /// The maximum number of flows per domain, up to 4000
    #[arg(long, default_value_t = 1000)]
    pub limit: usize,
}

/// Arguments of `capture`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  fabricctl capture shop/db -w db.pcapng --duration 1m
  fabricctl capture shop/db -w db.pcapng 'tcp port 5432 and host 10.0.1.7'
  fabricctl capture shop/db -w - | tshark -r - -Y 'tcp.port == 5432'

The capture ends at the first limit that it reaches, or with Ctrl-C.")]
pub struct CaptureArgs {
    /// The endpoint, on any host
    #[arg(value_name = "DOMAIN/NAME")]
    pub endpoint: EndpointRef,
    /// The pcapng file, or - for standard output
    #[arg(short, long, value_name = "FILE")]
    pub write: PathBuf,
    /// Time limit, up to 5m
    #[arg(long, default_value = "30s", value_parser = seconds)]
    pub duration: u64,
    /// Size limit, up to 1GiB
    #[arg(long, default_value = "100MiB", value_name = "SIZE")]
    pub max_size: ByteSize,
    /// Packet limit
    #[arg(short, long)]
    pub count: Option<u64>,
    /// Bytes to keep of each packet
    #[arg(short, long, value_name = "BYTES")]
    pub snaplen: Option<u32>,
    /// Capture only the packets that match this tcpdump expression. Needs tcpdump on this machine
    pub filter: Vec<String>,
}

fn seconds(text: &str) -> Result<u64, String> {
    let fractional = || quantity::duration(text).map(|it| it.as_secs());
    Unit::Seconds
        .parse(text)
        .or_else(fractional)
        .ok_or_else(|| format!("expected {}", Unit::Seconds.example()))
}
