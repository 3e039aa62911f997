//! Runs a Kubernetes cluster on one Fabric domain, through Fabric's REST API.
//!
//! Start at [`render`], which turns the [`cluster`] state into Fabric objects without any I/O. [`controller`] watches
//! both sides and applies the result. [`cni`] gives new pods their labels. [`agent`] runs on each node for the Helm chart.

pub mod agent;
pub mod cluster;
pub mod cni;
pub mod controller;
pub mod domain;
mod fabric;
mod health;
mod names;
pub mod pod;
pub mod pool;
pub mod render;

use std::path::Path;

use anyhow::{Context as _, anyhow};
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use tokio::signal::unix::{SignalKind, signal};

async fn stop_signal() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        result = tokio::signal::ctrl_c() => Ok(result?),
    }
}

/// Connects with a kubeconfig file, or else as the service account of the pod that it runs in.
async fn connect(kubeconfig: Option<&Path>) -> anyhow::Result<kube::Client> {
    let config = match kubeconfig {
        Some(path) => {
            // A parser's error may quote the file, which holds a token.
            let file = Kubeconfig::read_from(path).map_err(|error| match error {
                KubeconfigError::ReadConfig(cause, _) => anyhow!("cannot read {}: {cause}", path.display()),
                _ => anyhow!("{} is not a valid kubeconfig", path.display()),
            })?;
            let mut clusters = file.clusters.iter().filter_map(|named| named.cluster.as_ref());
            let names_proxy = clusters.any(|cluster| cluster.proxy_url.is_some());
            let mut config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
            // A container runtime passes the `HTTPS_PROXY` of its image pulls on to plugins.
            config.proxy_url.take_if(|_| !names_proxy);
            config
        }
        None => kube::Config::incluster().context("pass --kubeconfig")?,
    };
    Ok(config.try_into()?)
}
