//! The one-off commands `init`, `join`, `leave`, `purge` and `reset`. Only `leave` needs a running daemon.

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::Path;

use fabric_client::backup::{self, Backup, Header, SavedVersion};
use fabric_client::exit::Exit;
use membership::id::{IdError, Label, NodeId, Scope};
use membership::service::{self, DataDirLock, Outcome, Restored, SetupError, StartError};
use membership::token::{Token, TokenTextError};
use overlay::object::{Kind, Spec};

use super::{Failure, LoadedConfig, host};
use crate::config::{Config, DEFAULT_FILE, Etcd, SavedFlags};
use crate::encryption::key_file::KeyFile;
use crate::endpoint::address_inheritance::CLAIMS_MAX;
use crate::etcd_store::{self, RestoreError};
use crate::observe::history::Recorder;
use crate::packages::Packages;
use crate::reconcile::quarantine;
use crate::retained::Retained;
use crate::{ctl, discovery};

/// The default cluster name.
const DEFAULT_CLUSTER_NAME: &str = "fabric";

/// Creates a cluster, optionally with the objects of a backup.
pub(super) async fn init(
    loaded: &LoadedConfig,
    cluster_name: Option<Label>,
    restore: Option<&Path>,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let host = host::read();
    let name = loaded.config.node_name(&host)?;
    let config = membership_config(&loaded.config, &host)?;
    let backup = match restore {
        Some(source) => Some(read_source(&loaded.config, source).await?),
        None => None,
    };
    if let Some(required) = backup
        .as_ref()
        .and_then(required_version)
        .filter(|it| *it > config.wire.max())
    {
        let message = format!("the backup needs cluster version {required}: raise or remove `max` under [wire]");
        return Err(Failure::new(Exit::Usage, message));
    }
    let named = backup
        .as_ref()
        .map_or(DEFAULT_CLUSTER_NAME, |backup| &backup.head.cluster_name);
    let named = named
        .parse()
        .map_err(|error: IdError| Failure::new(Exit::Refused, format!("the cluster's name: {error}")));
    let cluster_name = cluster_name.map_or(named, Ok)?;
    let outcome = match &backup {
        None => service::init(&config, name, cluster_name).await?,
        Some(backup) => service::init_from(&config, name, cluster_name, restored(backup)).await?,
    };
    print_outcome(out, &outcome, "made cluster")?;
    if let Some(backup) = &backup {
        let packages = Packages::in_data_directory(&loaded.config.node.data);
        backup
            .packages
            .iter()
            .try_for_each(|it| packages.put(it))
            .map_err(|error| Failure::io(&error, format!("cannot restore the function packages: {error}")))?;
        let Header {
            cluster,
            cluster_name,
            taken,
            ..
        } = &backup.head;
        let (objects, domains) = (backup.objects, backup.domains());
        writeln!(
            out,
            "restored {objects} objects of {domains} domains as of {taken} from cluster {cluster_name} ({cluster})"
        )?;
        restore_addresses(backup, &loaded.config.node.data, out)?;
    }
    let next = "start the node (`systemctl enable --now fabric-node`), then make tokens for others with `fabricctl token create`";
    save_flags(loaded, &outcome, next, out)
}

/// Leaves the allocated addresses for the daemon to claim when it starts.
fn restore_addresses(backup: &Backup, data: &Path, out: &mut impl Write) -> io::Result<()> {
    let (retained, mut count) = (Retained::open(data), 0);
    for (domain, endpoints) in &backup.allocations {
        for (name, addresses) in endpoints.iter().take(CLAIMS_MAX) {
            retained.update(domain, name.clone(), |entry| entry.addresses.clone_from(addresses));
            count += 1;
        }
        for (name, addresses) in endpoints.iter().skip(CLAIMS_MAX) {
            writeln!(
                out,
                "warning: {domain}/{name} keeps {addresses:?} only if you set its spec.addresses"
            )?;
        }
    }
    retained.save()?;
    writeln!(out, "{count} endpoints keep their allocated IPv4 addresses")
}

/// Reads what `--restore` names: a file, `etcd` or `etcd:CLUSTER-ID`.
async fn read_source(config: &Config, source: &Path) -> Result<Backup, Failure> {
    let text = source.to_string_lossy();
    let cluster = text.strip_prefix("etcd:");
    if source.is_file() || text != "etcd" && cluster.is_none() {
        return read_backup(source);
    }
    let unconfigured = || {
        Failure::new(
            Exit::Usage,
            "--restore needs a backup file, or `etcd` under [store] in the configuration",
        )
    };
    let etcd = super::etcd_store(config)?.ok_or_else(unconfigured)?;
    etcd_store::read_backup(&etcd, cluster)
        .await
        .map_err(|error| match error {
            RestoreError::Unavailable(_) => Failure::new(Exit::TryAgain, error.to_string()),
            _ => Failure::new(Exit::Refused, error.to_string()),
        })
}

