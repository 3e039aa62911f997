//! `fabricctl`: see [`fabric_node::ctl`].

use std::process::ExitCode;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    fabricctl::main(fabric_node::ctl::run).await
}
