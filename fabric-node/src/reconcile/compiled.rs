//! The compiler's state for each domain. Its indexes also answer questions about single endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use membership::id::{NodeId, Scope};
use membership::record::{Digest, Key};
use overlay::compile::incremental::{Excerpt, IncrementalState, Selection};
use overlay::name::{DomainName, EndpointName};
use overlay::view::View;

use super::inputs::Inputs;
use super::records::{DomainRecords, RecordList};
use super::views::ViewReader;
use crate::blocking::blocking;
use crate::locks::lock;

/// A domain's state stays readable while a full compilation prepares the next.
pub(super) type CompiledDomains = Mutex<BTreeMap<DomainName, Arc<Mutex<CompiledDomain>>>>;

#[derive(Debug)]
pub(super) struct CompiledDomain {
    pub(super) compiler: IncrementalState,
    pub(super) records: DomainRecords,
    /// The digest of `records`, and their position in the changelog.
    pub(super) root: Digest,
    pub(super) position: u64,
    /// The keys that have changed in `records` since they were compiled.
    pub(super) uncompiled: BTreeSet<Key>,
}

impl ViewReader {
    /// A current view that has at least these endpoints, if they exist. It may lack policies and load balancers.
    pub(crate) fn endpoints(&self, domain: &DomainName, endpoints: &[EndpointName]) -> Option<View> {
        let selection = Selection {
            endpoints,
            allocates_in: None,
        };
        self.with_excerpt(domain, selection, |excerpt| excerpt.view)
    }

    pub(crate) fn endpoint(&self, domain: &DomainName, name: &EndpointName) -> Option<View> {
        self.endpoints(domain, std::slice::from_ref(name))
    }

    /// The hosts that have an attached endpoint of the domain or are its gateway nodes.
    pub(crate) fn involved_hosts(&self, domain: &DomainName) -> BTreeSet<NodeId> {
        self.with_excerpt(domain, Selection::default(), |excerpt| excerpt.involved_hosts())
            .unwrap_or_default()
    }

    /// Returns `None` if the domain does not exist. One that is not compiled is read in full.
    pub(crate) fn with_excerpt<T>(
        &self,
        domain: &DomainName,
        selection: Selection<'_>,
        read: impl Fn(Excerpt<'_>) -> T,
    ) -> Option<T> {
        let indexed = || {
            self.with_compiled(
                domain,
                |CompiledDomain {
                     compiler,
                     records,
                     uncompiled,
                     ..
                 },
                 inputs| {
                    compiler
                        .excerpt(selection, uncompiled, records, &inputs.cluster, &self.verifier())
                        .map(&read)
                },
            )
        };
        blocking(|| indexed().or_else(|| self.read_without_policies(domain).map(Excerpt::whole).map(&read)))
    }

    pub(super) fn is_compiled(&self, domain: &DomainName) -> bool {
        lock(&self.compiled).contains_key(domain)
    }

    /// Brings a compiled domain's records up to date and runs `work`. Returns `None` if the domain needs a full
    /// compilation, as after a panic.
    pub(super) fn with_compiled<T>(
        &self,
        domain: &DomainName,
        work: impl FnOnce(&mut CompiledDomain, Inputs) -> Option<T>,
    ) -> Option<T> {
        let (shared, scope) = (lock(&self.compiled).get(domain)?.clone(), Scope::Domain(domain.clone()));
        let mut compiled = shared.lock().ok()?;
        let (inputs, changes) = self.with_inputs(|replica| {
            let keys = replica.changed_since(&scope, compiled.position)?;
            (compiled.root, compiled.position) = (replica.root(&scope), replica.changelog_position(&scope));
            Some((RecordList::with_keys(replica, &scope, &keys), keys))
        });
        let (records, keys) = changes?;
        compiled.records.update(&keys, records);
        compiled.uncompiled.extend(keys);
        work(&mut compiled, inputs)
    }

    pub(super) fn set_compiled(&self, domain: &DomainName, compiled: Option<CompiledDomain>) {
        // Dropping a large one takes long, so that happens after the lock is released.
        let _previous = match compiled {
            Some(compiled) => lock(&self.compiled).insert(domain.clone(), Arc::new(compiled.into())),
            None => lock(&self.compiled).remove(domain),
        };
    }
}
