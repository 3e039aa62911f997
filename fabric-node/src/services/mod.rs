//! Answers the frames that the datapath punts: DHCP, router solicitations, DNS, metadata, announcements of shared
//! addresses, rejected packets, and a migrated guest's first frame.

mod dhcp4;
mod dhcp6;
mod dns;
mod frame;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
pub(crate) mod health;
pub(crate) mod health_ports;
mod learning;
mod metadata;
mod offer;
mod queue;
mod ra;
mod reject;
mod tcp;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use datapath::{
    KIND_ANNOUNCEMENT, KIND_CONFLICT, KIND_DHCP, KIND_DNS, KIND_HEALTH, KIND_HELD, KIND_INTERCEPTED, KIND_LEASE,
    KIND_METADATA, KIND_NEW_MAC, KIND_REJECT, KIND_STANDBY, KIND_UNKNOWN_SOURCE, KIND_UNRESOLVED, PortId, Punted,
    Reason, ServiceReceiver, ServiceSender,
};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::dns::answers::expire as expire_dns_answers;
use self::frame::{Payload, Request};
use self::queue::FairQueue;
use crate::endpoint::local::LocalEndpoints;
use crate::endpoint::standby;
use crate::gateway::held::Hold;
use crate::reconcile::directory::{Directory, Workload};

/// How often due router advertisements are sent and finished tasks are cleaned up.
const TICK: Duration = Duration::from_secs(1);
/// Frames that are answered before the ring is read again.
const BATCH: usize = 32;

struct Server {
    local: Arc<LocalEndpoints>,
    directory: Directory,
    sender: Arc<ServiceSender>,
    queue: FairQueue<Punted>,
    hold: Hold,
    resolver: dns::Resolver,
    metadata: metadata::Server,
    learners: learning::Learners,
    advertiser: ra::Advertiser,
    health: health::Replies,
    /// The moves in progress, by endpoint.
    moves: HashMap<u32, JoinHandle<()>>,
}

/// Serves punted frames until the gateway task has stopped, so that no intercepted query is left in the ring.
pub(crate) async fn run(
    local: Arc<LocalEndpoints>,
    mut receiver: ServiceReceiver,
    sender: Arc<ServiceSender>,
    hold: Hold,
) {
    let mut server = Server::new(local.clone(), sender.clone(), hold);
    let mut checks = AbortOnDropHandle::new(tokio::spawn(health::run(local, sender, server.health.clone())));
    let mut ticks = membership::timer::interval(TICK);
    loop {
        tokio::select! {
            biased;
            _ = &mut checks => return,
            () = server.hold.closed() => return server.serve(&mut receiver, usize::MAX),
            now = ticks.tick() => server.tick(now),
            punted = receiver.receive(), if server.queue.is_empty() => match punted {
                Ok(punted) => server.enqueue(punted),
                Err(error) => return tracing::error!(%error, "cannot read punted frames"),
            },
            () = tokio::task::yield_now(), if !server.queue.is_empty() => {}
        }
        server.serve(&mut receiver, BATCH);
    }
}

impl Server {
    fn new(local: Arc<LocalEndpoints>, sender: Arc<ServiceSender>, hold: Hold) -> Self {
        let directory = local.context.reconcile.directory.clone();
        Self {
            resolver: dns::Resolver::new(directory.clone(), sender.clone(), local.context.reconcile.dns.clone()),
            metadata: metadata::Server::new(directory.clone(), sender.clone()),
            learners: learning::Learners::new(local.clone(), sender.clone()),
            advertiser: ra::Advertiser::default(),
            queue: FairQueue::default(),
            health: health::Replies::default(),
            moves: HashMap::new(),
            local,
            directory,
            sender,
            hold,
        }
    }

    fn serve(&mut self, receiver: &mut ServiceReceiver, frames_max: usize) {
        // Reading is faster than answering, so a flood fills its sender's queue and not the shared ring.
        std::iter::from_fn(|| receiver.try_receive())
            .take(BATCH * BATCH)
            .for_each(|punted| self.enqueue(punted));
        for _ in 0..frames_max {
            let Some(punted) = self.queue.pop() else { break };
            if let Err(reason) = self.handle(&punted) {
                self.count_drop(&punted, reason);
            }
        }
    }

