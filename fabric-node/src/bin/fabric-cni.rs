//! `fabric-cni`: see [`fabric_node::cni`].

use std::process::ExitCode;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    fabric_node::cni::main().await
}
