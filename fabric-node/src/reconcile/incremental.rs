//! Chooses between full and incremental compilation of a domain.
//!
//! It is compiled in full again when something other than endpoints or rules changed, and after the datapath failed.

use std::collections::BTreeMap;
use std::sync::Arc;

use membership::id::NodeId;
use membership::id::Scope;
use membership::record::Digest;
use membership::replica::Replica;
use overlay::cluster::Cluster;
use overlay::follow::{Followed, Holdings, Part};
use overlay::forwarding::{Change, Forwarding};
use overlay::name::DomainName;
use overlay::view::View;
use overlay::view::edge::CHECKS_KIND;

use super::views::Sight;
use super::withdraw::Outdated;
use crate::metrics::Work;

/// The domains that are followed.
#[derive(Debug, Default)]
pub(crate) struct Following(BTreeMap<DomainName, Entry>);

/// A domain that is followed.
#[derive(Debug)]
pub(crate) struct Entry {
    /// What it was started with.
    pub(crate) ground: Ground,
    /// Up to which change of its records.
    pub(crate) moment: u64,
    pub(crate) followed: Followed,
    /// Something other than its records has changed.
    stale: bool,
}

/// What must stay for a domain to be followed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ground {
    pub(crate) cluster: Arc<Cluster>,
    /// Version of the list of those who witness claims.
    pub(crate) anchors: u64,
}

/// A domain looked at.
#[derive(Debug)]
pub(crate) struct Look {
    pub(crate) ground: Ground,
    /// Digest of the domain's records at that moment.
    pub(crate) root: Digest,
    pub(crate) moment: u64,
    /// What this host says of endpoints that it has no more.
    pub(crate) outdated: Vec<Outdated>,
    /// An object that this build cannot decode, and why.
    pub(crate) undecodable: Option<String>,
    pub(crate) what: What,
}

/// What there is of a domain.
#[derive(Debug)]
pub(crate) enum What {
    /// It does not exist.
    Nothing,
    /// It is followed, and this of it is to be compiled.
    Part(Box<Part>),
    /// All of it is to be compiled. Without holdings, those of the last pass are still valid.
    Whole(Box<(View, Option<Holdings>)>),
}

/// What is wanted of this host for a domain.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub(crate) cluster: Arc<Cluster>,
    /// Digest of the domain's records that this was made from.
    pub(crate) root: Digest,
    /// What this host says of endpoints that it has no more.
    pub(crate) outdated: Vec<Outdated>,
    /// An object that this build cannot decode, and why.
    pub(crate) undecodable: Option<String>,
    pub(crate) order: Order,
}

/// What the datapath is to do.
#[derive(Debug)]
pub(crate) enum Order {
    /// To remove the domain.
    Remove,
    /// To make the domain this.
    Whole(Forwarding),
    /// To change it so.
    Change(Change),
}

impl Following {
    /// What a domain wants of `here` at this moment.
    pub(crate) fn find(&mut self, sight: &Sight, domain: &DomainName, here: NodeId, work: &Work) -> Wanted {
        let mut look = sight.look(domain, self.0.get(domain));
        if let What::Part(part) = look.what {
            let advanced = self.0.get_mut(domain).and_then(|entry| {
                entry.moment = look.moment;
                entry.stale = false;
                work.compiled(|| entry.followed.advance(*part))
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
                let (followed, forwarding) = work.compiled(|| Followed::start(&view, here, holdings));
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

    /// What the datapath has of a domain is not known: next time it is told all.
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
            .touched(&scope, entry.moment)
            .filter(|keys| !keys.is_empty() && keys.iter().all(|key| &*key.kind == CHECKS_KIND))?;
        entry.moment = replica.moment(&scope);
        Some(replica.root(&scope))
    }
}
