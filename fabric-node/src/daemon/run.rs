//! `fabric-node run`: starts the daemon's tasks in order, serves, and stops them in reverse order. Packet forwarding
//! continues across starts and stops.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use datapath::{Datapath, Prober};
use fabric_client::exit::Exit;
use membership::service::{self, CallHandler, Membership, StartError};
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::node::Node;
use super::{Failure, credentials, host, notify, renumber, setup};
use crate::api::routes::router;
use crate::api::server::https::{self, Credentials};
use crate::api::server::refusals::Refusals;
use crate::api::server::unix::{self, ServeError};
use crate::api::types::Alarm;
use crate::config::resolve::{Addresses, ResolveError};
use crate::config::{Config, Etcd};
use crate::context::Context;
use crate::discovery;
use crate::endpoint::local::LocalEndpoints;
use crate::endpoint::{address_release, bound};
use crate::etcd_store::EtcdStore;
use crate::function::fetch;
use crate::gateway;
use crate::metrics::WorkMetrics;
use crate::objects::containers;
use crate::objects::store::ObjectStore;
use crate::observe::Agent;
use crate::observe::flow_log::{self, FlowLog};
use crate::packages::Packages;
use crate::reconcile::announce::Announcer;
use crate::reconcile::encryption::Encryptor;
use crate::reconcile::quarantine::Quarantine;
use crate::reconcile::views::ViewReader;
use crate::reconcile::{Handle, Reconciler, paths};
use crate::rpc;
use crate::services;
use crate::status::sources::StatusSources;
use crate::write_lock::WriteLock;

/// How long startup waits for the stored state to be applied to the datapath.
const FIRST_PASS_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs until SIGTERM or SIGINT.
pub(super) async fn run(config: Config) -> Result<(), Failure> {
    let etcd = config.discovery.etcd()?;
    let signal = |kind| signal(kind).map_err(|error| Failure::new(Exit::Refused, error.to_string()));
    let mut signals = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    // Bind the socket first, so that a second daemon fails before it changes anything.
    let unix = unix::bind(&config.api.socket, config.api.group.as_deref()).await?;
    let started = tokio::select! {
        running = start(&config, etcd, unix) => running.map(Some),
        () = stop_signal(&mut signals) => Ok(None),
    };
    let ended = match started {
        Ok(Some(running)) => running.run_until_stopped(&config, &mut signals).await,
        Ok(None) => {
            tracing::info!("stopped before it was up");
            Ok(Stop::Signal)
        }
        Err(failure) => Err(failure),
    };
    // Best effort: clients fail immediately whether the socket is missing or stale.
    if let Err(error) = std::fs::remove_file(&config.api.socket) {
        tracing::debug!(%error, "the socket could not be removed");
    }
    match ended? {
        Stop::Signal => Ok(()),
        Stop::Renumbered => Err(Failure::new(
            Exit::TryAgain,
            format!("cannot reinitialise: {}", renumber::reexecute()),
        )),
    }
}

/// Why the daemon stops without a failure.
enum Stop {
    Signal,
    Renumbered,
}

/// The tasks and handles of a running daemon.
struct Running {
    addresses_in_use: Vec<IpAddr>,
    membership: Membership,
    reconcile: Handle,
    reconciler: SupervisedTask,
    claims: SupervisedTask,
    bindings: SupervisedTask,
    services: SupervisedTask,
    gateways: SupervisedTask,
    server: SupervisedTask,
    stop_server: CancellationToken,
    stop_reconciler: CancellationToken,
    stop_timeout: Duration,
}

