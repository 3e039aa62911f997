//! One endpoint's answers, and the grants that follow from them and from its rules.

use std::collections::{BTreeMap, BTreeSet};

use aya::maps::lpm_trie::Key;
use datapath_common::Address;
use datapath_common::dns::{DnsKey, KEY_BITS, StoredAnswer};
use overlay::object::policy::DnsNames;

use crate::bpf::maps::Handles;
use crate::error::Error;
use crate::lower::rules::grant_id;

/// An answer is stored for this many seconds longer than asked, so that repeated lookups need no system call.
const SLACK: u32 = 60;
/// The names of one address that are shown. The servers of a CDN have any number.
pub(super) const NAMES_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) domain: u32,
    pub(super) endpoint: u32,
    /// The names of its rules; `None` until its domain has been applied.
    pub(super) lists: Option<BTreeSet<DnsNames>>,
    pub(super) addresses: BTreeMap<Address, Entry>,
    /// The number of answers.
    pub(super) len: usize,
    next_serial: u32,
}

#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) answers: Vec<Answer>,
    /// The IDs in `DNS_GRANTS`.
    pub(super) grants: Vec<[u32; 2]>,
}

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) name: Box<str>,
    pub(super) expires: u32,
    pub(super) refreshed: u32,
    serial: u32,
}

impl Client {
    pub(super) fn restore(&mut self, key: DnsKey, stored: &StoredAnswer) {
        let ([serial, _], name) = (key.id, String::from_utf8_lossy(&stored.name));
        let answer = Answer {
            name: name.trim_end_matches('\0').into(),
            expires: stored.expires,
            refreshed: 0,
            serial,
        };
        self.addresses.entry(key.address).or_default().answers.push(answer);
        self.len += 1;
        self.next_serial = self.next_serial.max(serial.wrapping_add(1));
    }

