//! The local IDs by which the programs know domains and endpoints.
//!
//! IDs and names are stored in a pinned map that only user space reads, so that drop counters keep their names after a
//! restart. An ID is reused only after every entry and counter that refers to it has been removed.

use std::collections::{BTreeMap, BTreeSet};

use overlay::forwarding::Forwarding;
use overlay::name::{DomainName, EndpointName};

/// Longest label (RFC 1035 section 2.3.4).
const LABEL: usize = 63;

/// A name as stored in the map: domain and endpoint, each padded with zeros. The endpoint is empty in a domain's own
/// name.
pub(crate) type EncodedName = [u8; 2 * LABEL + 2];

/// The name of a domain or an endpoint that has a local ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    /// The domain.
    pub(crate) domain: DomainName,
    /// The endpoint, or `None` for the domain itself.
    pub(crate) endpoint: Option<EndpointName>,
}

impl Name {
    pub(crate) fn encode(&self) -> EncodedName {
        let mut bytes = [0; size_of::<EncodedName>()];
        let (domain, endpoint) = bytes.split_at_mut(LABEL);
        let fill = |to: &mut [u8], label: &str| to.iter_mut().zip(label.bytes()).for_each(|(to, byte)| *to = byte);
        fill(domain, self.domain.as_str());
        fill(endpoint, self.endpoint.as_ref().map_or("", |e| e.as_str()));
        bytes
    }

    /// Returns `None` if the bytes are not a valid encoding.
    pub(crate) fn decode(bytes: &EncodedName) -> Option<Self> {
        let text = |part: &[u8]| {
            let end = part.iter().position(|byte| *byte == 0).unwrap_or(part.len());
            String::from_utf8(part.get(..end)?.to_vec()).ok()
        };
        let (domain, endpoint) = bytes.split_at(LABEL);
        let endpoint = text(endpoint)?;
        let endpoint = if endpoint.is_empty() {
            None
        } else {
            Some(endpoint.parse().ok()?)
        };
        Some(Self {
            domain: text(domain)?.parse().ok()?,
            endpoint,
        })
    }
}

/// The two-way mapping between local IDs and names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LocalIds {
    names: BTreeMap<u32, Name>,
    ids: BTreeMap<Name, u32>,
}

/// The local IDs of one domain and of its endpoints on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DomainIds {
    /// The domain's ID.
    pub(crate) domain: u32,
    /// The IDs of its local endpoints.
    pub(crate) endpoints: BTreeMap<EndpointName, u32>,
}

impl FromIterator<(u32, Name)> for LocalIds {
    fn from_iter<I: IntoIterator<Item = (u32, Name)>>(pairs: I) -> Self {
        let names: BTreeMap<_, _> = pairs.into_iter().collect();
        let numbers = names.iter().map(|(number, name)| (name.clone(), *number)).collect();
        Self { names, ids: numbers }
    }
}

impl LocalIds {
    /// The name that has this ID.
    pub(crate) fn name(&self, number: u32) -> Option<&Name> {
        self.names.get(&number)
    }

    /// The ID of a name.
    pub(crate) fn id(&self, name: &Name) -> Option<u32> {
        self.ids.get(name).copied()
    }

    /// All allocated IDs with their names.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u32, &Name)> {
        self.names.iter().map(|(number, name)| (*number, name))
    }

    /// The number of allocated IDs.
    pub(crate) fn len(&self) -> usize {
        self.names.len()
    }

    /// Assigns IDs to a domain and its ports, and also returns the new ones, which must be written to the map. Zero is
    /// never assigned.
    pub(crate) fn assign(&mut self, wanted: &Forwarding) -> (DomainIds, Vec<(u32, Name)>) {
        self.assign_names(&wanted.domain, wanted.ports.keys())
    }

    pub(crate) fn assign_names<'a>(
        &mut self,
        domain: &DomainName,
        endpoints: impl ExactSizeIterator<Item = &'a EndpointName>,
    ) -> (DomainIds, Vec<(u32, Name)>) {
        let mut fresh = Vec::new();
        let mut number = |endpoint: Option<&EndpointName>| {
            let name = Name {
                domain: domain.clone(),
                endpoint: endpoint.cloned(),
            };
            self.ids.get(&name).copied().unwrap_or_else(|| {
                let number = self.names.last_key_value().map_or(1, |(highest, _)| highest + 1);
                self.names.insert(number, name.clone());
                self.ids.insert(name.clone(), number);
                fresh.push((number, name));
                number
            })
        };
        let domain = number(None);
        let endpoints = endpoints
            .map(|endpoint| (endpoint.clone(), number(Some(endpoint))))
            .collect();
        (DomainIds { domain, endpoints }, fresh)
    }

    /// The allocated IDs that are not in `used`.
    pub(crate) fn unused(&self, used: &BTreeSet<u32>) -> Vec<u32> {
        self.names
            .keys()
            .filter(|number| !used.contains(number))
            .copied()
            .collect()
    }

    /// Releases an ID. Call it only after the ID's entries and counters have been removed.
    pub(crate) fn release(&mut self, number: u32) {
        if let Some(name) = self.names.remove(&number) {
            self.ids.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lower::sim::forwarding;

    fn name(domain: &str, endpoint: Option<&str>) -> Name {
        Name {
            domain: domain.parse().expect("a label"),
            endpoint: endpoint.map(|e| e.parse().expect("a label")),
        }
    }

    #[test]
    fn name_encoding_round_trips() {
        let long = "x".repeat(LABEL);
        for given in [name("red", None), name("red", Some("web-1")), name(&long, Some(&long))] {
            assert_eq!(Name::decode(&given.encode()), Some(given));
        }
        assert_eq!(Name::decode(&[0; 128]), None);
        assert_eq!(Name::decode(&[0xff; 128]), None);
    }

    #[test]
    fn ids_are_stable_and_unique() {
        let mut numbers = LocalIds::from_iter([(7, name("blue", None))]);
        let (red, fresh) = numbers.assign(&forwarding("red"));
        assert_eq!(fresh.len(), 1 + red.endpoints.len());
        assert!(red.domain > 7);
        let mut all: Vec<u32> = red.endpoints.values().copied().chain([red.domain, 7]).collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), red.endpoints.len() + 2);
        assert_eq!(numbers.assign(&forwarding("red")), (red, vec![]));
    }

    #[test]
    fn only_unused_ids_are_releasable() {
        let mut numbers = LocalIds::from_iter([(1, name("red", None)), (2, name("red", Some("web")))]);
        assert_eq!(numbers.unused(&[1].into()), [2]);
        numbers.release(2);
        assert_eq!(numbers.name(2), None);
        assert_eq!(numbers.len(), 1);
    }
}
