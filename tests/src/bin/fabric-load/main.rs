//! The load generators of `tests/bench.sh` that no packaged tool provides.
//!
//! | module | measures |
//! |---|---|
//! | [`connections`] | the maximum rate of new TCP connections |
//! | [`operations`] | the cost of one packet, round trip or connection |
//! | [`queries`] | DNS queries at a fixed rate, each from a new port |
//! | [`change`] | the rate of API writes, and the time from a write to the first packet that it allows |
//! | [`spread`] | the time from a write on one node until all others return it |
//! | [`workloads`], [`migration`] | latencies of failover, DHCP, CNI and live migration |

mod change;
mod connections;
mod migration;
mod operations;
mod queries;
mod spread;
mod workloads;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;

/// Generates benchmark load. Prints rates and times to standard output.
#[derive(Debug, Parser)]
enum Command {
    /// Accepts and closes TCP connections, and echoes UDP datagrams.
    Serve {
        /// Address and port.
        #[arg(long)]
        listen: SocketAddr,
    },
    /// Opens TCP connections in a loop, each until the server closes it; prints connections per second.
    Connect {
        /// Address and port.
        #[arg(long)]
        to: SocketAddr,
        /// Duration in seconds.
        #[arg(long, default_value_t = 2)]
        seconds: u64,
        /// Number of concurrent connections.
        #[arg(long, default_value_t = 4)]
        threads: usize,
    },
    /// Repeats an operation in one thread; prints its median nanoseconds, and the address that the server saw.
    Operations(operations::Options),
    /// Sends DNS queries; prints the answers per second and the number of lost queries.
    Queries {
        /// Address and port.
        #[arg(long)]
        to: SocketAddr,
        /// Queries per second.
        #[arg(long)]
        rate: u32,
        /// Duration.
        #[arg(long)]
        seconds: u32,
    },
    /// Alternately denies and allows traffic; prints the milliseconds from each allowing write to the first reply.
    First {
        /// Address and port of a `serve` process that the manifests allow and deny.
        #[arg(long)]
        to: SocketAddr,
        /// The API's Unix socket.
        #[arg(long)]
        api: PathBuf,
        /// Manifest that allows the traffic.
        #[arg(long)]
        allow: PathBuf,
        /// Manifest that denies the traffic.
        #[arg(long)]
        deny: PathBuf,
        /// Number of measurements.
        #[arg(long, default_value_t = 100)]
        times: u32,
    },
    /// Applies manifests round-robin at a constant rate; prints the achieved changes per second.
    Changes {
        /// The API's Unix socket.
        #[arg(long)]
        api: PathBuf,
        /// A folder of manifests.
        #[arg(long)]
        manifests: PathBuf,
        /// Target changes per second.
        #[arg(long, default_value_t = 30)]
        rate: u32,
        /// Duration in seconds.
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// Number of concurrent writers. Each write blocks until it is on disk.
        #[arg(long, default_value_t = 8)]
        writers: usize,
    },
    /// Writes to one node repeatedly; prints the milliseconds until all other nodes return each write.
    Spread {
        /// The API socket of the node to write to.
        #[arg(long)]
        write: PathBuf,
        /// The API sockets of the nodes to read from.
        #[arg(long, required = true)]
        read: Vec<PathBuf>,
        /// Number of measurements.
        #[arg(long, default_value_t = 100)]
        times: u32,
    },
    /// Measures a row of `tests/bench.sh workloads`; prints a name and a value on each line.
    Workloads {
        /// What to measure.
        row: workloads::Row,
        /// The ID of a running lab with three hosts.
        #[arg(long)]
        lab: String,
        /// Number of rounds.
        #[arg(long)]
        rounds: usize,
        /// The number of connections, leases or attached endpoints.
        #[arg(long, default_value_t = 500)]
        size: usize,
    },
}

fn main() -> Result<()> {
    match Command::parse() {
        Command::Serve { listen } => connections::serve(listen),
        Command::Connect { to, seconds, threads } => connections::connect(to, seconds, threads),
        Command::Operations(options) => operations::run(&options),
        Command::Queries { to, rate, seconds } => queries::run(to, rate, seconds),
        Command::First {
            to,
            api,
            allow,
            deny,
            times,
        } => change::time_to_first_reply(to, &api, [&allow, &deny], times),
        Command::Changes {
            api,
            manifests,
            rate,
            seconds,
            writers,
        } => change::changes(&api, &manifests, rate, seconds, writers),
        Command::Spread { write, read, times } => spread::spread(&write, &read, times),
        Command::Workloads { row, lab, rounds, size } => workloads::measure(row, lab, rounds, size),
    }
}
