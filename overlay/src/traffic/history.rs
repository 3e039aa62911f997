//! The records of who connected to whom. Hosts store and exchange these types in postcard, so their layout is a format.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::forwarding::Direction;
use crate::object::endpoint::Labels;
use crate::types::name::EndpointName;
use crate::view::View;

/// Records with the tables that they refer to. A [`Builder`] makes one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct History {
    pub workloads: Vec<Workload>,
    pub dns_names: Vec<String>,
    pub records: Vec<Record>,
}

/// A position in a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Id(NonZeroU32);

/// What selectors saw of a sender or receiver.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Workload {
    /// Unset for a machine on a provider or EVPN network, and where only the labels are known.
    pub endpoint: Option<EndpointName>,
    pub labels: Labels,
}

/// All connections from one client to one port of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub connection: Connection,
    pub evidence: Evidence,
    /// In seconds since the Unix epoch.
    pub first_seen: u32,
    /// Later connections in the same hour may not have advanced it.
    pub last_seen: u32,
}

/// The inputs of the policy decision: after DNAT, and before SNAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Connection {
    pub protocol: u8,
    /// The server's port; for ICMP, type << 8 | code.
    pub port: u16,
    /// A name under which the client had looked up the server.
    pub dns_name: Option<Id>,
    pub client: End,
    pub server: End,
}

/// A client or a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct End {
    /// Unset for the outside.
    pub workload: Option<Id>,
    pub address: IpAddr,
    /// False if the workload only forwards for the address, or receives it as multicast.
    pub owns_address: bool,
    /// Whether the workload's own rules must allow the connection.
    pub is_filtered: bool,
}

/// How certain it is that a record stands for a service, weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Evidence {
    /// UDP without a reply: a one-way protocol such as syslog, or a scan.
    Unanswered,
    /// The handshake was not seen, and the ports suggest that client and server may be swapped.
    Midstream,
    /// The server has replied, or the protocol has no replies.
    Confirmed,
}

impl Id {
    #[must_use]
    pub fn index(self) -> usize {
        self.0.get() as usize - 1
    }
}

impl Connection {
    /// Each evaluation of rules, with its local and its far end.
    pub(super) fn checks(self) -> impl Iterator<Item = (Direction, Id, End)> {
        let both = [
            (Direction::Egress, self.client, self.server),
            (Direction::Ingress, self.server, self.client),
        ];
        both.into_iter()
            .filter_map(|(direction, local, far)| Some((direction, local.workload.filter(|_| local.is_filtered)?, far)))
    }
}

impl Workload {
    /// The endpoint's labels in this view, or the recorded ones if it is gone.
    #[must_use]
    pub fn labels_in<'a>(&'a self, view: &'a View) -> &'a Labels {
        let current = self.endpoint.as_ref().and_then(|name| view.endpoints.get(name));
        current.map_or(&self.labels, |endpoint| &endpoint.spec.labels)
    }
}

impl History {
    /// Keeps at most `limit` records. Unconfirmed ones go first, then the oldest of those that differ only in an outside
    /// address, so that neither a scan nor a popular service displaces a rare connection. Returns the period of those
    /// that it removes.
    pub fn truncate(&mut self, limit: usize) -> Option<Range<u32>> {
        if self.records.len() <= limit {
            return None;
        }
        let kind =
            |Record { connection: it, .. }: &Record| (it.protocol, it.port, it.client.workload, it.server.workload);
        self.records
            .sort_unstable_by_key(|record| (kind(record), Reverse(record.last_seen)));
        let alike = self.records.chunk_by(|a, b| kind(a) == kind(b));
        let ranked = alike.flat_map(|records| (0_u32..).zip(records)).zip(0_u32..);
        let mut order =
            Vec::from_iter(ranked.map(|((rank, record), position)| {
                (Reverse(record.evidence), rank, Reverse(record.last_seen), position)
            }));
        let mut is_kept = vec![false; order.len()];
        order.select_nth_unstable(limit);
        for (.., position) in &order[..limit] {
            is_kept[*position as usize] = true;
        }
        let mut is_kept = is_kept.into_iter();
        self.records.retain(|_| is_kept.next() == Some(true));
        let times = order[limit..].iter().map(|(_, _, Reverse(time), _)| *time);
        Some(times.clone().min()?..times.max()?)
    }
}

/// Assigns an [`Id`] to each distinct value.
#[derive(Debug)]
pub(super) struct Interner<T>(BTreeMap<T, Id>);

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Ord> Interner<T> {
    pub(super) fn id(&mut self, value: T) -> Id {
        let next = Id(NonZeroU32::MIN.saturating_add(self.0.len() as u32));
        *self.0.entry(value).or_insert(next)
    }

    pub(super) fn into_table(self) -> Vec<T> {
        let mut entries = Vec::from_iter(self.0);
        entries.sort_unstable_by_key(|(_, id)| *id);
        entries.into_iter().map(|(value, _)| value).collect()
    }
}

/// Collects and merges records.
#[derive(Debug, Default)]
pub struct Builder {
    workloads: Interner<Workload>,
    dns_names: Interner<String>,
    pub records: Vec<Record>,
}

impl Builder {
    pub fn workload(&mut self, workload: Workload) -> Id {
        self.workloads.id(workload)
    }

    pub fn dns_name(&mut self, name: String) -> Id {
        self.dns_names.id(name)
    }

    /// Adds another history's records, and only the table entries that they use.
    pub fn add(&mut self, mut other: History) {
        let (mut workloads, mut names) = (vec![None; other.workloads.len()], vec![None; other.dns_names.len()]);
        for Record { connection, .. } in &mut other.records {
            for end in [&mut connection.client, &mut connection.server] {
                end.workload = end.workload.map(Id::index).and_then(|index| {
                    Some(
                        *workloads
                            .get_mut(index)?
                            .get_or_insert_with(|| self.workload(other.workloads[index].clone())),
                    )
                });
            }
            connection.dns_name = connection.dns_name.map(Id::index).and_then(|index| {
                Some(
                    *names
                        .get_mut(index)?
                        .get_or_insert_with(|| self.dns_name(other.dns_names[index].clone())),
                )
            });
        }
        if self.records.is_empty() {
            self.records = other.records;
        } else {
            self.records.append(&mut other.records);
        }
    }

    /// Merges the records of each connection into one.
    #[must_use]
    pub fn finish(mut self) -> History {
        self.records.sort_unstable_by_key(|record| record.connection);
        self.records.dedup_by(|other, kept| {
            let is_same = other.connection == kept.connection;
            if is_same {
                kept.evidence = kept.evidence.max(other.evidence);
                kept.first_seen = kept.first_seen.min(other.first_seen);
                kept.last_seen = kept.last_seen.max(other.last_seen);
            }
            is_same
        });
        History {
            workloads: self.workloads.into_table(),
            dns_names: self.dns_names.into_table(),
            records: self.records,
        }
    }
}

impl From<History> for Builder {
    fn from(history: History) -> Self {
        let mut builder = Self::default();
        builder.add(history);
        builder
    }
}