async fn start(config: &Config, etcd: Option<Etcd>, unix: UnixListener) -> Result<Running, Failure> {
    let store = super::etcd_store(config)?;
    // Report an uninitialized node before any other problem.
    service::node_of(&config.node.data)?;
    if let Some(path) = &config.flow_log.path {
        flow_log::open(path).map_err(|error| {
            Failure::new(
                Exit::Usage,
                format!("cannot open {} ({error}): change flow_log.path", path.display()),
            )
        })?;
    }
    let tcp = match config.api.https {
        Some(address) => Some(https::bind(address.0).await?),
        None => None,
    };
    let host = host::read();
    let addresses = config.addresses(&host).map_err(|error| match error {
        // At boot the default route may come late, and systemd does not restart after a configuration error.
        ResolveError::NoAdvertise if std::env::var_os("NOTIFY_SOCKET").is_some() => {
            Failure::new(Exit::TryAgain, error.to_string())
        }
        error => error.into(),
    })?;
    let used = renumber::in_use(config, &addresses);
    let context: Arc<OnceLock<Context>> = Arc::default();
    let agent: Arc<OnceLock<Arc<Agent>>> = Arc::default();
    let membership = Membership::start(
        setup::membership_config(config, &host)?,
        handler(context.clone(), agent.clone()),
    )
    .await?;
    let kernel = datapath::Config {
        bpffs: config.datapath.bpffs.clone(),
        node: membership.id(),
        ipv4: addresses.ipv4.map(|it| host::local_ipv4(config, it)),
        ipv6: addresses.ipv6,
        port: config.underlay.port,
        geneve_port: config.underlay.geneve_port,
        strict_vxlan: config.underlay.strict_vxlan,
        connections: config.datapath.connections,
    };
    let mut datapath = Datapath::open(kernel.clone()).await.map_err(Failure::datapath)?;
    datapath.set_bgp_table(config.bgp.table);
    let packages = Packages::in_data_directory(&config.node.data);
    let source = packages.clone();
    datapath.set_packages(Box::new(move |digest| source.get(digest)));
    let (punts, sender) = datapath.services().map_err(Failure::datapath)?;
    let sender = Arc::new(sender);
    let monitor = datapath.gateway_monitor().map_err(Failure::datapath)?;
    let nat = datapath.nat_tables().map_err(Failure::datapath)?;
    let observer = datapath.observer().map_err(Failure::datapath)?;
    let events = config
        .flow_log
        .path
        .as_ref()
        .map(|_| datapath.flow_events())
        .transpose()
        .map_err(Failure::datapath)?;
    let prober = Prober::open(&kernel).map_err(Failure::datapath)?;
    let encrypted_prober = datapath.encrypted_prober().map_err(Failure::datapath)?;
    let (stop_server, stop_reconciler) = (CancellationToken::new(), CancellationToken::new());
    let (targets, paths) = paths::start(prober, encrypted_prober, &stop_reconciler);
    let sight = ViewReader::new(membership.clone());
    let (port, work) = (config.underlay.port, WorkMetrics::default());
    let quarantine = Quarantine::open(&config.node.data);
    let (reconciler, reconcile) = Reconciler::new(
        sight.clone(),
        membership.clone(),
        (
            datapath,
            targets,
            Announcer::new(sender.clone()),
            Encryptor::open(config, membership.id()),
        ),
        addresses.clone(),
        port,
        (work.clone(), quarantine.clone()),
    );
    tokio::spawn(reconcile.clone().watch_paths(paths.clone(), membership.clone()));
    let refusals: Arc<Refusals> = Arc::default();
    let discovery = discover(etcd, &membership, &addresses, stop_reconciler.clone());
    let context = context.get_or_init(|| Context {
        gateway_reports: Arc::default(),
        membership: membership.clone(),
        views: sight.clone(),
        reconcile: reconcile.clone(),
        packages,
    });
    tokio::spawn(
        stop_reconciler
            .clone()
            .run_until_cancelled_owned(fetch::run(context.clone())),
    );
    let store = EtcdStore::start(store, &membership, &context.packages, stop_reconciler.clone());
    let status = Arc::new(StatusSources {
        store: store.clone(),
        membership: membership.clone(),
        views: sight.clone(),
        reconcile: reconcile.clone(),
        paths,
        addresses,
        tunnel_port: port,
        refusals: refusals.clone(),
        discovery,
        quarantine: quarantine.clone(),
        started: Instant::now(),
    });
    let agent = agent.get_or_init(|| Agent::new(status.clone(), observer).into());
    tokio::spawn(
        stop_reconciler
            .clone()
            .run_until_cancelled_owned(agent.clone().expire_sessions()),
    );
    let writes = Arc::new(WriteLock::default());
    let node = Node {
        objects: ObjectStore {
            membership: membership.clone(),
            views: sight.clone(),
            context: context.clone(),
            writes: writes.clone(),
            etcd: store,
            progress: Default::default(),
        },
        endpoints: Arc::new(LocalEndpoints {
            membership: membership.clone(),
            views: sight.clone(),
            context: context.clone(),
            writes,
            quarantine: quarantine.clone(),
        }),
        status,
        agent: agent.clone(),
        views: sight,
        reconcile: reconcile.clone(),
        work,
    };
    let reconciler = tokio::spawn(reconciler.run(stop_reconciler.clone()));
    wait_for_first_pass(&reconcile).await;
    if let Some((events, path)) = events.zip(config.flow_log.path.clone()) {
        let log = FlowLog::new(
            agent.clone(),
            path,
            config.flow_log.max_size.as_u64(),
            node.work.clone(),
        );
        let stop = stop_reconciler.clone();
        std::thread::spawn(move || log.run(events, &stop));
    }
    let node = Arc::new(node);
    tokio::spawn({
        let (node, stop) = (node.clone(), stop_server.clone());
        async move { containers::run(&node.objects, stop).await }
    });
    let claims = tokio::spawn(address_release::run(node.endpoints.clone(), stop_reconciler.clone()));
    let bindings = tokio::spawn(bound::run(node.endpoints.clone(), stop_server.clone()));
    let (hold, held) = gateway::held::channel(sender.clone());
    let services = tokio::spawn(services::run(
        node.endpoints.clone(),
        punts,
        sender,
        hold,
        stop_reconciler.clone(),
    ));
    let gateways = tokio::spawn(gateway::run(
        node.endpoints.clone(),
        monitor,
        nat,
        held,
        stop_reconciler.clone(),
    ));
    let changes = TaskTracker::new();
    let router = router(node, changes.clone());
    let https = match tcp {
        Some(tcp) => {
            let credentials = credentials::follow(&membership, stop_server.clone());
            Some((tcp, credentials.map_err(ServeError::from)?))
        }
        None => None,
    };
    let server = tokio::spawn(serve_all(unix, https, (router, changes), refusals, stop_server.clone()));
    let stop_timeout = config.node.stop_timeout;
    Ok(Running {
        addresses_in_use: used,
        membership,
        reconcile,
        reconciler: SupervisedTask::new("the reconcile task", reconciler),
        claims: SupervisedTask::new("the address release task", claims),
        bindings: SupervisedTask::new("the binding task", bindings),
        services: SupervisedTask::new("DHCP and DNS", services),
        gateways: SupervisedTask::new("the gateway task", gateways),
        server: SupervisedTask::new("the API", server),
        stop_server,
        stop_reconciler,
        stop_timeout,
    })
}

