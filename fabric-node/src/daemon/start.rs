//! Builds the parts of the daemon and starts their tasks.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use datapath::{Datapath, FlowEvents, GatewayMonitor, NatTables, Prober, ServiceReceiver, ServiceSender};
use fabric_client::exit::Exit;
use membership::service::{self, CallHandler, Membership};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::node::Node;
use super::{Failure, credentials, host, renumber, setup};
use crate::api::routes::router;
use crate::api::server::https::{self, Credentials};
use crate::api::server::refusals::Refusals;
use crate::api::server::unix::{self, ServeError};
use crate::api::types::Alarm;
use crate::api::types::error::ApiError;
use crate::cluster::restamp;
use crate::config::resolve::{Addresses, ResolveError};
use crate::config::{Config, Etcd};
use crate::context::Context;
use crate::discovery;
use crate::endpoint::local::LocalEndpoints;
use crate::endpoint::{address_inheritance, address_release, bound, precopy, reinstate};
use crate::etcd_store::EtcdStore;
use crate::function::fetch;
use crate::gateway;
use crate::metrics::WorkMetrics;
use crate::objects::containers;
use crate::objects::store::ObjectStore;
use crate::observe::Agent;
use crate::observe::flow_log::{self, FlowLog};
use crate::packages::Packages;
use crate::reconcile::encryption::Encryptor;
use crate::reconcile::quarantine::Quarantine;
use crate::reconcile::views::ViewReader;
use crate::reconcile::{self, Handle, Parts, paths};
use crate::retained::Retained;
use crate::rpc;
use crate::services;
use crate::status::sources::StatusSources;
use crate::tasks::Tasks;
use crate::write_lock::WriteLock;

const REBUILD_PATIENCE: Duration = Duration::from_secs(10);
/// How long startup waits for the stored state to be applied to the datapath.
const FIRST_PASS_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct TaskGroups {
    /// The API and the other sources of changes, which stop first.
    pub(super) writers: Tasks,
    pub(super) core: Tasks,
}

/// The handles of a running daemon.
pub(super) struct Running {
    pub(super) addresses_in_use: Vec<IpAddr>,
    pub(super) membership: Membership,
    pub(super) reconcile: Handle,
}

/// What the later steps of the start share.
struct Startup<'a> {
    config: &'a Config,
    membership: Membership,
    addresses: Addresses,
    packages: Packages,
    retained: Retained,
    tasks: &'a Tasks,
}

/// The datapath's handles for the tasks that serve workloads.
struct Channels {
    punts: ServiceReceiver,
    sender: Arc<ServiceSender>,
    monitor: GatewayMonitor,
    nat: NatTables,
    /// Whether the previous daemon has left the programs of a gateway node attached.
    was_gateway_node: bool,
    flow_events: Option<FlowEvents>,
}

pub(super) async fn start(
    config: &Config,
    etcd: Option<Etcd>,
    unix: UnixListener,
    groups: &TaskGroups,
) -> Result<Running, Failure> {
    let store = super::etcd_store(config)?;
    // Report an uninitialized node before any other problem.
    service::node_of(&config.node.data)?;
    check_flow_log(config)?;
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
    let callee = Arc::new(OnceLock::new());
    let membership = tokio::select! {
        started = Membership::start(setup::membership_config(config, &host)?, handler(callee.clone())) => started?,
        never = explain_stalled_start(config, &unix) => match never {},
    };
    let startup = Startup {
        config,
        membership,
        addresses,
        packages: Packages::in_data_directory(&config.node.data),
        retained: Retained::open(&config.node.data),
        tasks: &groups.core,
    };
    credentials::request(config, &startup.membership, startup.tasks);
    let (datapath, channels) = startup.open_datapath().await.map_err(Failure::datapath)?;
    let ports = channels.sender.ports().map_err(Failure::datapath)?;
    let inherited = ports.values().map(|port| port.ifindex).collect();
    let store = EtcdStore::start(store, &startup.membership, &startup.packages, startup.tasks);
    let node = startup
        .start_node(datapath, &channels, store, etcd)
        .map_err(Failure::datapath)?;
    let node = callee.get_or_init(|| Arc::new(node));
    wait_for_first_pass(&node.reconcile).await;
    // No attach may take an address of the backup first. Any that are left are claimed in the background.
    let _is_done = timeout(FIRST_PASS_TIMEOUT, reinstate::after_restore(&node.endpoints)).await;
    startup.start_services(node, channels);
    wait_for_cutover(&node.reconcile).await;
    start_writers(node, inherited, unix, tcp, &groups.writers)?;
    Ok(Running {
        addresses_in_use: renumber::in_use(config, &startup.addresses),
        membership: startup.membership,
        reconcile: node.reconcile.clone(),
    })
}

