//! Chooses between full and incremental compilation of a domain.
//!
//! A domain is compiled in full when something other than endpoints, policies or backends changed, and after a datapath error.

use std::collections::BTreeMap;
use std::sync::Arc;

use membership::id::NodeId;
use membership::id::Scope;
use membership::record::Digest;
use membership::replica::Replica;
use overlay::cluster::Cluster;
use overlay::compile::dependencies::{ClusterChange, Dependencies};
use overlay::fact::FactKind;
use overlay::follow::{Holdings, IncrementalState, Part};
use overlay::forwarding::{Change, Forwarding};
use overlay::name::{DomainName, Vni};
use overlay::view::View;
use overlay::view::evpn::EvpnRoutes;

use super::caches::ClaimRules;
use super::views::ViewReader;
use super::withdraw::OutdatedFact;
use crate::metrics::WorkMetrics;

/// Keeps each domain's compiler state between passes.
#[derive(Debug, Default)]
pub(crate) struct IncrementalCompiler(BTreeMap<DomainName, CompiledDomain>);

/// The incremental compilation state of one domain.
#[derive(Debug)]
pub(crate) struct CompiledDomain {
    /// The latest cluster-wide inputs for which the compiled state is known to hold.
    pub(crate) inputs: Inputs,
    dependencies: Dependencies,
    /// The replica's change counter for the domain at the last compilation.
    pub(crate) revision: u64,
    pub(crate) compiler: IncrementalState,
    /// Something other than the domain's records has changed, so the next pass must not be skipped.
    stale: bool,
}

/// Cluster-wide inputs. If they change, the domains concerned are compiled in full.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Inputs {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) claim_rules: ClaimRules,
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
    pub(crate) inputs: Inputs,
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
        evpn: impl FnOnce() -> BTreeMap<Vni, EvpnRoutes>,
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
                    inputs: look.inputs,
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
        let order = match what {
            CompileScope::Full(whole) => {
                let (mut view, holdings) = *whole;
                view.evpn = evpn();
                let (followed, forwarding) = work.time_compile(|| IncrementalState::start(&view, here, holdings));
                let entry = CompiledDomain {
                    inputs: ground.clone(),
                    dependencies: Dependencies::of(&view, &forwarding),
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
            inputs: ground,
            root,
            outdated,
            undecodable,
            update: order,
        }
    }

    /// Moves all domains from the inputs `before` to `after`. Returns those that must be compiled again.
    pub(crate) fn change_inputs(&mut self, views: &ViewReader, before: &Inputs, after: &Inputs) -> Vec<DomainName> {
        let change = ClusterChange::between(&before.cluster, &after.cluster, views.membership.id());
        let is_concerned = |domain: &DomainName, entry: &CompiledDomain| {
            let scope = Scope::Domain(domain.clone());
            views.membership.read(|replica| {
                let publishes = |host| {
                    replica
                        .facts_from(&scope, host)
                        .any(|it| FactKind::of(&it.key).is_some())
                };
                let has_claims = || replica.facts(&scope).any(|it| FactKind::AddressClaim.matches(&it.key));
                change.concerns(&entry.dependencies, publishes)
                    || before.claim_rules != after.claim_rules && has_claims()
            })
        };
        let concerned = self.0.extract_if(.., |domain, entry| {
            std::mem::replace(&mut entry.inputs, after.clone()) != *after && is_concerned(domain, entry)
        });
        concerned.map(|(domain, _)| domain).collect()
    }

    pub(crate) fn is_compiled(&self, domain: &DomainName) -> bool {
        self.0.contains_key(domain)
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