/// Reads and verifies a backup file.
fn read_backup(file: &Path) -> Result<Backup, Failure> {
    let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
    let opened = File::open(file).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Failure::new(Exit::Usage, wrong(&error)),
        _ => Failure::io(&error, wrong(&error)),
    })?;
    backup::read(BufReader::new(opened)).map_err(|error| Failure::new(Exit::Refused, wrong(&error)))
}

/// The lowest cluster version that can hold the objects of a backup.
fn required_version(backup: &Backup) -> Option<u16> {
    let spec = |saved: &SavedVersion| Spec::decode(Kind::of_key(&saved.key)?.0, saved.body.as_ref()?).ok();
    backup
        .versions
        .iter()
        .filter_map(spec)
        .map(|spec| spec.required_version().0)
        .max()
}

fn restored(backup: &Backup) -> Vec<Restored> {
    let restored = |saved: &SavedVersion| {
        let SavedVersion {
            domain,
            key,
            stamp,
            author,
            body,
        } = saved.clone();
        Restored {
            scope: Scope::Domain(domain),
            key,
            stamp,
            author,
            body,
        }
    };
    backup.versions.iter().map(restored).collect()
}

/// Joins a cluster.
pub(super) async fn join(loaded: &LoadedConfig, token: &str, out: &mut impl Write) -> Result<(), Failure> {
    let known: Token = token
        .parse()
        .map_err(|error: TokenTextError| SetupError::BadToken(error.to_string()))?;
    let host = host::read();
    let name = loaded.config.node_name(&host)?;
    let etcd = loaded.config.discovery.etcd()?;
    let config = membership_config(&loaded.config, &host)?;
    let outcome = match (service::join(&config, name.clone(), token).await, etcd) {
        (Err(error @ (SetupError::Unreachable(_) | SetupError::Stranger(_))), Some(etcd)) => {
            join_via_etcd(&etcd, &config, name, known, error).await?
        }
        (outcome, _) => outcome?,
    };
    print_outcome(out, &outcome, "joined cluster")?;
    if matches!(outcome, Outcome::Already { .. }) {
        writeln!(out, "it will also look for its peers at the token's address")?;
    }
    save_flags(
        loaded,
        &outcome,
        "start the node (`systemctl enable --now fabric-node`)",
        out,
    )
}

/// Looks up the anchor's current address in etcd and retries the join there. Used if the address in the token is
/// unreachable or belongs to a different node.
async fn join_via_etcd(
    etcd: &Etcd,
    config: &service::Config,
    name: Label,
    token: Token,
    error: SetupError,
) -> Result<Outcome, Failure> {
    match discovery::reseed(etcd, token).await {
        Ok(token) => Ok(service::join(config, name, &token.to_string()).await?),
        Err(why) => {
            let Failure { exit, message } = error.into();
            Err(Failure::new(exit, format!("{message}; {why}")))
        }
    }
}

/// Saves the flags for `run`. An existing node keeps its settings, and the user is warned if the flags differ.
fn save_flags(loaded: &LoadedConfig, outcome: &Outcome, next: &str, out: &mut impl Write) -> Result<(), Failure> {
    match outcome {
        Outcome::Made { .. } => {
            loaded.flags.write(&loaded.config.node.data).map_err(|error| {
                let message = format!(
                    "the node was made, but the flags could not be kept for `run`: {error}; set them in {DEFAULT_FILE}, or in the file of --config"
                );
                Failure::new(Exit::Refused, message)
            })?;
            writeln!(out, "next: {next}")?;
        }
        Outcome::Already { .. }
            if loaded.config.mesh != loaded.without_flags.mesh || loaded.config.api != loaded.without_flags.api =>
        {
            writeln!(
                out,
                "the flags given here differ from its saved settings: to change that, set them in {DEFAULT_FILE}, or in the file of --config"
            )?;
        }
        Outcome::Already { .. } => {}
    }
    Ok(())
}

/// Removes the kernel state of this node, or of a former node whose data directory is gone.
pub(super) async fn purge(config: &Config, former: Option<NodeId>, out: &mut impl Write) -> Result<(), Failure> {
    let own = node_of(&config.node.data);
    if let Some(former) = former
        && own.as_ref().ok() != Some(&former)
    {
        if ctl::node_id_at_socket(&config.api.socket)
            .await
            .is_ok_and(|running| running == former.as_str())
        {
            return Err(Failure::new(
                Exit::Refused,
                format!("node {former} is running with another data directory; check --data"),
            ));
        }
        return purge_kernel(config, former, out).await;
    }
    let node = own?;
    let _alone = lock_store(&config.node.data)?;
    purge_kernel(config, node, out).await
}

/// Asks the running daemon to remove its node from the cluster.
pub(super) async fn leave(config: &Config, out: &mut impl Write) -> Result<(), Failure> {
    let to_failure = |problem: ctl::Problem| Failure::new(problem.exit(), problem.to_string());
    let (data, socket) = (&config.node.data, &config.api.socket);
    let node = node_of(data)?;
    let runs = ctl::node_id_at_socket(socket).await.map_err(to_failure)?;
    if runs != node.to_string() {
        let message = format!(
            "{} holds node {node}, but the daemon behind {} is node {runs}: give --data and the configuration of the node that \
             shall leave",
            data.display(),
            socket.display()
        );
        return Err(Failure::new(Exit::Refused, message));
    }
    let left = ctl::leave(socket).await.map_err(to_failure)?;
    writeln!(out, "node {} ({}) is out of the cluster", left.name, left.id)?;
    for warning in &left.warnings {
        writeln!(out, "warning: {warning}")?;
    }
    writeln!(
        out,
        "next: systemctl disable --now fabric-node && fabric-node reset --yes"
    )?;
    Ok(())
}

