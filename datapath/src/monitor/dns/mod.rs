//! Remembers the forwarded DNS answers of each endpoint, and derives the *grants* that rules by name match.
//!
//! Answers are kept whether or not a rule names them, so that a new rule covers what clients have cached. They are mirrored
//! in a pinned map, and so survive the daemon for as long as connections do.

mod client;
mod expiry;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use datapath_common::dns::ANSWERS_MAX;
use overlay::forwarding::{FdbEntry, Peer, Rule};
use overlay::object::policy::DnsNames;
use serde::{Deserialize, Serialize};

use self::client::{Client, NAMES_MAX};
use crate::bpf::maps::Handles;
use crate::bpf::service::PortId;
use crate::error::Error;
use crate::sys::clock::seconds;
use crate::sys::map_handle::Cursor;
use crate::table::ids::DomainIds;
use crate::table::tables::{address, ip};

/// Clients cache beyond the TTL, so an answer lasts at least this many seconds after its lookup and its last use.
const HOLD: u32 = 3600;
const TTL_MAX: u32 = 7 * 24 * 3600;
/// Above this many answers, an endpoint loses its oldest. At twice as many, it gets no new ones until then.
const ENDPOINT_MAX: usize = 8192;
/// Above this many, the same applies to the domains that exceed an equal share.
const HOST_MAX: usize = ANSWERS_MAX as usize / 4;

/// An address that an endpoint has looked up.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DnsAnswer {
    pub address: IpAddr,
    /// In lower case, without the final dot.
    pub name: String,
    /// In seconds from now.
    pub ttl: u32,
}

/// The answers of this host's endpoints. Any thread may use it, and each domain has its own lock.
#[derive(Debug)]
pub struct DnsAnswers {
    maps: Arc<Handles>,
    domains: Mutex<BTreeMap<u32, Arc<Mutex<Domain>>>>,
    len: AtomicUsize,
}

#[derive(Debug, Default)]
struct Domain {
    clients: BTreeMap<u32, Client>,
    len: usize,
}

/// The lists of names in each endpoint's rules, by its local ID.
pub(crate) type Lists = BTreeMap<u32, BTreeSet<DnsNames>>;

impl DnsAnswers {
    pub(crate) fn open(maps: Arc<Handles>) -> Result<Self, Error> {
        let answers = Self {
            maps,
            domains: Mutex::default(),
            len: AtomicUsize::new(0),
        };
        let (mut cursor, mut ports) = (Cursor::default(), BTreeMap::new());
        while !cursor.is_done() {
            for (key, stored) in answers.maps.dns_answers.read_next(&mut cursor, 1024)? {
                let port = PortId {
                    domain: stored.domain,
                    endpoint: key.data().endpoint,
                    ifindex: 0,
                };
                ports.insert(port.endpoint, port);
                answers.with_client(port, |client, _| client.restore(key.data(), &stored));
            }
        }
        for (key, _) in answers.maps.dns_grants.read_all()? {
            let grant = key.data();
            let add = |client: &mut Client, _| {
                client
                    .addresses
                    .get_mut(&grant.address)
                    .map(|entry| entry.grants.push(grant.id))
            };
            if ports
                .get(&grant.endpoint)
                .and_then(|port| answers.with_client(*port, add))
                .is_none()
            {
                answers
                    .maps
                    .dns_grants
                    .remove(&[key])
                    .map_err(|stopped| stopped.error)?;
            }
        }
        Ok(answers)
    }

    /// Makes the endpoint's rules match these answers. It fails only if a rule needs one that cannot be stored.
    pub fn learn<'a>(
        &self,
        port: PortId,
        answers: impl IntoIterator<Item = (&'a str, IpAddr, u32)>,
    ) -> Result<(), Error> {
        let (now, share) = (seconds(), self.share());
        self.with_client(port, |client, domain_len| {
            answers.into_iter().try_for_each(|(name, ip, ttl)| {
                let has_room = client.len / 2 < ENDPOINT_MAX && domain_len / 2 < share;
                let stored = match has_room || client.names(&address(ip)).any(|known| known == name) {
                    true => client.store(&self.maps, address(ip), name, now, now + ttl.clamp(HOLD, TTL_MAX)),
                    false => Err(Error::Full { table: "DNS_ANSWERS" }),
                };
                stored.or_else(|error| if client.has_rule_for(name) { Err(error) } else { Ok(()) })
            })
        })
    }

