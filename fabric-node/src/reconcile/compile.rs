//! Compiles a domain's current records for this host.
//!
//! A domain is compiled in full when something other than endpoints, policies or backends changed, and after an error.

use std::collections::{BTreeMap, BTreeSet};

use membership::id::Scope;
use membership::record::{Digest, Key};
use overlay::compile::dependencies::Dependencies;
use overlay::compile::incremental::{Holdings, IncrementalState, Records as _};
use overlay::fact::FactKind;
use overlay::forwarding::{Change, Forwarding};
use overlay::name::{DomainName, EndpointName, Vni};
use overlay::object::{Kind, Spec};
use overlay::view::View;
use overlay::view::evpn::EvpnRoutes;

use super::compiled::CompiledDomain;
use super::inputs::Basis;
use super::records::{DomainRecords, RecordList};
use super::views::ViewReader;
use super::withdraw::{LocalFacts, OutdatedFact};
use crate::metrics::WorkMetrics;

/// The desired state of a domain on this host.
#[derive(Debug)]
pub(crate) struct Desired {
    /// `None` if the domain does not exist.
    pub(super) basis: Option<Basis>,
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

impl Update {
    pub(super) fn forwarding(&self) -> Option<&Forwarding> {
        match self {
            Self::Replace(forwarding) | Self::Change(Change { forwarding, .. }) => Some(forwarding),
            Self::Remove => None,
        }
    }
}

pub(super) struct Compiler<'a> {
    pub(super) views: &'a ViewReader,
    pub(super) metrics: &'a WorkMetrics,
    pub(super) domain: &'a DomainName,
}

impl Compiler<'_> {
    /// If only health check results have changed, skips them and returns the domain's digest.
    pub(super) fn skip_health_checks(&self) -> Option<Digest> {
        self.views.with_compiled(self.domain, |compiled, _| {
            let keys = &mut compiled.uncompiled;
            let are_checks = !keys.is_empty() && keys.iter().all(|key| FactKind::HealthChecks.matches(key));
            are_checks.then(|| keys.clear()).map(|()| compiled.root)
        })
    }

    /// Returns `None` if a full compilation is needed.
    pub(super) fn compile_changes(&self, basis: Basis) -> Option<Desired> {
        self.views.with_compiled(self.domain, |compiled, inputs| {
            let basis = basis.advance(self.domain, &inputs, &self.views.membership)?;
            let CompiledDomain {
                compiler,
                records,
                uncompiled,
                ..
            } = compiled;
            let part = compiler.affected_part(uncompiled, records, &inputs.cluster, &self.views.verifier())?;
            let desired = Desired {
                basis: Some(basis),
                root: compiled.root,
                outdated: self.outdated(compiled.position, Some(part.view()), Some(part.names())),
                undecodable: undecodable(part.view()),
                update: Update::Change(self.metrics.time_compile(|| compiler.recompile_lending(part))?),
            };
            uncompiled.clear();
            Some(desired)
        })
    }

    /// Returns what an incremental change has borrowed from the compiler. Without that, no other can follow.
    pub(super) fn finish(&self, update: Update) -> Option<()> {
        let Update::Change(change) = update else {
            return Some(());
        };
        self.views.with_compiled(self.domain, |compiled, _| {
            compiled.compiler.restore(change.forwarding);
            Some(())
        })
    }

    pub(super) fn compile_all(&self, evpn: BTreeMap<Vni, EvpnRoutes>) -> Desired {
        let Self { views, domain, .. } = *self;
        let scope = Scope::Domain(domain.clone());
        let (inputs, (records, root, position)) = views.with_inputs(|replica| {
            let records = RecordList::all(replica, &scope, |_| true);
            (records, replica.root(&scope), replica.changelog_position(&scope))
        });
        let records = DomainRecords::new(records);
        let view = View::of(
            domain,
            records.all_objects(),
            records.facts(),
            &inputs.cluster,
            &views.verifier(),
        );
        let mut desired = Desired {
            basis: None,
            root,
            outdated: self.outdated(position, view.as_ref(), None),
            undecodable: view
                .as_ref()
                .map_or_else(|| undecodable_domain(domain, &records), undecodable),
            update: Update::Remove,
        };
        let compiled = view.map(|view| {
            let (view, holdings) = (View { evpn, ..view }, Holdings::of(&records));
            let (compiler, forwarding) = self
                .metrics
                .time_compile(|| IncrementalState::start(&view, views.membership.id(), holdings));
            let dependencies = Dependencies::of(&view, &forwarding);
            desired.basis = Some(Basis { inputs, dependencies });
            desired.update = Update::Replace(forwarding);
            CompiledDomain {
                compiler,
                records,
                root,
                position,
                uncompiled: BTreeSet::new(),
            }
        });
        views.set_compiled(domain, compiled);
        desired
    }

    /// This host's facts that the view outdates. Those that have changed since its `position` are left to the next pass.
    fn outdated(
        &self,
        position: u64,
        view: Option<&View>,
        names: Option<&BTreeSet<EndpointName>>,
    ) -> Vec<OutdatedFact> {
        let (scope, here) = (&Scope::Domain(self.domain.clone()), self.views.membership.id());
        self.views.membership.read(|replica| {
            let mut outdated = LocalFacts { replica, scope, here }.outdated(view, names);
            let is_own = |key: &Key| !outdated.is_empty() && replica.fact(scope, here, key).is_some();
            let changed = replica.changed_matching(scope, position, is_own);
            outdated.retain(|fact| changed.as_ref().is_some_and(|keys| !keys.contains(&fact.write.key)));
            outdated
        })
    }
}

/// The first object that this build cannot decode, with the reason.
fn undecodable(view: &View) -> Option<String> {
    let ((kind, name), error) = view.unreadable.first_key_value()?;
    Some(format!("{kind} {name} ({error})"))
}

/// An undecodable Domain has no view, like a deleted one.
fn undecodable_domain(domain: &DomainName, records: &DomainRecords) -> Option<String> {
    let shown = records.object(&Kind::Domain.key(domain)).next()?;
    let error = Spec::decode(Kind::Domain, shown.body.as_ref()?).err()?;
    Some(format!("Domain {domain} ({error})"))
}
