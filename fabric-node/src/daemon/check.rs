//! `fabric-node check`: whether this host can run a node with this configuration.

mod ports;

use std::io::Write;
use std::path::Path;

use datapath::{UnderlayMtu, preflight};
use fabric_client::exit::Exit;
use overlay::name::Mtu;
use serde::Serialize;

use super::{Failure, error_chain, host, load_config};
use crate::config::args::Settings;
use crate::config::resolve::Addresses;
use crate::config::{Config, Etcd};
use crate::ctl::args::Output;
use crate::status::neighbours;
use crate::{etcd, wallclock};

/// 2025-01-01 in seconds since the epoch. A clock before that was never set.
const EARLIEST_TIME: u64 = 1_735_689_600;

#[derive(Debug, Serialize)]
struct Check {
    name: &'static str,
    #[serde(flatten)]
    outcome: Outcome,
}

#[derive(Debug, Serialize)]
#[serde(tag = "result", content = "message", rename_all = "lowercase")]
enum Outcome {
    Ok(String),
    Warning(String),
    Failed(String),
}

/// Runs all checks and prints the results. Warnings do not fail the command.
pub(super) async fn check(settings: Settings, output: Output, out: &mut impl Write) -> Result<(), Failure> {
    let (outcomes, exit) = match configuration(settings) {
        Ok((config, addresses)) => {
            let mut outcomes = vec![
                ("configuration", Outcome::Ok("valid".to_owned())),
                ("kernel", kernel()),
                ("modules", modules()),
                ("encryption", encryption(config.encryption.userspace.as_deref())),
                ("bpffs", bpffs(&config.datapath.bpffs)),
                ("underlay", underlay(&config, &addresses).await),
                ("clock", clock()),
            ];
            if let Err(error) = membership::service::check_files(&config.node.data) {
                outcomes.push(("data", Outcome::Failed(error.to_string())));
            }
            outcomes.extend(membership::service::store_damage(&config.node.data).map(|damage| {
                (
                    "store",
                    Outcome::Warning(format!("{damage}; the next start rebuilds it if the node has a peer")),
                )
            }));
            for (name, cluster) in [
                ("discovery.etcd", config.discovery.etcd()?),
                ("store.etcd", super::etcd_store(&config)?),
            ] {
                if let Some(cluster) = cluster {
                    outcomes.push((name, reach_etcd(&cluster).await));
                }
            }
            outcomes.extend(neighbours::small_table().map(|why| ("neighbours", Outcome::Warning(why))));
            for (name, interface) in &config.providers {
                let outcome = match preflight::provider_problem(interface).await {
                    Ok(None) => Outcome::Ok(format!("{name} is on {interface}")),
                    Ok(Some(why)) => Outcome::Warning(format!("{name} cannot use {interface:?}: {why}")),
                    Err(error) => Outcome::Warning(error.to_string()),
                };
                outcomes.push(("providers", outcome));
            }
            outcomes.extend(ports::check(&config).await);
            (outcomes, Exit::Refused)
        }
        Err(failure) => (
            vec![("configuration", Outcome::Failed(failure.to_string()))],
            failure.exit,
        ),
    };
    let checks: Vec<Check> = outcomes
        .into_iter()
        .map(|(name, outcome)| Check { name, outcome })
        .collect();
    let shown = fabricctl::extend::show(out, output, &checks, |checks| checks.iter().map(Check::line).collect());
    let failed = checks
        .iter()
        .filter(|check| matches!(check.outcome, Outcome::Failed(_)));
    match failed.map(|check| check.name).collect::<Vec<_>>().as_slice() {
        [] => shown.map_err(|problem| Failure::new(problem.exit(), problem.to_string())),
        names => Err(Failure::new(exit, format!("failed checks: {}", names.join(", ")))),
    }
}

impl Check {
    fn line(&self) -> String {
        let (result, message) = match &self.outcome {
            Outcome::Ok(message) => ("ok", message),
            Outcome::Warning(message) => ("warning", message),
            Outcome::Failed(message) => ("failed", message),
        };
        format!("{result:8} {}: {message}\n", self.name)
    }
}

/// Reads from each server. A failure is only a warning, because the daemon runs without etcd.
async fn reach_etcd(cluster: &Etcd) -> Outcome {
    let failures = futures::future::join_all(cluster.servers.iter().map(async |server| {
        let read = async {
            etcd::with_timeout(
                etcd::connect(cluster, server)
                    .await?
                    .get(format!("{}/", cluster.prefix), None),
            )
            .await
        };
        Some(format!("{}: {}", server.url(), read.await.err()?.explain(cluster)))
    }));
    match Vec::from_iter(failures.await.into_iter().flatten()) {
        failures if failures.is_empty() => Outcome::Ok("all servers answer".to_owned()),
        failures => Outcome::Warning(failures.join("; ")),
    }
}

