//! Chooses between full and incremental compilation of a domain.
//!
//! A domain is compiled in full when something other than endpoints or rules changed, and after a datapath error.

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

use super::views::Sight;
use super::withdraw::Outdated;
use crate::metrics::Work;

/// Keeps each domain's compiler state between passes.
#[derive(Debug, Default)]
pub(crate) struct Following(BTreeMap<DomainName, Entry>);

/// The incremental compilation state of one domain.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The cluster-wide inputs of the last full compilation.
    pub(crate) ground: Ground,
    /// The replica's change counter for the domain at the last compilation.
    pub(crate) moment: u64,
    pub(crate) followed: IncrementalState,
    /// Something other than the domain's records has changed, so the next pass must not be skipped.
    stale: bool,
}

/// Cluster-wide inputs. If they change, the domain is compiled in full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ground {
    pub(crate) cluster: Arc<Cluster>,
    /// Version of the anchor list, against which claims are verified.
    pub(crate) anchors: u64,
}

/// A snapshot of a domain, ready to be compiled.
#[derive(Debug)]
pub(crate) struct Look {
    pub(crate) ground: Ground,
    /// Digest of the domain's records.
    pub(crate) root: Digest,
    pub(crate) moment: u64,
    /// This host's facts about endpoints that are not attached here any more.
    pub(crate) outdated: Vec<Outdated>,
    /// An object that this build cannot decode, and why.
    pub(crate) undecodable: Option<String>,
    pub(crate) what: What,
}

/// How much of a domain needs compiling.
#[derive(Debug)]
pub(crate) enum What {
    /// The domain does not exist.
    Nothing,
    /// Only this part, incrementally.
    Part(Box<Part>),
    /// The whole domain. Without holdings, those of the last pass are still valid.
    Whole(Box<(View, Option<Holdings>)>),
}

/// The desired state of a domain on this host.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub(crate) cluster: Arc<Cluster>,
    /// Digest of the records that were compiled.
    pub(crate) root: Digest,
    /// This host's facts about endpoints that are not attached here any more.
    pub(crate) outdated: Vec<Outdated>,
    /// An object that this build cannot decode, and why.
    pub(crate) undecodable: Option<String>,
    pub(crate) order: Order,
}

/// An update of one domain in the datapath.
#[derive(Debug)]
pub(crate) enum Order {
    Remove,
    /// Replaces the domain's state.
    Whole(Forwarding),
    /// Applies an incremental change.
    Change(Change),
}

impl Following {
    /// Compiles a domain's current records for the host `here`, incrementally if possible.
    pub(crate) fn find(&mut self, sight: &Sight, domain: &DomainName, here: NodeId, work: &Work) -> Wanted {
        let mut look = sight.look(domain, self.0.get(domain));
        if let What::Part(part) = look.what {
            let advanced = self.0.get_mut(domain).and_then(|entry| {
                entry.moment = look.moment;
                entry.stale = false;
                work.compiled(|| entry.followed.recompile(*part))
            });
            if let Some(change) = advanced {
                return Wanted {
                    cluster: look.ground.cluster,
                    root: look.root,
                    outdated: look.outdated,
                    undecodable: look.undecodable,
                    order: Order::Change(change),
                };
            }
            look = sight.look(domain, None);
        }
        let previous = self.0.remove(domain).map(|it| it.followed.into_holdings());
        let Look {
            ground,
            root,
            moment,
            outdated,
            undecodable,
            what,
        } = look;
        let cluster = ground.cluster.clone();
        let order = match what {
            What::Whole(whole) => {
                let (view, holdings) = *whole;
                let holdings = holdings.or(previous).unwrap_or_default();
                let (followed, forwarding) = work.compiled(|| IncrementalState::start(&view, here, holdings));
                let entry = Entry {
                    ground,
                    moment,
                    followed,
                    stale: false,
                };
                self.0.insert(domain.clone(), entry);
                Order::Whole(forwarding)
            }
            What::Part(_) | What::Nothing => Order::Remove,
        };
        Wanted {
            cluster,
            root,
            outdated,
            undecodable,
            order,
        }
    }

    /// Forces a full compilation on the next pass, for when the domain's state in the datapath is unknown.
    pub(crate) fn forget(&mut self, domain: &DomainName) {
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
            .changed_since(&scope, entry.moment)
            .filter(|keys| !keys.is_empty() && keys.iter().all(|key| FactKind::HealthChecks.matches(key)))?;
        entry.moment = replica.changelog_position(&scope);
        Some(replica.root(&scope))
    }
}
