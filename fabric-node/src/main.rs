//! `fabric-node`: see [`fabric_node::daemon`].

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use datapath::{MapLargeBuffers, release_free_memory};
use fabric_node::exit::Exit;
use fabric_node::{daemon, node_args};

/// Compiling a domain of 100,000 endpoints causes a short memory peak on several threads. mimalloc returns that memory
/// to the kernel, which halves the resident size afterwards.
#[global_allocator]
static ALLOCATOR: MapLargeBuffers<mimalloc::MiMalloc> = MapLargeBuffers(mimalloc::MiMalloc);

const RELEASE_INTERVAL: Duration = Duration::from_secs(20);

fn main() -> ExitCode {
    // Huge pages multiply the resident size of a small heap. The daemon also works with them.
    let _unsupported = nix::sys::prctl::set_thp_disable(true);
    let runtime = fabric_node::runtime().expect("cannot start the runtime's threads");
    runtime.block_on(run())
}

async fn run() -> ExitCode {
    let cli = node_args::Cli::parse();
    tokio::spawn(async {
        loop {
            tokio::time::sleep(RELEASE_INTERVAL).await;
            release_free_memory();
        }
    });
    match daemon::main(cli, &mut std::io::stdout()).await {
        Ok(()) => Exit::Done.into(),
        Err(failure) => {
            // If standard error is closed, there is nowhere to report that.
            let _closed = std::io::stderr().write_all(overlay::text::escape(&failure.text()).as_bytes());
            failure.exit.into()
        }
    }
}
