//! The address book: the valid node entries in etcd. Any etcd client may write arbitrary data, so the number and size
//! of stored entries are bounded, and invalid entries are only reported.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use membership::id::NodeId;

use super::entry::{self, Folder};

/// Limit on stored entries. A cluster has at most 800 nodes.
pub(super) const NODES_MAX: usize = 1_000;
/// Limits on the number of invalid entries that are reported, and on the bytes shown of each key.
const ODD_MAX: usize = 4;
const NAME_MAX: usize = 40;

/// The entries under one cluster's key prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Book {
    nodes: BTreeMap<NodeId, Vec<SocketAddr>>,
    odd: BTreeMap<String, &'static str>,
    /// Whether etcd has entries that exceeded a limit and are not recorded here.
    more: bool,
    /// Whether something changed while `more` was set, so the unrecorded entries may have been fixed or deleted.
    outdated: bool,
}

impl Book {
    /// Applies a put, or a delete if `value` is `None`.
    pub(super) fn take(&mut self, folder: &Folder, key: &[u8], value: Option<&[u8]>) {
        // Only keys with this prefix were requested.
        let Some(name) = folder.name(key) else { return };
        let node = std::str::from_utf8(name).ok().and_then(|name| name.parse().ok());
        if let Some(node) = node {
            self.nodes.remove(&node);
        }
        self.outdated |= self.more;
        if self.more && value.is_none() {
            // Keep reporting the key until the next full read, or the list could become empty while unrecorded invalid
            // entries remain.
            return;
        }
        let shown = shown(name);
        self.odd.remove(&shown);
        let Some(value) = value else { return };
        let why = match (node, entry::read(value)) {
            (None, _) => "it is no node's id",
            (Some(_), Err(why)) => why,
            (Some(_), Ok(_)) if self.nodes.len() >= NODES_MAX => "too many entries",
            (Some(node), Ok(addresses)) => {
                self.nodes.insert(node, addresses);
                return;
            }
        };
        // Long keys may be identical after truncation.
        self.more |= self.odd.len() >= ODD_MAX || name.len() > NAME_MAX;
        if self.odd.len() < ODD_MAX {
            self.odd.insert(shown, why);
        }
    }

    /// Records the end of a full read. `cut_off` means that etcd has more entries than it returned.
    pub(super) fn was_read(&mut self, cut_off: bool) {
        self.more |= cut_off;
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
    pub(super) fn odd(&self) -> Option<String> {
        let mut named: Vec<_> = self.odd.iter().map(|(name, why)| format!("{name} ({why})")).collect();
        if self.more {
            named.push("and more".to_owned());
        }
        (!named.is_empty()).then(|| named.join(", "))
    }
}

/// Truncates and escapes a key for display.
fn shown(name: &[u8]) -> String {
    name[..name.len().min(NAME_MAX)].escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> Folder {
        Folder::of("/fabric", membership::id::ClusterId::from_random([7; 16]))
    }

    fn node(n: u16) -> NodeId {
        let mut key = [0; 32];
        key[..2].copy_from_slice(&n.to_be_bytes());
        NodeId::of_key(&key)
    }

    fn put(book: &mut Book, name: &str, value: &str) {
        let key = format!("{}{name}", folder().path());
        book.take(&folder(), key.as_bytes(), Some(value.as_bytes()));
    }

    fn delete(book: &mut Book, name: &str) {
        book.take(&folder(), format!("{}{name}", folder().path()).as_bytes(), None);
    }

    const GOOD: &str = r#"{"addresses":["192.0.2.1:7790"]}"#;

    #[test]
    fn latest_value_wins() {
        let (mut book, one) = (Book::default(), node(1).to_string());
        let at = |book: &Book| book.hints().get(&node(1)).map(|all| all[0].to_string());
        put(&mut book, &one, GOOD);
        assert_eq!(at(&book).as_deref(), Some("192.0.2.1:7790"));
        put(&mut book, &one, r#"{"addresses":["198.51.100.1:7790"]}"#);
        assert_eq!(at(&book).as_deref(), Some("198.51.100.1:7790"));
        put(&mut book, &one, "rubbish");
        assert_eq!(at(&book), None, "an invalid value removes the previous addresses");
        assert!(book.odd().expect("an invalid entry is reported").contains(&one));
        delete(&mut book, &one);
        assert_eq!(book, Book::default());
    }

    #[test]
    fn invalid_entries_are_reported_and_bounded() {
        let mut book = Book::default();
        for n in 0..100 {
            put(&mut book, &format!("{n}\n{}", "x".repeat(10_000)), GOOD);
        }
        let odd = book.odd().expect("invalid entries are reported");
        assert!(
            odd.contains("0\\nxxx") && odd.len() < 500 && !odd.contains('\n'),
            "{odd}"
        );
        assert_eq!(book.hints().len(), 0);
        for n in 0..2_000 {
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
        let mut book = Book::default();
        for n in 0..ODD_MAX {
            put(&mut book, &n.to_string(), GOOD);
        }
        delete(&mut book, "0");
        assert!(!book.is_outdated(), "all invalid entries are recorded");
        put(&mut book, "0", GOOD);
        put(&mut book, "one more", GOOD);
        assert!(!book.is_outdated() && book.odd().expect("odd").ends_with("and more"));
        put(&mut book, "one more", GOOD);
        assert!(book.is_outdated(), "the unrecorded entry may have been fixed");
        for n in 0..ODD_MAX {
            delete(&mut book, &n.to_string());
        }
        assert!(book.is_outdated() && book.odd().is_some(), "one invalid entry remains");
        let mut book = Book::default();
        put(&mut book, &node(1).to_string(), GOOD);
        book.was_read(true);
        assert!(!book.is_outdated());
        delete(&mut book, &node(1).to_string());
        assert!(book.is_outdated() && book.hints().is_empty());
    }
}
