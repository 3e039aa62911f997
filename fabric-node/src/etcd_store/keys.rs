//! The keys and values in etcd.
//!
//! ```text
//! PREFIX/clusters/CLUSTER                                 the cluster's name, once all its objects are stored
//! PREFIX/CLUSTER/store/locks/LEASE/NUMBER                 the locked resources, separated by spaces
//! PREFIX/CLUSTER/store/objects/DOMAIN/KIND/NAME           the current signed versions, as a postcard sequence
//! PREFIX/CLUSTER/store/packages/DOMAIN/NAME/DIGEST        the package of a Function
//! ```

use std::ops::Range;

use etcd_client::{GetOptions, KeyValue, KvClient};
use membership::id::{Label, Scope};
use membership::record::signed::{Raw, Signed};
use membership::record::{Intent, Key};

use crate::etcd::{SessionError, with_timeout};

/// Size limit of a response in bytes. A page or a watch message has up to 1,000 revisions.
pub(super) const RESPONSE_MAX: usize = 1 << 30;
const PAGE_KEYS: i64 = 500;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectId {
    pub(super) domain: Label,
    pub(super) key: Key,
}

impl ObjectId {
    pub(super) fn scope(&self) -> Scope {
        Scope::Domain(self.domain.clone())
    }
}

/// An object as etcd stores it. Signatures are checked when the versions are merged.
#[derive(Debug)]
pub(super) struct StoredObject {
    pub(super) id: ObjectId,
    /// Empty if etcd does not have the object.
    pub(super) versions: Vec<Signed<Intent>>,
}

impl StoredObject {
    pub(super) fn encode(&self) -> Vec<u8> {
        let raw = Vec::from_iter(self.versions.iter().map(Signed::raw));
        postcard::to_stdvec(&raw).expect("byte strings can be encoded")
    }
}

/// The keys of one cluster.
#[derive(Debug, Clone)]
pub(super) struct Keys {
    root: String,
    pub(super) marker: String,
}

impl Keys {
    pub(super) fn new(prefix: &str, cluster: &str) -> Self {
        Self {
            root: format!("{prefix}/{cluster}/store/"),
            marker: format!("{}{cluster}", Self::markers(prefix).start),
        }
    }

    pub(super) fn markers(prefix: &str) -> Range<String> {
        below(format!("{prefix}/clusters"))
    }

    pub(super) fn locks(&self) -> Range<String> {
        below(format!("{}locks", self.root))
    }

    pub(super) fn objects(&self) -> Range<String> {
        below(format!("{}objects", self.root))
    }

    pub(super) fn locks_and_objects(&self) -> Range<String> {
        self.locks().start..self.objects().end
    }

    pub(super) fn object(&self, ObjectId { domain, key }: &ObjectId) -> String {
        format!("{}objects/{domain}/{}/{}", self.root, key.kind, key.name)
    }

    /// The packages of one Function.
    pub(super) fn packages(&self, ObjectId { domain, key }: &ObjectId) -> Range<String> {
        below(format!("{}packages/{domain}/{}", self.root, key.name))
    }

    /// Decodes an entry below [`Self::objects`]. A deletion event has an empty value.
    pub(super) fn decode(&self, entry: &KeyValue) -> Result<StoredObject, SessionError> {
        let name = String::from_utf8_lossy(entry.key());
        let decoded = || {
            let (domain, rest) = name.strip_prefix(&self.objects().start)?.split_once('/')?;
            let (kind, object) = rest.split_once('/')?;
            let (domain, key) = (domain.parse().ok()?, Key::new(kind, object));
            let raw: Vec<Raw> = match entry.value() {
                [] => Vec::new(),
                value => postcard::from_bytes(value).ok()?,
            };
            let versions = raw.into_iter().map(Signed::<Intent>::decode_unverified);
            let (id, versions) = (ObjectId { domain, key }, versions.collect::<Result<Vec<_>, _>>().ok()?);
            let is_misplaced = |it: &Signed<Intent>| it.value().key != id.key || it.value().scope != id.scope();
            (!versions.iter().any(is_misplaced)).then_some(StoredObject { id, versions })
        };
        decoded().ok_or_else(|| SessionError::Other(format!("the key {name:?} does not hold an object: delete it")))
    }
}

/// The keys in a folder. `0` is the character after `/`.
fn below(folder: String) -> Range<String> {
    format!("{folder}/")..format!("{folder}0")
}

/// Reads a range of keys in pages, all as of one revision, which it also returns.
pub(super) async fn read_range(kv: &mut KvClient, range: Range<String>) -> Result<(Vec<KeyValue>, i64), SessionError> {
    let (mut entries, mut from, mut revision) = (Vec::new(), range.start.into_bytes(), 0);
    loop {
        let options = GetOptions::new().with_range(range.end.as_str()).with_limit(PAGE_KEYS);
        let mut page = with_timeout(kv.get(from, Some(options.with_revision(revision)))).await?;
        if revision == 0 {
            revision = page.header().ok_or(SessionError::Ended)?.revision();
        }
        entries.extend(page.take_kvs());
        match entries.last() {
            Some(last) if page.more() => from = [last.key(), &[0]].concat(),
            _ => return Ok((entries, revision)),
        }
    }
}