/// Clients wait for a starting daemon. One that rebuilds its store may wait for a peer for ever, so it tells them.
async fn explain_stalled_start(config: &Config, listener: &UnixListener) -> Infallible {
    loop {
        tokio::time::sleep(REBUILD_PATIENCE).await;
        if service::is_store_incomplete(&config.node.data) {
            let error = ApiError::try_again(
                "this node's store was damaged, and it waits for a peer's records while forwarding continues: start another \
                 node; only if none is left, stop the daemon, then run `fabric-node reset --yes` and `fabric-node init --restore BACKUP`",
            );
            // A connection must not outlast this state.
            let router =
                axum::Router::new().fallback(move || std::future::ready(([("connection", "close")], error.clone())));
            unix::serve_borrowed(listener, router, std::future::pending()).await;
        }
    }
}

fn check_flow_log(config: &Config) -> Result<(), Failure> {
    if let Some(path) = &config.flow_log.path {
        flow_log::open(path).map_err(|error| {
            Failure::new(
                Exit::Usage,
                format!("cannot open {} ({error}): change flow_log.path", path.display()),
            )
        })?;
    }
    Ok(())
}

impl Startup<'_> {
    fn datapath_config(&self) -> datapath::Config {
        let Self {
            config,
            membership,
            addresses,
            ..
        } = self;
        datapath::Config {
            bpffs: config.datapath.bpffs.clone(),
            node: membership.id(),
            ipv4: addresses.ipv4.map(|address| host::local_ipv4(config, address)),
            ipv6: addresses.ipv6,
            port: config.underlay.port,
            geneve_port: config.underlay.geneve_port,
            strict_vxlan: config.underlay.strict_vxlan,
            connections: config.datapath.connections,
            providers: config.providers.clone(),
        }
    }

    async fn open_datapath(&self) -> Result<(Datapath, Channels), datapath::Error> {
        let mut datapath = Datapath::open(self.datapath_config()).await?;
        datapath.set_bgp_table(self.config.bgp.table);
        let packages = self.packages.clone();
        datapath.set_packages(Box::new(move |digest| packages.get(digest)));
        let (punts, sender) = datapath.services()?;
        let logs_flows = self.config.flow_log.path.is_some();
        let hooks = datapath.reader().status().hooks;
        let channels = Channels {
            punts,
            sender: sender.into(),
            monitor: datapath.gateway_monitor()?,
            nat: datapath.nat_tables()?,
            was_gateway_node: hooks.iter().any(|hook| hook.program == "from_outside"),
            flow_events: logs_flows.then(|| datapath.flow_events()).transpose()?,
        };
        Ok((datapath, channels))
    }

    /// Starts the reconciler and the tasks that need no programmed domain.
    fn start_node(
        &self,
        datapath: Datapath,
        channels: &Channels,
        store: EtcdStore,
        etcd: Option<Etcd>,
    ) -> Result<Node, datapath::Error> {
        let Self {
            config,
            membership,
            addresses,
            tasks,
            ..
        } = self;
        let observer = datapath.observer()?;
        let (targets, paths) = paths::start(
            Prober::open(&self.datapath_config())?,
            datapath.encrypted_prober()?,
            tasks,
        );
        let views = ViewReader::new(membership.clone());
        let work = WorkMetrics::default();
        let quarantine = Quarantine::open(&config.node.data);
        let (reconciler, reconcile) = reconcile::new(Parts {
            views: views.clone(),
            datapath,
            paths: targets,
            sender: channels.sender.clone(),
            encryptor: Encryptor::open(config, membership.id()),
            addresses: addresses.clone(),
            tunnel_port: config.underlay.port,
            metrics: work.clone(),
            retained: self.retained.clone(),
            quarantine: quarantine.clone(),
        });
        tasks.spawn(
            "the path monitor",
            reconcile.clone().watch_paths(paths.clone(), membership.clone()),
        );
        tasks.spawn_graceful("the reconciler", |stop| reconciler.run(stop));
        let status = Arc::new(StatusSources {
            store,
            membership: membership.clone(),
            views,
            reconcile,
            paths,
            addresses: addresses.clone(),
            tunnel_port: config.underlay.port,
            refusals: Arc::default(),
            discovery: discover(etcd, membership, addresses, tasks),
            quarantine,
            started: Instant::now(),
        });
        let node = self.assemble(Agent::new(status.clone(), observer, &config.node.data), status, work);
        tasks.spawn("package distribution", fetch::run(node.objects.context.clone()));
        tasks.spawn("the expiry of traces", node.agent.clone().expire_sessions());
        Ok(node)
    }

    fn assemble(&self, agent: Agent, status: Arc<StatusSources>, work: WorkMetrics) -> Node {
        let StatusSources {
            membership,
            views,
            reconcile,
            quarantine,
            store,
            ..
        } = &*status;
        let context = Context {
            gateway_reports: Arc::default(),
            membership: membership.clone(),
            views: views.clone(),
            reconcile: reconcile.clone(),
            packages: self.packages.clone(),
        };
        let writes = Arc::new(WriteLock::default());
        Node {
            objects: ObjectStore {
                membership: membership.clone(),
                views: views.clone(),
                context: context.clone(),
                writes: writes.clone(),
                etcd: store.clone(),
                progress: Default::default(),
                last_small_apply: Default::default(),
            },
            endpoints: Arc::new(LocalEndpoints {
                membership: membership.clone(),
                views: views.clone(),
                context: context.clone(),
                writes,
                quarantine: quarantine.clone(),
                precopies: Default::default(),
                retained: self.retained.clone(),
            }),
            agent: agent.into(),
            views: views.clone(),
            reconcile: reconcile.clone(),
            status,
            work,
        }
    }

    fn start_services(&self, node: &Node, channels: Channels) {
        let Self { config, tasks, .. } = self;
        let Channels {
            punts,
            sender,
            monitor,
            nat,
            was_gateway_node,
            flow_events,
        } = channels;
        if let Some((events, path)) = flow_events.zip(config.flow_log.path.clone()) {
            let log = FlowLog::new(
                node.agent.clone(),
                path,
                config.flow_log.max_size.as_u64(),
                node.work.clone(),
            );
            tasks.spawn_thread("the flow log", |stop| log.run(events, stop));
        }
        let endpoints = &node.endpoints;
        tasks.spawn_graceful("address release", |stop| address_release::run(endpoints.clone(), stop));
        tasks.spawn("the traffic history", node.agent.recorder.clone().run());
        tasks.spawn(
            "the expiry of DNS answers",
            services::expire_dns_answers(node.reconcile.dns.clone()),
        );
        tasks.spawn("timestamp correction", restamp::run(self.membership.clone()));
        tasks.spawn("connection pre-copy", precopy::run(endpoints.clone()));
        tasks.spawn(
            "the health ports",
            services::health_ports::run(node.reconcile.directory.clone()),
        );
        let (hold, held) = gateway::held::channel(sender.clone());
        tasks.spawn_graceful("DHCP and DNS", |_| {
            services::run(endpoints.clone(), punts, sender, hold)
        });
        tasks.spawn(
            "the gateway task",
            gateway::run(endpoints.clone(), monitor, nat, held, was_gateway_node),
        );
    }
}

