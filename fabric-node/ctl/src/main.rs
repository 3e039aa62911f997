//! `fabricctl` without the commands that load eBPF code.

use std::process::ExitCode;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    fabricctl::main(fabricctl::run).await
}
