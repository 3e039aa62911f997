//! Publishes the shared MAC and IP addresses that local workloads announce, and their leases from a site's DHCP server.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use datapath::neighbour_frames::{arp_request, nd};
use datapath::{KIND_CONFLICT, KIND_LEASE, KIND_NEW_MAC, KIND_UNKNOWN_SOURCE, Punted, ServiceSender};
use etherparse::{LaxNetSlice, LaxSlicedPacket, TransportSlice};
use membership::id::Scope;
use membership::service::FactWrite;
use overlay::fact::Content as _;
use overlay::name::Mac;
use overlay::view::workload::{Announcement, LEASE, Learned};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::dhcp4;
use super::ra::{SOURCE_LINK_ADDRESS, option};
use crate::api::types::error::ApiError;
use crate::endpoint::local::LocalEndpoints;
use crate::reconcile::directory::{Learnable, Workload};
use crate::rpc;

/// The shortest time between two facts of one endpoint.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for other hosts to apply a learned address before the dropped frames are replayed.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to ignore an address after the endpoint announced it and was not granted it.
const HOLD_DOWN: Duration = Duration::from_secs(2);
/// Queue length per endpoint, in frames.
const BACKLOG: usize = 256;

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;

struct Observation {
    kind: u32,
    address: Learnable,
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
        let Some(address) = read(&workload, &punted.frame) else {
            return;
        };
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
            address,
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
    let (mut batch, mut refused) = (Vec::new(), HashMap::new());
    let mut conflicts = Conflicts::default();
    while observations.recv_many(&mut batch, BACKLOG).await > 0 {
        let now = Instant::now();
        let (disputes, batch): (Vec<_>, Vec<_>) = batch
            .drain(..)
            .partition(|seen| matches!(seen.kind, KIND_CONFLICT | KIND_UNKNOWN_SOURCE));
        let Some(workload) = directory.read().workloads.get(&endpoint).cloned() else {
            continue;
        };
        refused.retain(|_, until| *until > now);
        let missing = |address: &Learnable| !directory.holds(&workload, *address);
        let new: Vec<_> = batch
            .iter()
            .map(|it| it.address)
            .filter(|it| missing(it) && !refused.contains_key(it))
            .collect();
        let edit = |learned: &mut Learned| {
            for dispute in &disputes {
                conflicts.settle(learned, dispute);
            }
            for &(mac, address) in &new {
                learned.insert(Announcement {
                    mac,
                    address,
                    stamp: local.membership.stamp(),
                });
            }
        };
        let may_change = !new.is_empty() || !disputes.is_empty();
        if may_change && let Err(error) = publish(&local, &workload, edit).await {
            tracing::warn!(domain = %workload.domain, endpoint = %workload.name, error = error.message, "cannot publish learned addresses");
        }
        // A DHCP server sends each ACK once, so a lease must never be ignored.
        refused.extend(
            new.iter()
                .copied()
                .filter(|it| it.0 != LEASE && missing(it))
                .map(|address| (address, now + HOLD_DOWN)),
        );
        // Without the replay, two VRRP masters would keep taking the virtual MAC from each other, and neither would
        // receive the other's advertisements.
        for frame in batch
            .iter()
            .filter(|it| !missing(&(it.address.0, None)))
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
        let (mac, address) = seen.address;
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
    local.context.await_applied(&marks, Instant::now() + HOLD_DOWN).await;
    rpc::confirm(
        &local.context,
        &marks,
        &local.context.hosts(&workload.domain),
        Instant::now() + CONFIRM_TIMEOUT,
    )
    .await;
    Ok(())
}

/// Extracts the addresses to learn from a frame: its source MAC and, for ARP or ND, the sender's on-link IP address.
/// Returns `None` if the port may not use that MAC, or if there is nothing to learn.
fn announced(workload: &Workload, frame: &[u8]) -> Option<Learnable> {
    let (port, octets): (_, [u8; 6]) = (&workload.port, *frame.get(6..)?.first_chunk()?);
    let mac = Mac::try_from(octets).ok()?;
    let is_own = |address: &IpAddr| port.addresses.contains_key(address);
    let address = probed_address(frame)
        .filter(is_own)
        .or_else(|| sender_address(frame))
        .filter(|it| workload.network.service_address(*it).is_some() && (port.options.any_mac || !is_own(it)));
    let permitted = if mac == port.mac {
        address.is_some()
    } else {
        port.options.any_mac || port.options.allowed_macs.contains(&mac)
    };
    permitted.then_some((octets, address))
}

fn leased(workload: &Workload, frame: &[u8]) -> Option<Learnable> {
    let TransportSlice::Udp(udp) = LaxSlicedPacket::from_ethernet(frame).ok()?.transport? else {
        return None;
    };
    Some((LEASE, Some(dhcp4::acknowledged(workload, udp.payload())?.into())))
}

fn source(_: &Workload, frame: &[u8]) -> Option<Learnable> {
    let address = match LaxSlicedPacket::from_ethernet(frame).ok()?.net {
        Some(LaxNetSlice::Ipv4(ip)) => Some(ip.header().source().into()),
        _ => sender_address(frame),
    };
    Some((*frame.get(6..)?.first_chunk()?, address))
}

fn sender_address(frame: &[u8]) -> Option<IpAddr> {
    let packet = LaxSlicedPacket::from_ethernet(frame).ok()?;
    match (packet.net?, packet.transport) {
        (LaxNetSlice::Arp(arp), _) => Some(<[u8; 4]>::try_from(arp.sender_protocol_addr()).ok()?.into()),
        (LaxNetSlice::Ipv6(ip), Some(TransportSlice::Icmpv6(icmp))) => match icmp.type_u8() {
            SOLICITATION => Some(ip.header().source().into()),
            ADVERTISEMENT => Some((*icmp.payload().first_chunk::<16>()?).into()),
            _ => None,
        },
        _ => None,
    }
}

/// The address that IPv6 duplicate address detection tests. A guest sends nothing else when it configures one.
fn probed_address(frame: &[u8]) -> Option<IpAddr> {
    let TransportSlice::Icmpv6(icmp) = LaxSlicedPacket::from_ethernet(frame).ok()?.transport? else {
        return None;
    };
    let target = *icmp.payload().first_chunk::<16>()?;
    sender_address(frame)?.is_unspecified().then(|| target.into())
}

/// The router's ARP request or neighbour solicitation for a frame's destination, if that is on-link.
fn solicitation(workload: &Workload, frame: &[u8]) -> Option<Vec<u8>> {
    let target: IpAddr = match LaxSlicedPacket::from_ethernet(frame).ok()?.net? {
        LaxNetSlice::Ipv4(ip) => ip.header().destination().into(),
        LaxNetSlice::Ipv6(ip) => ip.header().destination().into(),
        LaxNetSlice::Arp(_) => return None,
    };
    let mac = workload.network.mac;
    match (workload.network.service_address(target)?, target) {
        (IpAddr::V4(router), IpAddr::V4(target)) => Some(arp_request(mac, router, target)),
        (IpAddr::V6(router), IpAddr::V6(target)) => {
            let [.., a, b, c] = target.octets();
            let solicited_node = Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c]);
            let body = [&target.octets()[..], &option(SOURCE_LINK_ADDRESS, &[&mac])].concat();
            Some(nd(
                (mac, router),
                ([0x33, 0x33, 0xff, a, b, c], solicited_node),
                SOLICITATION,
                [0; 4],
                &body,
            ))
        }
        _ => None,
    }
}
