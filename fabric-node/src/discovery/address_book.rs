//! The address book: the valid node entries in etcd. Any etcd client may write arbitrary data, so the number and size
//! of stored entries are bounded, and invalid entries are only reported.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use membership::id::NodeId;

use super::entry::{self, KeyPrefix};

/// Limit on stored entries. A cluster has at most 2,000 nodes.
pub(super) const NODES_MAX: usize = 2_500;
/// Limits on the number of invalid entries that are reported, and on the bytes shown of each key.
const INVALID_MAX: usize = 4;
const NAME_MAX: usize = 40;

/// The entries under one cluster's key prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AddressBook {
    nodes: BTreeMap<NodeId, Vec<SocketAddr>>,
    invalid: BTreeMap<String, &'static str>,
    /// Whether etcd has entries that exceeded a limit and are not recorded here.
    incomplete: bool,
    /// Whether something changed while `incomplete` was set, so the unrecorded entries may have been fixed or deleted.
    outdated: bool,
}

impl AddressBook {
    /// Applies a put, or a delete if `value` is `None`.
    pub(super) fn update(&mut self, folder: &KeyPrefix, key: &[u8], value: Option<&[u8]>) {
        // Only keys with this prefix were requested.
        let Some(name) = folder.strip(key) else { return };
        let node = std::str::from_utf8(name).ok().and_then(|name| name.parse().ok());
        if let Some(node) = node {
            self.nodes.remove(&node);
        }
        self.outdated |= self.incomplete;
        if self.incomplete && value.is_none() {
            // Keep reporting the key until the next full read, or the list could become empty while unrecorded invalid
            // entries remain.
            return;
        }
        let shown = printable(name);
        self.invalid.remove(&shown);
        let Some(value) = value else { return };
        let why = match (node, entry::decode(value)) {
            (None, _) => "not a node ID",
            (Some(_), Err(why)) => why,
            (Some(_), Ok(_)) if self.nodes.len() >= NODES_MAX => "too many entries",
            (Some(node), Ok(addresses)) => {
                self.nodes.insert(node, addresses);
                return;
            }
        };
        // Long keys may be identical after truncation.
        self.incomplete |= self.invalid.len() >= INVALID_MAX || name.len() > NAME_MAX;
        if self.invalid.len() < INVALID_MAX {
            self.invalid.insert(shown, why);
        }
    }

    /// Records the end of a full read. `cut_off` means that etcd has more entries than it returned.
    pub(super) fn finish_full_read(&mut self, cut_off: bool) {
        self.incomplete |= cut_off;
        self.outdated = false;
    }

    /// Whether a full read is needed, because something changed and not all entries are recorded here.
    pub(super) fn is_outdated(&self) -> bool {
        self.outdated
    }

    /// The addresses at which each node may be reachable.
    pub(super) fn hints(&self) -> BTreeMap<NodeId, Vec<SocketAddr>> {
        self.nodes.clone()
    }

    /// Describes the invalid entries, if there are any.
    pub(super) fn describe_invalid(&self) -> Option<String> {
        let mut named: Vec<_> = self
            .invalid
            .iter()
            .map(|(name, why)| format!("{name} ({why})"))
            .collect();
        if self.incomplete {
            named.push("and more".to_owned());
        }
        (!named.is_empty()).then(|| named.join(", "))
    }
}

/// Truncates and escapes a key for display.
fn printable(name: &[u8]) -> String {
    name[..name.len().min(NAME_MAX)].escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> KeyPrefix {
        KeyPrefix::new("/fabric", membership::id::ClusterId::from_random([7; 16]))
    }

    fn node(n: u16) -> NodeId {
        let mut key = [0; 32];
        key[..2].copy_from_slice(&n.to_be_bytes());
        NodeId::of_key(&key)
    }

    fn put(book: &mut AddressBook, name: &str, value: &str) {
        let key = format!("{}{name}", folder().as_str());
        book.update(&folder(), key.as_bytes(), Some(value.as_bytes()));
    }

    fn delete(book: &mut AddressBook, name: &str) {
        book.update(&folder(), format!("{}{name}", folder().as_str()).as_bytes(), None);
    }

    const GOOD: &str = r#"{"addresses":["192.0.2.1:7790"]}"#;

    #[test]
    fn latest_value_wins() {
        let (mut book, one) = (AddressBook::default(), node(1).to_string());
        let at = |book: &AddressBook| book.hints().get(&node(1)).map(|all| all[0].to_string());
        put(&mut book, &one, GOOD);
        assert_eq!(at(&book).as_deref(), Some("192.0.2.1:7790"));
        put(&mut book, &one, r#"{"addresses":["198.51.100.1:7790"]}"#);
        assert_eq!(at(&book).as_deref(), Some("198.51.100.1:7790"));
        put(&mut book, &one, "rubbish");
        assert_eq!(at(&book), None, "an invalid value removes the previous addresses");
        assert!(
            book.describe_invalid()
                .expect("an invalid entry is reported")
                .contains(&one)
        );
        delete(&mut book, &one);
        assert_eq!(book, AddressBook::default());
    }

    #[test]
    fn invalid_entries_are_reported_and_bounded() {
        let mut book = AddressBook::default();
        for n in 0..100 {
            put(&mut book, &format!("{n}\n{}", "x".repeat(10_000)), GOOD);
        }
        let odd = book.describe_invalid().expect("invalid entries are reported");
        assert!(
            odd.contains("0\\nxxx") && odd.len() < 500 && !odd.contains('\n'),
            "{odd}"
        );
        assert_eq!(book.hints().len(), 0);
        for n in 0..5_000 {
            put(&mut book, &node(n).to_string(), GOOD);
        }
        assert_eq!(book.hints().len(), NODES_MAX);
        put(&mut book, &node(0).to_string(), GOOD);
        assert_eq!(
            book.hints().len(),
            NODES_MAX,
            "a known node can be updated at the limit"
        );
    }

    #[test]
    fn change_with_unrecorded_entries_requires_a_full_read() {
        let mut book = AddressBook::default();
        for n in 0..INVALID_MAX {
            put(&mut book, &n.to_string(), GOOD);
        }
        delete(&mut book, "0");
        assert!(!book.is_outdated(), "all invalid entries are recorded");
        put(&mut book, "0", GOOD);
        put(&mut book, "one more", GOOD);
        assert!(!book.is_outdated() && book.describe_invalid().expect("odd").ends_with("and more"));
        put(&mut book, "one more", GOOD);
        assert!(book.is_outdated(), "the unrecorded entry may have been fixed");
        for n in 0..INVALID_MAX {
            delete(&mut book, &n.to_string());
        }
        assert!(
            book.is_outdated() && book.describe_invalid().is_some(),
            "one invalid entry remains"
        );
        let mut book = AddressBook::default();
        put(&mut book, &node(1).to_string(), GOOD);
        book.finish_full_read(true);
        assert!(!book.is_outdated());
        delete(&mut book, &node(1).to_string());
        assert!(book.is_outdated() && book.hints().is_empty());
    }
}