    pub(super) fn names(&self, address: &Address) -> impl Iterator<Item = &str> + use<'_> {
        let answers = self.addresses.get(address).into_iter().flat_map(|entry| &entry.answers);
        answers.map(|answer| &*answer.name)
    }

    /// The same names, the latest first.
    pub(super) fn latest_names(&self, address: &Address) -> impl Iterator<Item = &str> + Clone + use<'_> {
        let mut answers = Vec::from_iter(self.addresses.get(address).into_iter().flat_map(|entry| &entry.answers));
        answers.sort_by_key(|answer| answer.refreshed);
        answers.into_iter().rev().map(|answer| &*answer.name)
    }

    /// The names that an address keeps while it is in use: the latest, and one for each rule that matches it.
    pub(super) fn names_to_keep(&self, address: &Address) -> BTreeSet<String> {
        let names = self.latest_names(address);
        let needed = self
            .lists
            .iter()
            .flatten()
            .filter_map(|list| names.clone().find(|name| list.matches(name)));
        names.clone().take(NAMES_MAX).chain(needed).map(str::to_owned).collect()
    }

    pub(super) fn has_rule_for(&self, name: &str) -> bool {
        self.lists.iter().flatten().any(|list| list.matches(name))
    }

    /// Adds an answer, or makes it last until `expires`.
    pub(super) fn store(
        &mut self,
        maps: &Handles,
        address: Address,
        name: &str,
        now: u32,
        expires: u32,
    ) -> Result<(), Error> {
        let answers = &mut self.addresses.entry(address).or_default().answers;
        let index = answers
            .iter()
            .position(|answer| *answer.name == *name)
            .unwrap_or_else(|| {
                answers.reserve_exact(1);
                answers.push(Answer {
                    name: name.into(),
                    expires: 0,
                    refreshed: 0,
                    serial: self.next_serial,
                });
                (self.len, self.next_serial) = (self.len + 1, self.next_serial.wrapping_add(1));
                answers.len() - 1
            });
        answers[index].refreshed = now;
        if answers[index].expires >= expires {
            return Ok(());
        }
        let mut bytes = name.bytes();
        let stored = StoredAnswer {
            domain: self.domain,
            expires: expires + SLACK,
            name: std::array::from_fn(|_| bytes.next().unwrap_or(0)),
        };
        let key = key(self.endpoint, address, [answers[index].serial, 0]);
        maps.dns_answers
            .put(&[(key, stored)])
            .map_err(|stopped| stopped.error)?;
        self.grant(maps, address, &self.grant_ids(&[name]))?;
        // Only now, so that the next lookup repeats what has failed.
        self.addresses.entry(address).or_default().answers[index].expires = stored.expires;
        Ok(())
    }

    /// Removes those answers of an address for which `is_gone` is true, with the grants that no other one justifies.
    pub(super) fn remove(
        &mut self,
        maps: &Handles,
        address: Address,
        is_gone: impl Fn(&Answer) -> bool,
    ) -> Result<(), Error> {
        let answers = &mut self.addresses.entry(address).or_default().answers;
        let gone = answers.extract_if(.., |answer| is_gone(answer));
        let keys = Vec::from_iter(gone.map(|answer| key(self.endpoint, address, [answer.serial, 0])));
        let is_empty = answers.is_empty();
        self.len -= keys.len();
        if is_empty || self.lists.is_some() {
            self.revoke(maps, address)?;
        }
        if is_empty {
            self.addresses.remove(&address);
        }
        maps.dns_answers.remove(&keys).map_err(|stopped| stopped.error)
    }

    /// Writes the grants of further lists.
    pub(super) fn add_lists(&mut self, maps: &Handles, lists: &BTreeSet<DnsNames>) -> Result<(), Error> {
        if self.lists.as_ref().is_some_and(|known| lists.is_subset(known)) {
            return Ok(());
        }
        let before = self.lists.clone();
        self.lists.get_or_insert_default().extend(lists.iter().cloned());
        let mut addresses = Vec::from_iter(self.addresses.keys().copied()).into_iter();
        let written = addresses.try_for_each(|address| self.grant(maps, address, &self.wanted_grants(&address)));
        written.inspect_err(|_| self.lists = before)
    }

    /// Removes the grants of all other lists.
    pub(super) fn retain_lists(&mut self, maps: &Handles, lists: &BTreeSet<DnsNames>) -> Result<(), Error> {
        let Some(known) = self.lists.as_mut().filter(|known| !known.is_subset(lists)) else {
            return Ok(());
        };
        known.retain(|list| lists.contains(list));
        Vec::from_iter(self.addresses.keys().copied())
            .into_iter()
            .try_for_each(|address| self.revoke(maps, address))
    }

    /// When a packet last matched a grant of the address.
    pub(super) fn last_match(&self, maps: &Handles, address: Address) -> Option<u32> {
        let grants = self.addresses.get(&address)?.grants.iter();
        grants
            .filter_map(|id| maps.dns_grants.get(&key(self.endpoint, address, *id)).ok()?)
            .max()
    }

    fn wanted_grants(&self, address: &Address) -> Vec<[u32; 2]> {
        self.grant_ids(&Vec::from_iter(self.names(address)))
    }

    fn grant_ids(&self, names: &[&str]) -> Vec<[u32; 2]> {
        let lists = self.lists.iter().flatten();
        lists
            .filter(|list| names.iter().any(|name| list.matches(name)))
            .map(grant_id)
            .collect()
    }

    fn grant(&mut self, maps: &Handles, address: Address, ids: &[[u32; 2]]) -> Result<(), Error> {
        let grants = &mut self.addresses.entry(address).or_default().grants;
        for id in ids {
            if !grants.contains(id) {
                maps.dns_grants
                    .put(&[(key(self.endpoint, address, *id), 0)])
                    .map_err(|stopped| stopped.error)?;
                grants.push(*id);
            }
        }
        Ok(())
    }

    fn revoke(&mut self, maps: &Handles, address: Address) -> Result<(), Error> {
        let wanted = self.wanted_grants(&address);
        let grants = &mut self.addresses.entry(address).or_default().grants;
        let stale = grants.extract_if(.., |id| !wanted.contains(id));
        let keys = Vec::from_iter(stale.map(|id| key(self.endpoint, address, id)));
        maps.dns_grants.remove(&keys).map_err(|stopped| stopped.error)
    }
}

fn key(endpoint: u32, address: Address, id: [u32; 2]) -> Key<DnsKey> {
    Key::new(KEY_BITS, DnsKey { endpoint, address, id })
}
