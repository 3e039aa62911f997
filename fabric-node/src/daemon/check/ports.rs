//! Checks that the configured ports are free, or held by this node.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::{fs, io};

use datapath::preflight;
use membership::id::NodeId;

use super::Outcome;
use crate::config::Config;

pub(super) async fn check(config: &Config) -> Vec<(&'static str, Outcome)> {
    let node = membership::service::node_of(&config.node.data).ok();
    let geneve = optional(tunnel(config.underlay.geneve_port, "underlay.geneve_port", node).await);
    let mut outcomes = vec![
        ("mesh port", socket("udp", config.mesh.listen.0, "mesh.listen", node)),
        ("VXLAN port", tunnel(config.underlay.port, "underlay.port", node).await),
        ("Geneve port", geneve),
        ("WireGuard ports", optional(wireguard(config, node).await)),
    ];
    outcomes.extend(
        config
            .api
            .https
            .map(|address| ("API port", socket("tcp", address.0, "api.https", node))),
    );
    outcomes
}

/// For a port that only some domains need.
fn optional(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Failed(message) => Outcome::Warning(message),
        other => other,
    }
}

async fn wireguard(config: &Config, node: Option<NodeId>) -> Outcome {
    let ports @ [first, second] = [config.encryption.port, config.encryption.port + 1];
    let others = [
        config.mesh.listen.0.port(),
        config.underlay.port,
        config.underlay.geneve_port,
    ];
    if let Some(port) = ports.iter().find(|it| others.contains(it)) {
        return Outcome::Failed(format!(
            "{port}/udp is also the port of the mesh or a tunnel: change encryption.port"
        ));
    }
    let is_set_up = match node {
        Some(node) => preflight::has_encryption(node).await.unwrap_or_default(),
        None => false,
    };
    // The kernel's WireGuard has no process, and a process's name is cut short.
    let program = config
        .encryption
        .userspace
        .as_ref()
        .and_then(|it| it.file_name()?.to_str());
    let is_wireguard = |name: String| program.is_some_and(|it| it.starts_with(&name));
    let mut outcomes = ports
        .into_iter()
        .filter(|port| !(is_set_up && holder("udp", *port).is_none_or(is_wireguard)))
        .map(|it| socket("udp", (Ipv4Addr::UNSPECIFIED, it).into(), "encryption.port", None));
    let failed = outcomes.find(|it| matches!(it, Outcome::Failed(_)));
    let state = if is_set_up { "free or held by this node" } else { "free" };
    failed.unwrap_or_else(|| Outcome::Ok(format!("{first}/udp and {second}/udp are {state}")))
}

async fn tunnel(port: u16, key: &str, node: Option<NodeId>) -> Outcome {
    match preflight::tunnel_device(port).await {
        Ok(None) => socket("udp", (Ipv4Addr::UNSPECIFIED, port).into(), key, None),
        Ok(Some((_, Some(owner)))) if Some(owner) == node => Outcome::Ok(format!("{port}/udp is held by this node")),
        Ok(Some((_, Some(owner)))) => Outcome::Failed(format!(
            "{port}/udp is held by another node: if that node is gone, run `fabric-node purge --former {owner}`"
        )),
        Ok(Some((name, None))) => Outcome::Failed(format!(
            "{port}/udp is used by the tunnel device {name:?}: delete it if nothing needs it, or change {key} on all \
             hosts, which interrupts traffic until all have restarted"
        )),
        Err(error) => Outcome::Failed(super::error_chain(&error)),
    }
}

fn socket(protocol: &str, address: SocketAddr, key: &str, node: Option<NodeId>) -> Outcome {
    let bound = match protocol {
        "tcp" => TcpListener::bind(address).map(drop),
        _ => UdpSocket::bind(address).map(drop),
    };
    let port = format!("{}/{protocol}", address.port());
    match bound {
        Ok(()) => Outcome::Ok(format!("{port} is free")),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => match holder(protocol, address.port()) {
            Some(name) if name == "fabric-node" && node.is_some() => {
                Outcome::Ok(format!("{port} is held by this node"))
            }
            Some(name) => Outcome::Failed(format!(
                "{port} is used by {name:?}: stop that process, or change {key}"
            )),
            None => Outcome::Failed(format!("{port} is in use: free it (see `ss -tulpn`), or change {key}")),
        },
        Err(error) => Outcome::Failed(format!("cannot listen on {address} ({error}): change {key}")),
    }
}

/// The name of the process that has a socket on this port.
fn holder(protocol: &str, port: u16) -> Option<String> {
    let tables =
        ["", "6"].map(|family| fs::read_to_string(format!("/proc/net/{protocol}{family}")).unwrap_or_default());
    let socket = |line: &str| {
        let mut columns = line.split_whitespace();
        let (local, inode) = (columns.nth(1)?, columns.nth(7)?);
        local
            .ends_with(&format!(":{port:04X}"))
            .then(|| PathBuf::from(format!("socket:[{inode}]")))
    };
    let sockets: Vec<PathBuf> = tables.concat().lines().filter_map(socket).collect();
    let entries = |folder: PathBuf| {
        fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let holds = |process: &PathBuf| {
        entries(process.join("fd"))
            .flat_map(fs::read_link)
            .any(|link| sockets.contains(&link))
    };
    let name = fs::read_to_string(entries("/proc".into()).find(holds)?.join("comm")).ok()?;
    Some(name.trim_end().to_owned())
}