    /// The names under which an endpoint has looked up an address, the latest first.
    #[must_use]
    pub fn names(&self, port: PortId, ip: IpAddr) -> Vec<String> {
        self.with_client(port, |client, _| {
            client
                .latest_names(&address(ip))
                .take(NAMES_MAX)
                .map(str::to_owned)
                .collect()
        })
    }

    #[must_use]
    pub fn has_rule_for(&self, port: PortId, name: &str) -> bool {
        self.with_client(port, |client, _| client.has_rule_for(name))
    }

    /// All answers of an endpoint, sorted.
    #[must_use]
    pub fn export(&self, port: PortId) -> BTreeSet<DnsAnswer> {
        let now = seconds();
        self.with_client(port, |client, _| {
            let answers = client.addresses.iter().flat_map(|(address, entry)| {
                entry.answers.iter().map(|answer| DnsAnswer {
                    address: ip(*address),
                    name: answer.name.to_string(),
                    ttl: answer.expires.saturating_sub(now),
                })
            });
            answers.collect()
        })
    }

    /// Writes the grants that new rules need. Call it before they take effect.
    pub(crate) fn add_lists(&self, domain: u32, lists: &Lists) -> Result<(), Error> {
        lists.iter().try_for_each(|(&endpoint, lists)| {
            self.with_client(
                PortId {
                    domain,
                    endpoint,
                    ifindex: 0,
                },
                |client, _| client.add_lists(&self.maps, lists),
            )
        })
    }

    /// Removes the grants of former rules. Call it once they have no effect.
    pub(crate) fn retain_lists(&self, domain: u32, lists: &Lists) -> Result<(), Error> {
        let (domain, none) = (
            lock(&self.domains).get(&domain).cloned().unwrap_or_default(),
            BTreeSet::new(),
        );
        lock(&domain)
            .clients
            .iter_mut()
            .try_for_each(|(endpoint, client)| client.retain_lists(&self.maps, lists.get(endpoint).unwrap_or(&none)))
    }

    /// The most answers that a domain may keep.
    fn share(&self) -> usize {
        match self.len.load(Ordering::Relaxed) {
            ..HOST_MAX => HOST_MAX,
            _ => HOST_MAX / lock(&self.domains).len().max(1),
        }
    }

    /// Also passes the number of answers in the domain.
    fn with_client<T>(&self, port: PortId, work: impl FnOnce(&mut Client, usize) -> T) -> T {
        let domain = lock(&self.domains).entry(port.domain).or_default().clone();
        let Domain { clients, len } = &mut *lock(&domain);
        let client = clients.entry(port.endpoint).or_default();
        (client.domain, client.endpoint) = (port.domain, port.endpoint);
        let before = client.len;
        let result = work(client, *len);
        *len = *len + client.len - before;
        self.len.fetch_add(client.len.wrapping_sub(before), Ordering::Relaxed);
        result
    }
}

/// Finds the lists of the local endpoints that have any.
pub(crate) fn lists<'a>(rules: &[Rule], local: impl Iterator<Item = &'a FdbEntry>, ids: &DomainIds) -> Lists {
    let mut by_subject = BTreeMap::<_, BTreeSet<_>>::new();
    for rule in rules {
        if let Peer::DnsNames(names) = &rule.peer {
            by_subject.entry(rule.subject).or_default().insert(names);
        }
    }
    let lists = local.take_while(|_| !by_subject.is_empty()).filter_map(|station| {
        let subjects = station.groups.iter().copied().map(Some).chain([None]);
        let lists = BTreeSet::from_iter(
            subjects
                .filter_map(|subject| by_subject.get(&subject))
                .flatten()
                .copied()
                .cloned(),
        );
        (!lists.is_empty()).then_some((*ids.endpoints.get(&station.endpoint)?, lists))
    });
    lists.collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
