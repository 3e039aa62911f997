//! Batches, the unit of transfer and merging.
//!
//! A batch is unverified on the wire ([`RawFacts`], raw intents), and becomes a [`Batch`] once verified.

use std::num::NonZero;
use std::thread;

use serde::{Deserialize, Serialize};

use super::keyring::{Certify, Keyring, certified_key};
use super::signed::{Content, Raw, Signed, SignedError};
use super::{Digest, Fact, Head, Intent};
use crate::id::{NodeId, Scope};

/// Minimum records per verification thread, so that a thread is worth its startup cost.
const RECORDS_PER_THREAD_MIN: usize = 64;
/// Maximum threads that verify one batch.
const VERIFY_THREADS_MAX: usize = 8;

/// Facts of one origin in one scope, with the resulting head. It holds either a continuation of the receiver's facts or
/// the full set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FactBatch {
    head: Signed<Head>,
    facts: Vec<Signed<Fact>>,
}

/// Versions of objects of one scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IntentBatch {
    scope: Scope,
    versions: Vec<Signed<Intent>>,
}

/// The input of `merge`: records with verified signatures that are consistent with each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Batch {
    /// Facts that one node published about itself.
    Facts(FactBatch),
    /// Object versions from any writers.
    Intents(IntentBatch),
}

/// Why received records do not form a valid batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The signer's key is unknown until its node record arrives in the system scope.
    #[error("node {0} is not known yet")]
    UnknownOrigin(NodeId),
    /// A record is malformed or has a bad signature.
    #[error(transparent)]
    Signed(#[from] SignedError),
    /// The records are inconsistent with each other.
    #[error("a batch is inconsistent: {0}")]
    Inconsistent(&'static str),
}

/// The wire form of a [`FactBatch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RawFacts {
    /// The head.
    pub head: Raw,
    /// The facts, ascending by seq.
    pub facts: Vec<Raw>,
}

impl FactBatch {
    /// Builds a batch from verified records. The facts must share the head's origin, scope and epoch, ascend by seq and
    /// end at the head. Consecutive facts must be hash-chained.
    pub fn new(head: Signed<Head>, facts: Vec<Signed<Fact>>) -> Result<Self, BatchError> {
        let of = head.value();
        if of.floor > of.seq {
            return Err(BatchError::Inconsistent("the floor is above the head"));
        }
        let belongs = |fact: &Fact| fact.origin == of.origin && fact.scope == of.scope && fact.epoch == of.epoch;
        if !facts.iter().all(|fact| belongs(fact.value())) {
            return Err(BatchError::Inconsistent(
                "a fact is not of its head's origin, scope and epoch",
            ));
        }
        for pair in facts.windows(2) {
            check_pair(&pair[0], &pair[1])?;
        }
        // Only an origin that never published may have an empty set. Otherwise a head could match no set of facts.
        let newest = facts
            .last()
            .map_or((0, Digest::default()), |fact| (fact.value().seq, fact.digest()));
        if newest != (of.seq, of.chain) {
            return Err(BatchError::Inconsistent("the newest fact is not the head's"));
        }
        Ok(Self { head, facts })
    }

    /// The publishing node's signed summary of all its facts in the scope, after this batch is applied.
    #[must_use]
    pub fn head(&self) -> &Signed<Head> {
        &self.head
    }

    /// The facts, ascending by seq.
    #[must_use]
    pub fn facts(&self) -> &[Signed<Fact>] {
        &self.facts
    }

    /// Converts to the wire form.
    #[must_use]
    pub fn to_raw(&self) -> RawFacts {
        RawFacts {
            head: self.head.raw().clone(),
            facts: self.facts.iter().map(|fact| fact.raw().clone()).collect(),
        }
    }
}

fn check_pair(before: &Signed<Fact>, after: &Signed<Fact>) -> Result<(), BatchError> {
    let (seq, next) = (before.value().seq, after.value().seq);
    if next <= seq {
        return Err(BatchError::Inconsistent("facts are not ascending"));
    }
    if next == seq.saturating_add(1) && after.value().previous != before.digest() {
        return Err(BatchError::Inconsistent("facts are not chained"));
    }
    Ok(())
}

impl RawFacts {
    /// Verifies the signatures. An unknown origin is accepted if the batch contains its certified node record; its
    /// public key is then returned with the batch.
    pub fn verify(self, keyring: &Keyring, certify: &dyn Certify) -> Result<(FactBatch, Option<[u8; 32]>), BatchError> {
        let origin = Signed::<Head>::decode_unverified(self.head.clone())?.value().origin;
        let mut learned = None;
        let mut known = Keyring::default();
        let key = match keyring.key(origin) {
            Some(key) => key,
            None => {
                let public = self
                    .certified_origin_key(certify)
                    .ok_or(BatchError::UnknownOrigin(origin))?;
                learned = Some(public);
                known.insert(&public);
                known.key(origin).ok_or(BatchError::UnknownOrigin(origin))?
            }
        };
        let head = Signed::verify(self.head, key)?;
        let facts: Vec<Signed<Fact>> = decode_unverified(self.facts)?;
        check_all(&facts, |fact| Ok(fact.check(key)?))?;
        Ok((FactBatch::new(head, facts)?, learned))
    }