fn start_writers(
    node: &Arc<Node>,
    inherited: BTreeSet<u32>,
    unix: UnixListener,
    tcp: Option<TcpListener>,
    writers: &Tasks,
) -> Result<(), ServeError> {
    writers.spawn_graceful("the binding task", |stop| {
        bound::run(node.endpoints.clone(), inherited, stop)
    });
    writers.spawn_graceful("container clean-up", |stop| {
        let node = node.clone();
        async move { containers::run(&node.objects, stop).await }
    });
    let https = match tcp {
        Some(tcp) => Some((tcp, credentials::follow(&node.objects.membership, writers)?)),
        None => None,
    };
    writers.spawn_graceful("the API", |stop| {
        serve_all(unix, https, node.clone(), node.status.refusals.clone(), stop)
    });
    Ok(())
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

/// Waits for an upgrade's cutover that is under way, because changes through the API take effect only after it.
async fn wait_for_cutover(reconcile: &Handle) {
    let mut applied = reconcile.applied();
    let _is_done = timeout(FIRST_PASS_TIMEOUT, applied.wait_for(|applied| !applied.is_cutting_over)).await;
}

/// The handler for RPCs from other nodes. It returns an error until `callee` is set.
fn handler(callee: Arc<OnceLock<Arc<Node>>>) -> CallHandler {
    let exports = Arc::<rpc::Exports>::default();
    Arc::new(move |_from, request| {
        let (node, exports) = (callee.get().cloned(), exports.clone());
        Box::pin(async move {
            let node = node.as_deref().ok_or("the node is starting")?;
            let observe = |call: bytes::Bytes| async move { node.agent.answer(&call).await };
            let endpoints = |call: rpc::EndpointCall| async move {
                let local = node.endpoints.clone();
                match call {
                    rpc::EndpointCall::Reinstate(domain, since) => {
                        reinstate::after_rollback(local, domain, since).await
                    }
                    rpc::EndpointCall::Inherit(from) => {
                        address_inheritance::inherit(local, address_inheritance::claims(&node.endpoints, from)).await
                    }
                }
            };
            rpc::serve(&node.objects.context, &exports, &request, node, observe, endpoints).await
        })
    })
}
