//! `fabric-kube`: the CNI plugin if a container runtime calls it, and otherwise the controller or the node agent.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};
use fabric_kube::{agent, cni, controller};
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
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_from_env("FABRIC_LOG").unwrap_or_else(|_| "info".into()))
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr)
        .init();
    let result = match std::env::args_os().nth(1).is_some_and(|word| word == "agent") {
        true => agent::run(agent::Options::parse_from(std::env::args_os().skip(1))).await,
        false => controller::run(controller::Options::parse()).await,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
