//! Starts a peer: opens the data directory and spawns its tasks.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

use super::alarms::Events;
use super::ca::{authority, renewal};
use super::cluster::{handover, maintenance, own_record, reconfigure};
use super::engine::Engine;
use super::handlers::HandlerSlot;
use super::network_runtime::NetworkRuntime;
use super::records::{clocks, writing};
use super::recovery::{damaged_store, split, superseded};
use super::shared::disk::Disk;
use super::shared::roster::Roster;
use super::shared::state::{Identity, Parts, State, lock};
use super::shared::trust::{Certifier, Trust};
use super::{CallHandler, Config, Inner, Membership, StartError};
use crate::consensus::config_change::Chain;
use crate::counter::Counters;
use crate::id::NodeId;
use crate::liveness::gossip::{self, Gossip};
use crate::mesh::{self, Mesh, MeshError};
use crate::pki::{Leaf, PkiError, identity};
use crate::record::node::NodeRecord;
use crate::replica::Replica;
use crate::store::data_dir::{DataDir, DataDirError, NodeFiles};
use crate::store::{Loaded, Store, StoreError};
use crate::sync::Replicator;
use crate::task::cancel_on_failure;
use crate::wallclock;

/// Capacity of the engine's queue of mesh events. When it is full, peers get backpressure.
const EVENTS_CAPACITY: usize = 64;
const COMMANDS_CAPACITY: usize = 64;
/// Timeout for writing this node's record at startup.
const OWN_RECORD_TIMEOUT: Duration = Duration::from_secs(30);

