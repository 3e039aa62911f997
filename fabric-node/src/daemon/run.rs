//! `fabric-node run`: starts the daemon's tasks in order, serves, and stops them in reverse order. Packet forwarding
//! continues across starts and stops.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use datapath::{Datapath, Prober};
use fabric_client::exit::Exit;
use membership::service::{self, CallHandler, Membership, StartError};
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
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
use crate::reconcile::{Handle, Parts, Reconciler, paths};
use crate::rpc;
use crate::services;
use crate::status::sources::StatusSources;
use crate::tasks::Tasks;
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
    /// The API and the other sources of changes, which stop first.
    writers: Tasks,
    tasks: Tasks,
    server: JoinHandle<()>,
    reconciler: JoinHandle<()>,
    claims: JoinHandle<()>,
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
    let tasks = Tasks::default();
    let (targets, paths) = paths::start(prober, encrypted_prober, &tasks);
    let views = ViewReader::new(membership.clone());
    let work = WorkMetrics::default();
    let quarantine = Quarantine::open(&config.node.data);
    let (reconciler, reconcile) = Reconciler::new(Parts {
        membership: membership.clone(),
        views: views.clone(),
        datapath,
        paths: targets,
        announcer: Announcer::new(sender.clone()),
        encryptor: Encryptor::open(config, membership.id()),
        addresses: addresses.clone(),
        tunnel_port: config.underlay.port,
        metrics: work.clone(),
        quarantine: quarantine.clone(),
    });
    tasks.spawn(
        "the path monitor",
        reconcile.clone().watch_paths(paths.clone(), membership.clone()),
    );
    let refusals: Arc<Refusals> = Arc::default();
    let discovery = discover(etcd, &membership, &addresses, &tasks);
    let context = context.get_or_init(|| Context {
        gateway_reports: Arc::default(),
        membership: membership.clone(),
        views: views.clone(),
        reconcile: reconcile.clone(),
        packages,
    });
    tasks.spawn("package distribution", fetch::run(context.clone()));
    let store = EtcdStore::start(store, &membership, &context.packages, &tasks);
    let status = Arc::new(StatusSources {
        store: store.clone(),
        membership: membership.clone(),
        views: views.clone(),
        reconcile: reconcile.clone(),
        paths,
        addresses,
        tunnel_port: config.underlay.port,
        refusals: refusals.clone(),
        discovery,
        quarantine: quarantine.clone(),
        started: Instant::now(),
    });
    let agent = agent.get_or_init(|| Agent::new(status.clone(), observer).into());
    tasks.spawn("the expiry of traces", agent.clone().expire_sessions());
    let writes = Arc::new(WriteLock::default());
    let node = Node {
        objects: ObjectStore {
            membership: membership.clone(),
            views: views.clone(),
            context: context.clone(),
            writes: writes.clone(),
            etcd: store,
            progress: Default::default(),
        },
        endpoints: Arc::new(LocalEndpoints {
            membership: membership.clone(),
            views: views.clone(),
            context: context.clone(),
            writes,
            quarantine: quarantine.clone(),
        }),
        status,
        agent: agent.clone(),
        views,
        reconcile: reconcile.clone(),
        work,
    };
    let reconciler = tasks.spawn_graceful("the reconciler", |stop| reconciler.run(stop));
    wait_for_first_pass(&reconcile).await;
    if let Some((events, path)) = events.zip(config.flow_log.path.clone()) {
        let log = FlowLog::new(
            agent.clone(),
            path,
            config.flow_log.max_size.as_u64(),
            node.work.clone(),
        );
        tasks.spawn_thread("the flow log", |stop| log.run(events, stop));
    }
    let node = Arc::new(node);
    let endpoints = &node.endpoints;
    let claims = tasks.spawn_graceful("address release", |stop| address_release::run(endpoints.clone(), stop));
    let (hold, held) = gateway::held::channel(sender.clone());
    tasks.spawn("DHCP and DNS", services::run(endpoints.clone(), punts, sender, hold));
    tasks.spawn("the gateway task", gateway::run(endpoints.clone(), monitor, nat, held));
    let writers = Tasks::default();
    writers.spawn_graceful("the binding task", |stop| bound::run(endpoints.clone(), stop));
    writers.spawn_graceful("container clean-up", |stop| {
        let node = node.clone();
        async move { containers::run(&node.objects, stop).await }
    });
    let https = match tcp {
        Some(tcp) => Some((
            tcp,
            credentials::follow(&membership, &writers).map_err(ServeError::from)?,
        )),
        None => None,
    };
    let server = writers.spawn_graceful("the API", |stop| serve_all(unix, https, node, refusals, stop));
    Ok(Running {
        addresses_in_use: used,
        membership,
        reconcile,
        writers,
        tasks,
        server,
        reconciler,
        claims,
        stop_timeout: config.node.stop_timeout,
    })
}