/// Removes this node's kernel state, then its key, store and saved flags.
pub(super) async fn reset(config: &Config, yes: bool, out: &mut impl Write) -> Result<(), Failure> {
    let data = &config.node.data;
    let node = node_of(data)?;
    let alone = lock_store(data)?;
    if !yes {
        let message = format!(
            "{} holds node {node}: its key and its records would be deleted permanently, and its workloads detached; \
             confirm with --yes",
            data.display()
        );
        return Err(Failure::new(Exit::Refused, message));
    }
    purge_kernel(config, node, out).await?;
    service::delete_node(data, alone)?;
    quarantine::remove_files(data).map_err(|error| Failure::io(&error, format!("{}: {error}", data.display())))?;
    Retained::remove_file(data).map_err(|error| Failure::io(&error, format!("{}: {error}", data.display())))?;
    Recorder::remove_files(data).map_err(|error| Failure::io(&error, format!("{}: {error}", data.display())))?;
    KeyFile::remove(data).map_err(|error| Failure::io(&error, format!("{}: {error}", data.display())))?;
    SavedFlags::remove(data).map_err(|error| Failure::io(&error, format!("{}: {error}", data.display())))?;
    writeln!(
        out,
        "node {node} was reset; next: fabric-node join TOKEN (or init), start the daemon, and attach its endpoints again"
    )?;
    Ok(())
}

/// `fabric-node prepare`.
pub(super) fn prepare(config: &Config) -> Result<(), Failure> {
    datapath::prepare_encryption(node_of(&config.node.data)?).map_err(Failure::datapath)
}

/// Locks the store. A daemon opens it before touching the kernel, so none runs or can start while the lock is held.
fn lock_store(data: &Path) -> Result<DataDirLock, Failure> {
    service::lock_data_dir(data).map_err(|error| match error {
        StartError::InUse(data) => {
            let message = format!("the daemon of {} runs: stop it first", data.display());
            Failure::new(Exit::Refused, message)
        }
        other => other.into(),
    })
}

async fn purge_kernel(config: &Config, node: NodeId, out: &mut impl Write) -> Result<(), Failure> {
    let removed = datapath::purge(&config.datapath.bpffs, node)
        .await
        .map_err(Failure::datapath)?;
    for line in &removed {
        writeln!(out, "removed {line}")?;
    }
    if removed.is_empty() {
        writeln!(out, "nothing of node {node} is left in the kernel")?;
    }
    Ok(())
}

/// The ID of the node in the data directory.
fn node_of(data: &Path) -> Result<NodeId, Failure> {
    service::node_of(data).map_err(|error| match error {
        StartError::NoNode(_) => {
            let message = format!(
                "{} holds no node, so it is not known which one is meant; give --data DIR",
                data.display()
            );
            Failure::new(Exit::Refused, message)
        }
        other => other.into(),
    })
}

/// Derives the configuration of the membership service.
pub(super) fn membership_config(
    config: &Config,
    host: &crate::config::resolve::Host,
) -> Result<service::Config, Failure> {
    let addresses = config.addresses(host)?;
    Ok(service::Config {
        data: config.node.data.clone(),
        listen: config.mesh.listen.0,
        advertise: addresses.advertise,
        certificate_life: membership::pki::LEAF_LIFETIME,
        wire: config.wire.spoken,
        intent: config.node.intent,
    })
}

fn print_outcome(out: &mut impl Write, outcome: &Outcome, made: &str) -> io::Result<()> {
    match outcome {
        Outcome::Made { node, cluster } => writeln!(out, "{made} {} ({}) as node {node}", cluster.name, cluster.id),
        Outcome::Already { node, cluster } => {
            writeln!(
                out,
                "already node {node} of cluster {} ({}); nothing was changed about its membership. If it was removed from there, run `fabric-node reset --yes` \
                 first",
                cluster.name, cluster.id
            )
        }
    }
}

impl From<SetupError> for Failure {
    fn from(error: SetupError) -> Self {
        let exit = match &error {
            SetupError::Io(_, cause) => return Self::io(cause, error.to_string()),
            SetupError::OtherCluster { .. }
            | SetupError::Refused(_)
            | SetupError::NotLetIn(_)
            | SetupError::Stranger(_)
            | SetupError::NotRestored(_)
            | SetupError::Other(_) => Exit::Refused,
            SetupError::BadToken(_) => Exit::Usage,
            SetupError::NoMajority(_) | SetupError::Unreachable(_) => Exit::TryAgain,
        };
        Self::new(exit, error.to_string())
    }
}
