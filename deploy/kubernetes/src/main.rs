//! `fabric-kube`: the CNI plugin if a container runtime calls it, and otherwise the controller.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};
use fabric_kube::{cni, controller};
use tracing_subscriber::EnvFilter;

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    if let Ok(command) = std::env::var("CNI_COMMAND") {
        return cni::run(&command).await;
    }
    // For deploy/package.sh.
    if std::env::args_os().skip(1).eq(["man"]) {
        let page = clap_mangen::Man::new(controller::Options::command()).section("8");
        return page
            .render(&mut std::io::stdout())
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let options = controller::Options::parse();
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_from_env("FABRIC_LOG").unwrap_or_else(|_| "info".into()))
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr)
        .init();
    match controller::run(options).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