/// Starts etcd discovery, if configured, and passes the addresses that it finds to the mesh.
fn discover(
    etcd: Option<Etcd>,
    membership: &Membership,
    addresses: &Addresses,
    stop: CancellationToken,
) -> watch::Receiver<Vec<Alarm>> {
    let own = discovery::Registration {
        cluster: membership.cluster().id,
        node: membership.id(),
        addresses: addresses.advertise.clone(),
    };
    let membership = membership.clone();
    discovery::start(etcd, own, Arc::new(move |hints| membership.hint(hints)), stop)
}

/// Serves the API on the unix socket and, if configured, over TLS. Returns after all running writes have finished.
async fn serve_all(
    unix: UnixListener,
    https: Option<(TcpListener, watch::Receiver<Credentials>)>,
    (router, changes): (Router, TaskTracker),
    refusals: Arc<Refusals>,
    stop: CancellationToken,
) {
    let local = unix::serve(unix, router.clone(), stop.clone().cancelled_owned());
    match https {
        None => local.await,
        Some((tcp, credentials)) => {
            let remote = https::serve(tcp, credentials, router, refusals, stop.cancelled_owned());
            tokio::join!(local, remote);
        }
    }
    changes.close();
    changes.wait().await;
}

/// Waits until the stored state is applied, so that the node does not report readiness earlier.
async fn wait_for_first_pass(reconcile: &Handle) {
    let mut applied = reconcile.applied();
    if tokio::time::timeout(FIRST_PASS_TIMEOUT, applied.wait_for(|applied| applied.started))
        .await
        .is_err()
    {
        tracing::warn!("not all domains could be programmed at startup; see `fabricctl status`");
    }
}

impl Running {
    /// Runs until a signal or an address change, then shuts down. Fails if a task ends unexpectedly.
    async fn run_until_stopped(mut self, config: &Config, signals: &mut (Signal, Signal)) -> Result<Stop, Failure> {
        let reconcile = self.reconcile.clone();
        let watchdog = tokio::spawn(notify::watchdog(move || {
            let reconcile = reconcile.clone();
            async move { reconcile.status().await.is_ok() }
        }));
        notify::ready();
        tracing::info!(node = %self.membership.id(), "ready");
        let ended = tokio::select! {
            () = stop_signal(signals) => Ok(Stop::Signal),
            () = renumber::changed(config, &self.addresses_in_use) => Ok(Stop::Renumbered),
            why = self.reconciler.ended() => Err(Failure::new(Exit::TryAgain, why)),
            why = self.claims.ended() => Err(Failure::new(Exit::TryAgain, why)),
            why = self.services.ended() => Err(Failure::new(Exit::TryAgain, why)),
            why = self.bindings.ended() => Err(Failure::new(Exit::TryAgain, why)),
            why = self.gateways.ended() => Err(Failure::new(Exit::TryAgain, why)),
            why = self.server.ended() => Err(Failure::new(Exit::TryAgain, why)),
            () = self.membership.stopped() => Err(Failure::new(Exit::TryAgain, "membership stopped unexpectedly")),
        };
        if let Err(failure) = &ended {
            tracing::error!(%failure, "stopping");
        }
        if !matches!(ended, Ok(Stop::Renumbered)) {
            notify::stopping();
        }
        watchdog.abort();
        self.stop().await;
        ended
    }