impl From<DataDirError> for StartError {
    fn from(error: DataDirError) -> Self {
        match error {
            DataDirError::Io(path, error) => Self::Io(path, error),
            DataDirError::Damaged(..) | DataDirError::Key(..) => Self::Other(format!(
                "{error}. Restore that file; or else remove this node with `fabricctl node remove` on an anchor, run \
                 `fabric-node reset --yes` here, and join again"
            )),
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<StoreError> for StartError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::InUse(store) => Self::InUse(store.parent().unwrap_or(&store).to_owned()),
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<PkiError> for StartError {
    fn from(error: PkiError) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<MeshError> for StartError {
    fn from(error: MeshError) -> Self {
        Self::Other(error.to_string())
    }
}

/// Starts the peer in `config.data`.
pub(super) async fn start(config: Config, handler: CallHandler) -> Result<Membership, StartError> {
    let network = NetworkRuntime::start().map_err(|error| StartError::Other(error.to_string()))?;
    let data_dir = DataDir::at(&config.data);
    let files = data_dir
        .verified_node()?
        .ok_or_else(|| StartError::NoNode(config.data.clone()))?;
    check_machine(
        &config.data,
        files.manifest.machine.as_deref(),
        identity::machine_hash().as_deref(),
    )?;
    let (counters, known): (Arc<Counters>, Arc<Mutex<Events>>) = Default::default();
    let (disk, replica) = open(&data_dir, &files, known.clone()).await?;
    let chain = reconfigure::load(&disk, &files, &replica)
        .await
        .map_err(StartError::Other)?;
    let seated = handover::load(&disk)
        .await
        .map_err(|error| StartError::Other(error.to_string()))?;
    let is_replacement = data_dir.is_store_incomplete();
    let votes_lost = disk
        .run(move |store| damaged_store::has_lost_votes(store, is_replacement))
        .await
        .map_err(|error| StartError::Other(error.to_string()))?;
    let trust = Trust::new(
        files.manifest.cluster,
        chain.current().roots(),
        &files.bootstrap,
        &replica,
    )?;
    let trust = Arc::new(trust);
    let mut core = Replicator::new(&files.key.public(), replica, Box::new(Certifier(trust.clone())))
        .with_wire_versions(config.wire);
    if knows_peers(&files) {
        core.expect_others();
    }
    reapply_removals(&disk, &mut core, &chain, files.key.id()).await?;
    let (slot, (events_tx, events)) = (HandlerSlot::default(), mpsc::channel(EVENTS_CAPACITY));
    let settings = mesh::Settings {
        key: &files.key,
        certificate: &files.certificate,
        roots: trust.roots(),
        listen: config.listen,
        counters: counters.clone(),
        wire: config.wire,
        agreed: chain.current().wire(),
    };
    let handlers = slot.handlers();
    let mesh = {
        let _context = network.enter();
        Mesh::start(settings, handlers, events_tx)
    };
    let mesh = match mesh {
        Ok(mesh) => mesh,
        Err(error) => {
            // Release the store lock so that the caller can retry.
            disk.close().await;
            return Err(error.into());
        }
    };
    let own = own_record(&config, &mesh, &files).inspect_err(|_| mesh.close_now())?;
    let (commands_tx, commands) = mpsc::channel(COMMANDS_CAPACITY);
    let (write_tx, write_rx) = mpsc::channel(writing::QUEUE_CAPACITY);
    let NodeFiles {
        manifest,
        key,
        certificate,
        bootstrap,
        authorities,
    } = files;
    let state = Arc::new(State::new(Parts {
        identity: Identity {
            leaf: Leaf::parse(&certificate).inspect_err(|_| mesh.close_now())?,
            certificate,
        },
        trust,
        certificate_life: config.certificate_life,
        authorities: authority::load(&data_dir, manifest.cluster, authorities)?,
        handover_version: seated,
        votes_lost,
        roster: Roster::new(key.id(), bootstrap, chain),
        data_dir: data_dir.clone(),
        key,
        disk,
        handler,
        commands: commands_tx,
        write_queue: write_tx,
        counters,
        core,
        wire: config.wire,
        intent: config.intent,
        events: known,
    }));
    slot.fill(&state, &mesh);
    let gossip = {
        let _context = network.enter();
        start_gossip(&state, &mesh, data_dir)
    };
    tokio::spawn(network.run(state.clone()));
    let engine = Engine::new(state.clone(), mesh.clone(), gossip.clone()).await;
    let engine = tokio::spawn(engine.run(events, commands));
    tokio::spawn(cancel_on_failure(
        state.stop.clone(),
        writing::run(state.clone(), write_rx),
    ));
    tokio::spawn(cancel_on_failure(
        state.stop.clone(),
        maintenance::run(Arc::downgrade(&state), mesh.downgrade()),
    ));
    tokio::spawn(cancel_on_failure(
        state.stop.clone(),
        renewal::run(Arc::downgrade(&state), mesh.downgrade()),
    ));
    tokio::spawn(cancel_on_failure(
        state.stop.clone(),
        clocks::run(Arc::downgrade(&state), mesh.downgrade()),
    ));
    tokio::spawn(cancel_on_failure(
        state.stop.clone(),
        superseded::run(Arc::downgrade(&state), mesh.downgrade()),
    ));
    tokio::spawn(cancel_on_failure(
        state.stop.clone(),
        split::run(Arc::downgrade(&state), mesh.downgrade()),
    ));
    let engine = Mutex::new(Some(engine));
    publish_own_record(
        Membership(Arc::new(Inner {
            state,
            mesh,
            gossip,
            engine,
        })),
        own,
    )
    .await
}

/// Reapplies removals, in case the node stopped before their effects reached the disk.
async fn reapply_removals(disk: &Disk, core: &mut Replicator, chain: &Chain, own: NodeId) -> Result<(), StartError> {
    for removal in chain.current().removed().values().filter(|removal| removal.node != own) {
        let (node, invalidated) = (removal.node, core.replica().invalidated_by(removal));
        let past = disk.run(move |store| store.replaced(&invalidated)).await;
        let past = past.map_err(|error| StartError::Other(error.to_string()))?;
        let removed = core.remove(removal, &past, Duration::ZERO);
        if removed.scopes.is_empty() {
            continue;
        }
        let kept = disk
            .run(move |store| store.remove(node, &removed.changes, &removed.void))
            .await;
        kept.map_err(|error| StartError::Other(error.to_string()))?;
    }
    Ok(())
}

/// Writes this node's record to disk before the handle is returned.
async fn publish_own_record(membership: Membership, own: NodeRecord) -> Result<Membership, StartError> {
    let record = own.clone();
    let why = match timeout(OWN_RECORD_TIMEOUT, own_record::publish(&membership.0.state, own)).await {
        Ok(Ok(())) => {
            membership.0.state.set_record(record);
            damaged_store::wait_for_records(&membership.0.state, &membership.0.mesh).await?;
            return Ok(membership);
        }
        Ok(Err(why)) => why,
        Err(_) => "the disk does not answer".to_owned(),
    };
    membership.shutdown().await;
    Err(StartError::Other(format!(
        "this node's own record could not be written: {why}"
    )))
}

fn own_record(config: &Config, mesh: &Mesh, files: &NodeFiles) -> Result<NodeRecord, StartError> {
    Ok(NodeRecord {
        name: files.manifest.name.clone(),
        certificate: files.certificate.clone(),
        addresses: own_record::advertised(config, mesh, &files.bootstrap)?,
        wire: config.wire.pair(),
        intent: config.intent,
        software: env!("CARGO_PKG_VERSION").to_owned(),
    })
}

fn check_machine(data: &Path, bound: Option<&str>, here: Option<&str>) -> Result<(), StartError> {
    match bound {
        Some(bound) if Some(bound) != here => Err(StartError::Cloned(data.to_owned())),
        _ => Ok(()),
    }
}

async fn open(
    data_dir: &DataDir,
    files: &NodeFiles,
    events: Arc<Mutex<Events>>,
) -> Result<(Disk, Replica), StartError> {
    let (store, loaded) = match open_intact(data_dir, files).await {
        Err(StartError::NoStore(_)) if knows_peers(files) => {
            data_dir.set_store_aside()?;
            open_intact(data_dir, files).await?
        }
        opened => opened?,
    };
    // Record that the store exists before anything is published or granted.
    data_dir.mark_store_created(&files.manifest)?;
    if loaded.forgotten > 0 {
        tracing::warn!(
            sets = loaded.forgotten,
            "records of others were damaged on disk; peers send them again"
        );
    }
    let failed = move |error: String| {
        if lock(&events).record("store-failed", error.clone(), wallclock::monotonic()) {
            tracing::error!("the store could not be written: {error}");
        }
    };
    let disk = Disk::start(store, failed).map_err(|error| StartError::Other(error.to_string()))?;
    Ok((disk, loaded.replica))
}

fn knows_peers(files: &NodeFiles) -> bool {
    files.bootstrap.nodes.iter().any(|(known, _)| *known != files.key.id())
}

async fn open_intact(data_dir: &DataDir, files: &NodeFiles) -> Result<(Store, Loaded), StartError> {
    let (path, node) = (data_dir.store(), files.key.id());
    let had_one = files.manifest.has_store && !data_dir.is_store_incomplete();
    if had_one && data_dir.is_store_lost(&files.manifest)? {
        return Err(StartError::NoStore(path));
    }
    let opened = tokio::task::spawn_blocking(move || open_own(&path, node, had_one)).await;
    opened.map_err(|error| StartError::Other(error.to_string()))?
}

/// Opens the store and checks that it belongs to this node.
fn open_own(path: &Path, node: NodeId, had_one: bool) -> Result<(Store, Loaded), StartError> {
    let damaged = |why| {
        tracing::error!("{} is damaged: {why}", path.display());
        StartError::NoStore(path.to_owned())
    };
    if had_one && let Some(why) = Store::find_damage(path) {
        return Err(damaged(why));
    }
    let classify = |error: StoreError| {
        if error.is_damage() {
            damaged(error.to_string())
        } else {
            error.into()
        }
    };
    let store = Store::open(path).map_err(classify)?;
    let owner = store.owner()?;
    if let Some(other) = owner.filter(|owner| *owner != node) {
        return Err(StartError::ForeignStore(path.to_owned(), other));
    }
    let loaded = store.load(node).map_err(classify)?;
    if owner.is_none() {
        // Stores of earlier releases have no owner, but contain at least the node's own record.
        if had_one && loaded.replica.scopes().next().is_none() {
            return Err(StartError::NoStore(path.to_owned()));
        }
        store.set_owner(node)?;
    }
    Ok((store, loaded))
}

fn start_gossip(state: &Arc<State>, mesh: &Mesh, home: DataDir) -> Gossip {
    let sender = mesh.clone();
    let settings = gossip::Settings {
        own: state.id(),
        cluster: state.roster().cluster().id,
        data_dir: home,
        inbox: mesh.gossip_inbox(),
        send: Arc::new(move |to, bytes| sender.gossip(to, bytes)),
        counters: state.counters.clone(),
    };
    Gossip::start(settings, state.stop.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_copied_from_another_machine_is_refused() {
        let data = Path::new("/data");
        assert!(check_machine(data, None, Some("here")).is_ok());
        assert!(check_machine(data, Some("here"), Some("here")).is_ok());
        assert!(matches!(
            check_machine(data, Some("there"), Some("here")),
            Err(StartError::Cloned(_))
        ));
        assert!(matches!(
            check_machine(data, Some("there"), None),
            Err(StartError::Cloned(_))
        ));
    }
}