    fn certified_origin_key(&self, certify: &dyn Certify) -> Option<[u8; 32]> {
        let facts = self
            .facts
            .iter()
            .rev()
            .filter_map(|raw| Signed::<Fact>::decode_unverified(raw.clone()).ok());
        let system = facts.filter(|fact| fact.value().scope == Scope::System);
        system.into_iter().find_map(|fact| certified_key(fact.value(), certify))
    }
}

impl IntentBatch {
    /// Builds a batch from verified versions. All must be in `scope`, and no context may contain its own dot.
    pub fn new(scope: Scope, versions: Vec<Signed<Intent>>) -> Result<Self, BatchError> {
        for version in &versions {
            let intent = version.value();
            if intent.scope != scope {
                return Err(BatchError::Inconsistent("a version is of another scope"));
            }
            // Counters start at 1, so that a removal cutoff of 0 invalidates every write.
            if intent.dot.counter == 0 {
                return Err(BatchError::Inconsistent("a version has no number"));
            }
            if intent.context.contains(intent.dot) {
                return Err(BatchError::Inconsistent("a version's context contains the version"));
            }
        }
        Ok(Self { scope, versions })
    }

    /// Checks the signatures of received versions.
    pub fn verify(scope: Scope, versions: Vec<Raw>, keyring: &Keyring) -> Result<Self, BatchError> {
        Self::check(scope, decode_unverified(versions)?, keyring)
    }

    /// Checks the signatures of versions that are already decoded.
    pub(crate) fn check(scope: Scope, versions: Vec<Signed<Intent>>, keyring: &Keyring) -> Result<Self, BatchError> {
        check_all(&versions, |version| {
            let writer = version.value().dot.writer;
            let key = keyring.key(writer).ok_or(BatchError::UnknownOrigin(writer))?;
            Ok(version.check(key)?)
        })?;
        Self::new(scope, versions)
    }

    /// The scope of the versions.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// The versions.
    #[must_use]
    pub fn versions(&self) -> &[Signed<Intent>] {
        &self.versions
    }

    /// Converts to the wire form.
    #[must_use]
    pub fn to_raw(&self) -> Vec<Raw> {
        self.versions.iter().map(|version| version.raw().clone()).collect()
    }
}

/// Decodes records without verifying their signatures.
pub(crate) fn decode_unverified<T: Content>(records: Vec<Raw>) -> Result<Vec<Signed<T>>, BatchError> {
    Ok(records
        .into_iter()
        .map(Signed::decode_unverified)
        .collect::<Result<_, _>>()?)
}

/// Checks records, in parallel if there are many: signature verification dominates the cost of receiving them.
fn check_all<T: Sync>(records: &[T], check: impl Fn(&T) -> Result<(), BatchError> + Sync) -> Result<(), BatchError> {
    let check_part = |part: &[T]| part.iter().try_for_each(&check);
    if records.len() <= RECORDS_PER_THREAD_MIN {
        return check_part(records);
    }
    let processors = thread::available_parallelism()
        .map_or(1, NonZero::get)
        .min(VERIFY_THREADS_MAX);
    let (own, rest) = records.split_at(records.len().div_ceil(processors).max(RECORDS_PER_THREAD_MIN));
    thread::scope(|scope| {
        let start = |part| {
            (
                part,
                thread::Builder::new().spawn_scoped(scope, move || check_part(part)),
            )
        };
        let others: Vec<_> = rest.chunks(own.len()).map(start).collect();
        check_part(own)?;
        for (part, thread) in others {
            match thread.map(thread::ScopedJoinHandle::join) {
                Ok(Ok(checked)) => checked?,
                // The thread failed to start or panicked, so check its part here.
                Ok(Err(_)) | Err(_) => check_part(part)?,
            }
        }
        Ok(())
    })
}

impl Batch {
    /// The scope it changes.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        match self {
            Self::Facts(batch) => &batch.head.value().scope,
            Self::Intents(batch) => &batch.scope,
        }
    }

    /// The total size of its signed records.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Facts(batch) => batch.facts.iter().map(|fact| fact.raw().len()).sum(),
            Self::Intents(batch) => batch.versions.iter().map(|version| version.raw().len()).sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::signed::Signer as _;
    use crate::replica::Replica;
    use crate::sim::fixture::{Host, domain, write};

    #[test]
    fn bad_signature_is_found_at_any_position() {
        const MANY: usize = RECORDS_PER_THREAD_MIN * 3 + 1;
        let (host, mut replica) = (Host::new(1), Replica::default());
        replica.add_key(&host.public());
        let writes = (0..MANY).map(|n| write(&n.to_string(), Some("x"))).collect();
        let Batch::Intents(batch) = host.write_intents(&mut replica, &domain("red"), 1, writes).batch else {
            panic!("expected an intent batch")
        };
        let verify = |records| IntentBatch::verify(domain("red"), records, replica.keyring());
        assert_eq!(verify(batch.to_raw()), Ok(batch.clone()));
        for bad in [0, RECORDS_PER_THREAD_MIN, MANY / 2, MANY - 1] {
            let mut records = batch.to_raw();
            let mut bytes = records[bad].as_bytes().to_vec();
            bytes[7] ^= 1;
            records[bad] = Raw::new(bytes.into()).unwrap();
            let refused = BatchError::Signed(SignedError::BadSignature(host.id()));
            assert_eq!(verify(records), Err(refused));
        }
    }
}
