//! Publishes the shared MAC and IP addresses that local workloads announce, and their leases from a site's DHCP server.

mod frames;
mod pending;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use datapath::{KIND_CONFLICT, KIND_LEASE, KIND_NEW_MAC, KIND_UNKNOWN_SOURCE, Punted, ServiceSender};
use membership::id::Scope;
use membership::service::FactWrite;
use overlay::fact::Content as _;
use overlay::view::workload::{Announcement, LEASE, Learned};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use self::frames::{announced, leased, solicitation, source};
use self::pending::Pending;
use crate::api::types::error::ApiError;
use crate::endpoint::local::LocalEndpoints;
use crate::reconcile::directory::{Learnable, Workload};
use crate::rpc;

/// The shortest time between two facts of one endpoint.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for other hosts to apply a learned address before the dropped frames are replayed.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for this host to apply it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Queue length per endpoint, in frames.
const BACKLOG: usize = 256;

struct Observation {
    kind: u32,
    /// Stamped on arrival, so that a delay in publishing it does not change the order of announcements.
    announcement: Announcement,
    /// The frame, if the datapath dropped it for its source MAC.
    dropped: Option<Vec<u8>>,
}

/// One task for each endpoint that has announced anything.
pub(super) struct Learners {
    local: Arc<LocalEndpoints>,
    sender: Arc<ServiceSender>,
    tasks: HashMap<u32, mpsc::Sender<Observation>>,
}

impl Learners {
    pub(super) fn new(local: Arc<LocalEndpoints>, sender: Arc<ServiceSender>) -> Self {
        Self {
            local,
            sender,
            tasks: HashMap::new(),
        }
    }

    pub(super) fn observe(&mut self, workload: Arc<Workload>, punted: &Punted) {
        let read = match punted.kind {
            KIND_LEASE => leased,
            KIND_CONFLICT | KIND_UNKNOWN_SOURCE => source,
            _ => announced,
        };
        let Some((mac, address)) = read(&workload, &punted.frame) else {
            return;
        };
        let stamp = self.local.membership.stamp();
        let whole = punted.frame.len() == punted.length as usize;
        let dropped = (punted.kind == KIND_NEW_MAC && whole).then(|| punted.frame.clone());
        let task = self.tasks.entry(workload.id.endpoint).or_insert_with(|| {
            let (task, observations) = mpsc::channel(BACKLOG);
            tokio::spawn(learn(
                self.local.clone(),
                self.sender.clone(),
                workload.id.endpoint,
                observations,
            ));
            task
        });
        // With a full backlog, the address is learned from a later frame.
        let _ = task.try_send(Observation {
            kind: punted.kind,
            announcement: Announcement { mac, address, stamp },
            dropped,
        });
    }

    /// Sends an ARP request or neighbour solicitation for a routed frame's destination to the network's local ports.
    /// The reply is learned like any announcement.
    pub(super) fn solicit(&self, workload: &Workload, frame: &[u8]) {
        let Some(request) = solicitation(workload, frame) else {
            return;
        };
        let directory = self.local.context.reconcile.directory.read();
        let bridges = directory.workloads.values().filter(|it| {
            it.port.vni == workload.port.vni
                && it.domain == workload.domain
                && it.port.options.has_extra_macs()
                && it.id != workload.id
        });
        for port in bridges.map(|bridge| bridge.id).chain([workload.id]) {
            self.sender.send(port, &request);
        }
    }

    pub(super) fn forget_idle(&mut self) {
        let directory = self.local.context.reconcile.directory.read();
        self.tasks
            .retain(|endpoint, _| directory.workloads.contains_key(endpoint));
    }
}