    async fn stop(mut self) {
        self.stop_server.cancel();
        if !self.server.ends_within(self.stop_timeout).await {
            tracing::warn!("requests were cut off");
        }
        self.stop_reconciler.cancel();
        if !self.reconciler.ends_within(self.stop_timeout).await {
            tracing::warn!("the datapath was left in the midst of a change; the next start completes it");
        }
        if !self.claims.ends_within(self.stop_timeout).await {
            tracing::warn!("address release was interrupted; the next start completes it");
        }
        self.membership.shutdown().await;
        tracing::info!("stopped; forwarding continues");
    }
}

/// A task that should run as long as the node does. Guards against polling its handle after completion.
struct SupervisedTask {
    name: &'static str,
    task: Option<JoinHandle<()>>,
}

impl SupervisedTask {
    fn new(name: &'static str, task: JoinHandle<()>) -> Self {
        let task = Some(task);
        Self { name, task }
    }

    /// Waits for the task to end and returns the reason. Later calls never resolve.
    async fn ended(&mut self) -> String {
        let Some(task) = &mut self.task else {
            return std::future::pending().await;
        };
        let ended = task.await;
        self.task = None;
        match ended {
            Ok(()) => format!("{} stopped unexpectedly", self.name),
            Err(error) => format!("{} ended: {error}", self.name),
        }
    }

    /// Whether the task has already ended or ends within `time`.
    async fn ends_within(&mut self, time: Duration) -> bool {
        self.task.is_none() || tokio::time::timeout(time, self.ended()).await.is_ok()
    }
}

async fn stop_signal((terminate, interrupt): &mut (Signal, Signal)) {
    tokio::select! {
        _ = terminate.recv() => tracing::info!("SIGTERM"),
        _ = interrupt.recv() => tracing::info!("SIGINT"),
    }
}

/// The handler for RPCs from other nodes. It returns an error until startup has set `context`.
fn handler(context: Arc<OnceLock<Context>>, agent: Arc<OnceLock<Arc<Agent>>>) -> CallHandler {
    const STARTING: &str = "the node is starting";
    let exports = Arc::<rpc::Exports>::default();
    Arc::new(move |_from, request| {
        let (context, agent, exports) = (context.get().cloned(), agent.get().cloned(), exports.clone());
        Box::pin(async move {
            let context = context.ok_or(STARTING)?;
            rpc::serve(&context, &exports, &request, |call| async move {
                agent.ok_or(STARTING)?.answer(&call).await
            })
            .await
        })
    })
}

impl From<ServeError> for Failure {
    fn from(error: ServeError) -> Self {
        match &error {
            ServeError::Io { source, .. } | ServeError::Address { source, .. } => Self::io(source, error.to_string()),
            ServeError::NoGroup(_) => Self::new(Exit::Usage, error.to_string()),
            ServeError::Tls(_) | ServeError::InUse(_) | ServeError::NotASocket(_) => {
                Self::new(Exit::Refused, error.to_string())
            }
        }
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        match &error {
            StartError::Io(_, cause) => Self::io(cause, error.to_string()),
            StartError::NoNode(_)
            | StartError::InUse(_)
            | StartError::Cloned(_)
            | StartError::NoStore(_)
            | StartError::ForeignStore(..)
            | StartError::Other(_) => Self::new(Exit::Refused, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn finished_task_can_be_awaited_again() {
        let mut part = SupervisedTask::new("a part", tokio::spawn(async {}));
        assert_eq!(part.ended().await, "a part stopped unexpectedly");
        assert!(part.ends_within(Duration::ZERO).await, "it has ended");
    }

    #[tokio::test]
    async fn panicked_task_is_reported_and_can_be_awaited_again() {
        let mut part = SupervisedTask::new("a part", tokio::spawn(async { panic!("on purpose") }));
        let why = part.ended().await;
        assert!(why.contains("a part ended") && why.contains("panicked"), "{why}");
        assert!(part.ends_within(Duration::ZERO).await, "it has ended");
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_stuck_task_times_out() {
        let mut part = SupervisedTask::new("a part", tokio::spawn(std::future::pending()));
        assert!(!part.ends_within(Duration::from_secs(5)).await);
    }
}