/// Validates everything that `init`, `join` and `run` read from the configuration.
fn configuration(settings: Settings) -> Result<(Config, Addresses), Failure> {
    let (config, host) = (load_config(settings)?.config, host::read());
    let invalid = |message: String| Err(Failure::new(Exit::Usage, message));
    config.discovery.etcd()?;
    super::etcd_store(&config)?;
    for (section, client) in [("discovery", &config.discovery), ("store", &config.store)] {
        for (key, file) in [
            ("ca_file", &client.ca_file),
            ("certificate_file", &client.certificate_file),
            ("key_file", &client.key_file),
            ("password_file", &client.password_file),
        ] {
            if let Some(file) = file
                && !client.etcd.is_empty()
                && let Err(error) = std::fs::File::open(file)
            {
                return invalid(format!(
                    "cannot read {} ({error}): change {section}.{key}",
                    file.display()
                ));
            }
        }
    }
    if membership::service::node_of(&config.node.data).is_err() {
        config.node_name(&host)?;
    }
    if let Some(Err(error)) = config.api.group.as_deref().map(crate::api::server::unix::gid_of) {
        return invalid(format!("{error}: create it with groupadd"));
    }
    if let Err(error) = std::os::unix::net::SocketAddr::from_pathname(&config.api.socket) {
        return invalid(format!("api.socket: {error}"));
    }
    for (key, folder) in [
        ("node.data", Some(&*config.node.data)),
        ("api.socket", config.api.socket.parent()),
        ("flow_log.path", config.flow_log.path.as_deref().and_then(Path::parent)),
    ] {
        if let Some(file) = folder
            .into_iter()
            .flat_map(Path::ancestors)
            .find(|path| path.exists() && !path.is_dir())
        {
            return invalid(format!("{} is not a directory: change {key}", file.display()));
        }
    }
    let mesh = config.mesh.listen.0.port();
    if [config.underlay.port, config.underlay.geneve_port].contains(&mesh) {
        return invalid(format!("mesh.listen and a tunnel both use UDP port {mesh}: change one"));
    }
    let addresses = config.addresses(&host)?;
    Ok((config, addresses))
}

fn kernel() -> Outcome {
    match preflight::kernel() {
        Ok(release) => Outcome::Ok(format!("Linux {release} with eBPF")),
        Err(error) => Outcome::Failed(error_chain(&error)),
    }
}

fn modules() -> Outcome {
    match preflight::missing_modules().as_deref() {
        Ok([]) => Outcome::Ok("veth, vxlan and geneve are available".to_owned()),
        Ok(["geneve"]) => {
            Outcome::Warning("geneve is missing: install it before using `encapsulation: geneve`".to_owned())
        }
        Ok(missing) => Outcome::Failed(format!(
            "install the modules of the running kernel, then run `modprobe -a {}`",
            missing.join(" ")
        )),
        Err(error) => Outcome::Failed(untestable(error)),
    }
}

fn encryption(userspace: Option<&Path>) -> Outcome {
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed =
        |program: &Path| std::env::split_paths(&search_path).any(|folder| folder.join(program).is_file());
    match (preflight::has_wireguard(), userspace) {
        (Ok(true), _) => Outcome::Ok("the kernel has WireGuard".to_owned()),
        (Ok(false), Some(program)) if is_installed(program) => {
            Outcome::Ok(format!("{} stands in for the kernel's WireGuard", program.display()))
        }
        (Ok(false), Some(program)) => Outcome::Failed(format!(
            "{} is missing: install it, or change encryption.userspace",
            program.display()
        )),
        (Ok(false), None) => Outcome::Warning(
            "wireguard is missing: install the module, or set encryption.userspace, before using `encryption`"
                .to_owned(),
        ),
        (Err(error), _) => Outcome::Warning(untestable(&error)),
    }
}

fn untestable(error: &dyn std::error::Error) -> String {
    let hint = if nix::unistd::geteuid().is_root() {
        ""
    } else {
        ": run as root"
    };
    format!("cannot test in a network namespace ({error}){hint}")
}

fn bpffs(path: &Path) -> Outcome {
    match preflight::bpffs(path) {
        Ok(true) => Outcome::Ok(format!("mounted at {}", path.display())),
        Ok(false) => Outcome::Warning(format!(
            "not mounted: run `mount -t bpf bpf {}`. The daemon tries to mount it, which systemd's sandbox forbids",
            path.display()
        )),
        Err(error) => Outcome::Failed(error_chain(&error)),
    }
}

async fn underlay(config: &Config, addresses: &Addresses) -> Outcome {
    let (least, overhead) = (
        u32::from(Mtu::MIN + Mtu::TUNNEL_OVERHEAD),
        u32::from(Mtu::TUNNEL_OVERHEAD),
    );
    let local = addresses.ipv4.map(|it| host::local_ipv4(config, it));
    match preflight::underlay(local, addresses.ipv6).await {
        Ok(UnderlayMtu::Known(mtu) | UnderlayMtu::Guessed(mtu)) => match mtu < least {
            true => Outcome::Failed(format!(
                "MTU {mtu} is too small: raise the interface's MTU to {least} or more"
            )),
            false if local != addresses.ipv4 => Outcome::Warning(
                "this host lacks its advertised address: correct mesh.advertise, unless the host is behind 1:1 NAT"
                    .to_owned(),
            ),
            false => Outcome::Ok(format!("MTU {mtu}, of which tunnel headers take {overhead}")),
        },
        Ok(UnderlayMtu::Nowhere) => Outcome::Warning(
            "the MTU is unknown: the tunnel address is on the loopback interface and there is no default route"
                .to_owned(),
        ),
        Err(error) => Outcome::Failed(error_chain(&error)),
    }
}

fn clock() -> Outcome {
    const REMEDY: &str = "enable NTP, for example with `timedatectl set-ntp true`";
    if wallclock::since_epoch().as_secs() < EARLIEST_TIME {
        Outcome::Failed(format!("not set, so certificates would be invalid: {REMEDY}"))
    } else if preflight::clock_is_synchronized() {
        Outcome::Ok("synchronized".to_owned())
    } else {
        Outcome::Warning(format!(
            "not synchronized, and a node more than 5 s off refuses changes: {REMEDY}"
        ))
    }
}