/// Starts etcd discovery, if configured, and passes the addresses that it finds to the mesh.
fn discover(
    etcd: Option<Etcd>,
    membership: &Membership,
    addresses: &Addresses,
    tasks: &Tasks,
) -> watch::Receiver<Vec<Alarm>> {
    let own = discovery::Registration {
        cluster: membership.cluster().id,
        node: membership.id(),
        addresses: addresses.advertise.clone(),
    };
    let membership = membership.clone();
    discovery::start(etcd, own, Arc::new(move |hints| membership.hint(hints)), tasks)
}

/// Serves the API on the unix socket and, if configured, over TLS. Returns after all running writes have finished.
async fn serve_all(
    unix: UnixListener,
    https: Option<(TcpListener, watch::Receiver<Credentials>)>,
    node: Arc<Node>,
    refusals: Arc<Refusals>,
    stop: CancellationToken,
) {
    let changes = TaskTracker::new();
    let router = router(node, changes.clone());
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
    if timeout(FIRST_PASS_TIMEOUT, applied.wait_for(|applied| applied.started))
        .await
        .is_err()
    {
        tracing::warn!("not all domains could be programmed at startup; see `fabricctl status`");
    }
}

impl Running {
    /// Runs until a signal or an address change, then shuts down. Fails if a task ends unexpectedly.
    async fn run_until_stopped(self, config: &Config, signals: &mut (Signal, Signal)) -> Result<Stop, Failure> {
        let reconcile = self.reconcile.clone();
        let watchdog = notify::watchdog(move || {
            let reconcile = reconcile.clone();
            async move { reconcile.status().await.is_ok() }
        });
        notify::ready();
        tracing::info!(node = %self.membership.id(), "ready");
        let failed = |task| Err(Failure::new(Exit::TryAgain, format!("{task} stopped unexpectedly")));
        let ended = tokio::select! {
            () = stop_signal(signals) => Ok(Stop::Signal),
            () = renumber::changed(config, &self.addresses_in_use) => Ok(Stop::Renumbered),
            task = self.tasks.failed() => failed(task),
            task = self.writers.failed() => failed(task),
            () = self.membership.stopped() => failed("membership"),
            () = watchdog => failed("the watchdog"),
        };
        if let Err(failure) = &ended {
            tracing::error!(%failure, "stopping");
        }
        if !matches!(ended, Ok(Stop::Renumbered)) {
            notify::stopping();
        }
        self.stop().await;
        ended
    }

    async fn stop(self) {
        self.writers.stop();
        if timeout(self.stop_timeout, self.server).await.is_err() {
            tracing::warn!("requests were cut off");
        }
        self.tasks.stop();
        if timeout(self.stop_timeout, self.reconciler).await.is_err() {
            tracing::warn!("the datapath was left in the midst of a change; the next start completes it");
        }
        if timeout(self.stop_timeout, self.claims).await.is_err() {
            tracing::warn!("address release was interrupted; the next start completes it");
        }
        self.membership.shutdown().await;
        tracing::info!("stopped; forwarding continues");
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