    fn enqueue(&mut self, punted: Punted) {
        if punted.kind == KIND_HELD {
            self.hold.push(punted);
        } else if let Err(punted) = self.queue.push(punted.endpoint, punted) {
            self.count_drop(&punted, Reason::ServiceBusy);
        }
    }

    /// Counts a dropped frame to a service. Other kinds are copies, or were already counted by the datapath.
    fn count_drop(&self, punted: &Punted, reason: Reason) {
        if matches!(
            punted.kind,
            KIND_DHCP | KIND_DNS | KIND_HEALTH | KIND_INTERCEPTED | KIND_METADATA
        ) {
            let port = PortId {
                domain: punted.domain,
                endpoint: punted.endpoint,
                ifindex: 0,
            };
            self.sender.count_drop(port, reason, punted.length as usize);
        }
    }

    fn handle(&mut self, punted: &Punted) -> Result<(), Reason> {
        let workload = self
            .directory
            .read()
            .workloads
            .get(&punted.endpoint)
            .cloned()
            .ok_or(Reason::ServiceRefused)?;
        match punted.kind {
            KIND_DNS => self.resolver.handle(workload, &Request::parse(&punted.frame)?)?,
            KIND_INTERCEPTED => self.resolver.intercept(&workload, &punted.frame),
            KIND_METADATA => self.metadata.handle(&workload, &Request::parse(&punted.frame)?)?,
            KIND_DHCP => {
                if let Some(reply) = configure(&workload, &Request::parse(&punted.frame)?)? {
                    self.sender.send(workload.id, &reply);
                }
            }
            KIND_HEALTH => self.health.deliver(&self.sender, workload.id, &punted.frame)?,
            KIND_REJECT => reject::answer(&self.sender, workload.id, punted),
            KIND_STANDBY => {
                let trunk = standby::whole_trunk(&self.directory, &workload);
                trunk.into_iter().for_each(|port| self.activate(port));
            }
            KIND_NEW_MAC | KIND_ANNOUNCEMENT | KIND_LEASE | KIND_CONFLICT | KIND_UNKNOWN_SOURCE => {
                self.learners.observe(workload, punted)
            }
            KIND_UNRESOLVED => self.learners.solicit(&workload, &punted.frame),
            _ => {}
        }
        Ok(())
    }

    fn activate(&mut self, workload: Arc<Workload>) {
        let endpoint = workload.id.endpoint;
        if workload.port.options.standby && self.moves.get(&endpoint).is_none_or(JoinHandle::is_finished) {
            self.moves
                .insert(endpoint, tokio::spawn(standby::activate(self.local.clone(), workload)));
        }
    }

    fn tick(&mut self, now: Instant) {
        self.moves.retain(|_, task| !task.is_finished());
        self.resolver.forget_idle();
        self.metadata.forget_idle();
        self.learners.forget_idle();
        let workloads: Vec<_> = self.directory.read().workloads.values().cloned().collect();
        self.advertiser
            .advertise(&workloads, now, |port, frame| self.sender.send(port, frame));
    }
}

/// The reply to a DHCP request or router solicitation, if it needs one.
fn configure(workload: &Workload, request: &Request<'_>) -> Result<Option<Vec<u8>>, Reason> {
    let dhcp = workload.network.services.dhcp.as_ref().ok_or(Reason::ServiceRefused)?;
    match request.payload {
        Payload::Icmp6 => Ok(ra::frame(workload, request.reply.to_mac)),
        // Machines bridged behind the port must not get the endpoint's addresses.
        Payload::Udp(_) if request.reply.to_mac != workload.port.mac.octets() => Err(Reason::ServiceRefused),
        Payload::Udp(message) if request.reply.to.is_ipv4() => dhcp4::answer(workload, dhcp, message),
        Payload::Udp(message) => dhcp6::answer(workload, dhcp, request.reply, message).map(Some),
        Payload::Tcp { .. } => Err(Reason::ServiceMalformed),
    }
}