async fn learn(
    local: Arc<LocalEndpoints>,
    sender: Arc<ServiceSender>,
    endpoint: u32,
    mut observations: mpsc::Receiver<Observation>,
) {
    let directory = &local.context.reconcile.directory;
    let (mut batch, mut pending, mut conflicts) = (Vec::new(), Pending::default(), Conflicts::default());
    loop {
        let patience = if pending.is_empty() {
            Duration::MAX
        } else {
            WRITE_INTERVAL
        };
        if timeout(patience, observations.recv_many(&mut batch, BACKLOG)).await == Ok(0) {
            return;
        }
        let now = Instant::now();
        let (disputes, batch): (Vec<_>, Vec<_>) = batch
            .drain(..)
            .partition(|seen| matches!(seen.kind, KIND_CONFLICT | KIND_UNKNOWN_SOURCE));
        let Some(workload) = directory.read().workloads.get(&endpoint).cloned() else {
            pending = Pending::default();
            continue;
        };
        for conflict in disputes.iter().filter(|seen| seen.kind == KIND_CONFLICT) {
            pending.forget(conflict.announcement.mac);
        }
        batch.iter().for_each(|seen| pending.add(seen.announcement, now));
        let missing = |address: Learnable| !directory.holds(&workload, address);
        let due = pending.take_due(now, missing);
        let edit = |learned: &mut Learned| {
            disputes.iter().for_each(|dispute| conflicts.settle(learned, dispute));
            due.iter().for_each(|announcement| learned.insert(*announcement));
        };
        let may_change = !due.is_empty() || !disputes.is_empty();
        if may_change && let Err(error) = publish(&local, &workload, edit).await {
            tracing::warn!(domain = %workload.domain, endpoint = %workload.name, error = error.message, "cannot publish learned addresses");
        }
        // An announcement from an earlier batch may just have lost to a later one, which says nothing about the next.
        for &Observation { announcement, .. } in &batch {
            let address = (announcement.mac, announcement.address);
            if due.contains(&announcement) && missing(address) {
                pending.hold_down(address, now);
            }
        }
        // Without the replay, two VRRP masters would keep taking the virtual MAC from each other, and neither would
        // receive the other's advertisements.
        for frame in batch
            .iter()
            .filter(|it| !missing((it.announcement.mac, None)))
            .filter_map(|it| it.dropped.as_ref())
        {
            sender.replay(workload.id, frame);
        }
        if may_change {
            sleep_until(now + WRITE_INTERVAL).await;
        }
    }
}

/// Gives up learned addresses that a machine on the provider network uses.
#[derive(Default)]
struct Conflicts {
    /// It is valid again if the workload turns out to use it too, so that a duplicate address does no lasting harm.
    yielded_lease: Option<Announcement>,
}

impl Conflicts {
    fn settle(&mut self, learned: &mut Learned, seen: &Observation) {
        let Announcement { mac, address, .. } = seen.announcement;
        if seen.kind == KIND_CONFLICT {
            let lost = learned.lease().copied().filter(|lease| lease.address == address);
            learned.0.retain(|entry| {
                if entry.mac == LEASE {
                    lost.is_none()
                } else {
                    entry.mac != mac
                }
            });
            self.yielded_lease = lost.or(self.yielded_lease);
        } else if learned.lease().is_none()
            && let Some(lease) = self.yielded_lease.take_if(|lease| lease.address == address)
        {
            learned.insert(lease);
        }
    }
}

/// Edits the endpoint's fact, and waits until the domain's hosts have applied it.
async fn publish(local: &LocalEndpoints, workload: &Workload, edit: impl FnOnce(&mut Learned)) -> Result<(), ApiError> {
    local.require_workload_facts()?;
    let (scope, key, here) = (
        Scope::Domain(workload.domain.clone()),
        Learned::key(&workload.name),
        local.membership.id(),
    );
    let learned = local
        .membership
        .read(|replica| Learned::decode(replica.fact(&scope, here, &key)?.body.as_ref()?).ok());
    let before = learned.unwrap_or_default();
    let mut learned = before.clone();
    edit(&mut learned);
    if learned == before {
        return Ok(());
    }
    let marks = [local
        .membership
        .write_facts(
            scope,
            vec![FactWrite {
                key,
                body: Some(learned.encode()?),
            }],
        )
        .await?];
    local
        .context
        .await_applied(&marks, Instant::now() + APPLY_TIMEOUT)
        .await;
    rpc::confirm(
        &local.context,
        &marks,
        &local.context.hosts(&workload.domain),
        Instant::now() + CONFIRM_TIMEOUT,
    )
    .await;
    Ok(())
}
