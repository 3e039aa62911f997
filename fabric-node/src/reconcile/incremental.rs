//! Chooses between full and incremental compilation of a domain.
//!
//! A domain is compiled in full when something other than endpoints or policies changed, and after a datapath error.

use std::collections::BTreeMap;
use std::sync::Arc;

use membership::id::NodeId;
use membership::id::Scope;
use membership::record::Digest;
use membership::replica::Replica;
use overlay::cluster::Cluster;
use overlay::fact::FactKind;
use overlay::follow::{Holdings, IncrementalState, Part};
use overlay::forwarding::{Change, Forwarding};
use overlay::name::DomainName;
use overlay::view::View;

use super::views::ViewReader;
use super::withdraw::OutdatedFact;
use crate::metrics::WorkMetrics;

/// Keeps each domain's compiler state between passes.
#[derive(Debug, Default)]
pub(crate) struct IncrementalCompiler(BTreeMap<DomainName, CompiledDomain>);

/// The incremental compilation state of one domain.
#[derive(Debug)]
pub(crate) struct CompiledDomain {
    /// The cluster-wide inputs of the last full compilation.
    pub(crate) inputs: Inputs,
    /// The replica's change counter for the domain at the last compilation.
    pub(crate) revision: u64,
    pub(crate) compiler: IncrementalState,
    /// Something other than the domain's records has changed, so the next pass must not be skipped.
    stale: bool,
}

/// Cluster-wide inputs. If they change, the domain is compiled in full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inputs {
    pub(crate) cluster: Arc<Cluster>,
    /// Version of the anchor list, against which claims are verified.
    pub(crate) anchors_version: u64,
}

/// A snapshot of a domain, ready to be compiled.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) inputs: Inputs,
    /// Digest of the domain's records.
    pub(crate) root: Digest,
    pub(crate) revision: u64,
    /// This host's facts about endpoints that are not attached here any more.
    pub(crate) outdated: Vec<OutdatedFact>,
    /// An object that this build cannot decode, and why.
    pub(crate) undecodable: Option<String>,
    pub(crate) to_compile: CompileScope,
}

/// How much of a domain needs compiling.
#[derive(Debug)]
pub(crate) enum CompileScope {
    /// The domain does not exist.
    Absent,
    /// Only this part, incrementally.
    Partial(Box<Part>),
    /// The whole domain.
    Full(Box<(View, Holdings)>),
}

/// The desired state of a domain on this host.
#[derive(Debug)]
pub(crate) struct Desired {
    pub(crate) cluster: Arc<Cluster>,
    /// Digest of the records that were compiled.
    pub(crate) root: Digest,
    /// This host's facts about endpoints that are not attached here any more.
    pub(crate) outdated: Vec<OutdatedFact>,
    /// An object that this build cannot decode, and why.
    pub(crate) undecodable: Option<String>,
    pub(crate) update: Update,
}

/// An update of one domain in the datapath.
#[derive(Debug)]
pub(crate) enum Update {
    Remove,
    /// Replaces the domain's state.
    Replace(Forwarding),
    /// Applies an incremental change.
    Change(Change),
}

impl IncrementalCompiler {
    /// Compiles a domain's current records for the host `here`, incrementally if possible.
    pub(crate) fn compile(
        &mut self,
        view_reader: &ViewReader,
        domain: &DomainName,
        here: NodeId,
        work: &WorkMetrics,
    ) -> Desired {
        let mut look = view_reader.snapshot(domain, self.0.get(domain));
        if let CompileScope::Partial(part) = look.to_compile {
            let advanced = self.0.get_mut(domain).and_then(|entry| {
                entry.revision = look.revision;
                entry.stale = false;
                work.time_compile(|| entry.compiler.recompile(*part))
            });
            if let Some(change) = advanced {
                return Desired {
                    cluster: look.inputs.cluster,
                    root: look.root,
                    outdated: look.outdated,
                    undecodable: look.undecodable,
                    update: Update::Change(change),
                };
            }
            look = view_reader.snapshot(domain, None);
        }
        self.0.remove(domain);
        let Snapshot {
            inputs: ground,
            root,
            revision: moment,
            outdated,
            undecodable,
            to_compile: what,
        } = look;
        let cluster = ground.cluster.clone();
        let order = match what {
            CompileScope::Full(whole) => {
                let (view, holdings) = *whole;
                let (followed, forwarding) = work.time_compile(|| IncrementalState::start(&view, here, holdings));
                let entry = CompiledDomain {
                    inputs: ground,
                    revision: moment,
                    compiler: followed,
                    stale: false,
                };
                self.0.insert(domain.clone(), entry);
                Update::Replace(forwarding)
            }
            CompileScope::Partial(_) | CompileScope::Absent => Update::Remove,
        };
        Desired {
            cluster,
            root,
            outdated,
            undecodable,
            update: order,
        }
    }

    /// Forces a full compilation on the next pass, for when the domain's state in the datapath is unknown.
    pub(crate) fn reset(&mut self, domain: &DomainName) {
        self.0.remove(domain);
    }

    /// Keeps the next pass of each domain from being skipped.
    pub(crate) fn invalidate(&mut self) {
        self.0.values_mut().for_each(|entry| entry.stale = true);
    }

    /// If only health check results have changed, skips them and returns the domain's digest.
    pub(crate) fn skip_checks(&mut self, replica: &Replica, domain: &DomainName) -> Option<Digest> {
        let (entry, scope) = (
            self.0.get_mut(domain).filter(|entry| !entry.stale)?,
            Scope::Domain(domain.clone()),
        );
        replica
            .changed_since(&scope, entry.revision)
            .filter(|keys| !keys.is_empty() && keys.iter().all(|key| FactKind::HealthChecks.matches(key)))?;
        entry.revision = replica.changelog_position(&scope);
        Some(replica.root(&scope))
    }
}
