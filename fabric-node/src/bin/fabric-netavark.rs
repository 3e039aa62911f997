//! `fabric-netavark`: see [`fabric_node::cni::netavark`].

use std::process::ExitCode;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    fabric_node::cni::netavark::main().await
}
