//! Deprecated names of earlier releases. Each module here is re-exported by the module that had these names.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use membership::claim::Claim;
use membership::id::{Label, NodeId};
use membership::record::{Fact, Intent, Key};
use membership::replica::Replica;

use crate::admission::catalogue::Catalogue;
use crate::compile::incremental::{IncrementalState, Part, Records};
use crate::forwarding::condition::Conditions;
use crate::forwarding::edge::Gateway;
use crate::forwarding::{Change, PortOptions, Rule};
use crate::model::verdict::Verdict;
use crate::model::{Ingress, Model};
use crate::object::kinds::endpoint::EndpointSpec;
use crate::object::kinds::gateway::GatewaySpec;
use crate::object::kinds::network::NetworkSpec;
use crate::object::kinds::policy::{PortRange, Ports};
use crate::types::name::{DomainName, EndpointName, Mtu, NetworkName, Vni};
use crate::types::prefix::Prefix;
use crate::types::subnet::{Subnet, Unusable};
use crate::view::View;
use crate::view::cluster::Cluster;
use crate::view::vni::{Owner, Owners};

pub(crate) mod view_edge {
    #[deprecated = "renamed to `EdgeView`"]
    pub type SeenEdge = crate::view::edge::EdgeView;
    #[deprecated = "renamed to `GatewayView`"]
    pub type SeenGateway = crate::view::edge::GatewayView;
    #[deprecated = "use `FactKind`"]
    pub const CHECKS_KIND: &str = crate::fact::FactKind::HealthChecks.name();
    #[deprecated = "use `FactKind`"]
    pub const DRAINED_KIND: &str = crate::fact::FactKind::Drained.name();
    #[deprecated = "use `FactKind`"]
    pub const PORT_BLOCKS_KIND: &str = crate::fact::FactKind::PortBlocks.name();
}

pub(crate) mod view_fact {
    #[deprecated = "use `FactKind`"]
    pub const ADDRESS_CLAIM_KIND: &str = crate::fact::FactKind::AddressClaim.name();
    #[deprecated = "use `FactKind`"]
    pub const ATTACHMENT_KIND: &str = crate::fact::FactKind::Attachment.name();
    #[deprecated = "use `FactKind`"]
    pub const TUNNEL_CLAIM_KIND: &str = crate::fact::FactKind::TunnelClaim.name();
    #[deprecated = "use `FactKind`"]
    pub const VTEP_KIND: &str = crate::fact::FactKind::Vtep.name();
}

pub(crate) mod view_workload {
    #[deprecated = "use `FactKind`"]
    pub const LEARNED_KIND: &str = crate::fact::FactKind::Learned.name();
    #[deprecated = "use `FactKind`"]
    pub const STANDBY_KIND: &str = crate::fact::FactKind::Standby.name();
}

pub(crate) mod compile_incremental {
    #[deprecated = "renamed to `IncrementalState`"]
    pub type Followed = crate::compile::incremental::IncrementalState;
}

pub(crate) mod forwarding_edge {
    #[deprecated = "renamed to `EdgeEndpoint`"]
    pub type Member = crate::forwarding::edge::EdgeEndpoint;
}

pub(crate) mod forwarding {
    #[deprecated = "renamed to `Location`"]
    pub use crate::forwarding::Location as Place;
    #[deprecated = "renamed to `FdbEntry`"]
    pub type Station = crate::forwarding::FdbEntry;
}

pub(crate) mod manifest_error {
    #[deprecated = "renamed to `Location`"]
    pub type Place = crate::manifest::error::Location;
}

pub(crate) mod manifest {
    #[deprecated = "renamed to `Location`"]
    pub type Place = crate::manifest::error::Location;
}

pub(crate) mod object_age {
    use membership::record::hlc::Stamp;
    use membership::record::{Body, Intent};

    use crate::object::Kind;

    #[deprecated = "renamed to `carry_age_forward`"]
    pub fn follow<'a>(replaced: impl IntoIterator<Item = &'a Intent>, kind: Kind, body: Body) -> Body {
        crate::object::age::carry_age_forward(replaced, kind, body)
    }
    #[deprecated = "renamed to `acquired_at`"]
    pub fn since(version: &Intent) -> Stamp {
        crate::object::age::acquired_at(version)
    }
}

pub(crate) mod view {
    #[deprecated = "renamed to `EndpointView`"]
    pub type SeenEndpoint = crate::view::EndpointView;
    #[deprecated = "renamed to `NetworkView`"]
    pub type SeenNetwork = crate::view::NetworkView;
    #[deprecated = "renamed to `RouterView`"]
    pub type SeenRouter = crate::view::RouterView;
}

#[expect(deprecated, reason = "one alias calls another")]
impl Catalogue {
    #[deprecated = "use `refresh`, which also reads address claims"]
    #[must_use]
    pub fn update(&mut self, replica: &Replica, domain: &DomainName, touched: &BTreeSet<Key>) -> bool {
        if touched
            .iter()
            .any(|key| crate::view::fact::FactKind::AddressClaim.matches(key))
        {
            return false;
        }
        let scope = membership::id::Scope::Domain(domain.clone());
        self.refresh(domain, &(replica, &scope), touched, &|_| None);
        true
    }

    #[deprecated = "renamed to `add_claims`"]
    pub fn claim(&mut self, domain: &DomainName, facts: &[&Fact], verify: &dyn Fn(&Claim) -> Option<u64>) {
        self.add_claims(domain, facts, verify)
    }

    #[deprecated = "use `refresh`"]
    pub fn follow(&mut self, replica: &Replica, domain: &DomainName, touched: &BTreeSet<Key>) -> bool {
        self.update(replica, domain, touched)
    }

    #[deprecated = "renamed to `add_claimed_addresses`"]
    pub fn hold(
        &mut self,
        domain: &DomainName,
        claimed: impl IntoIterator<Item = ((NetworkName, IpAddr), EndpointName)>,
    ) {
        self.add_claimed_addresses(domain, claimed)
    }

    #[deprecated = "renamed to `add_version`"]
    pub fn see(&mut self, intent: &Intent) {
        self.add_version(intent)
    }
}

impl IncrementalState {
    #[deprecated = "renamed to `recompile`"]
    pub fn advance(&mut self, part: Part) -> Option<Change> {
        self.recompile(part)
    }

    #[deprecated = "renamed to `affected_part`"]
    pub fn gather(
        &self,
        touched: &BTreeSet<Key>,
        records: &dyn Records,
        cluster: &Cluster,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Option<Part> {
        self.affected_part(touched, records, cluster, verify)
    }
}

impl Gateway {
    #[deprecated = "renamed to `failover_group`"]
    pub fn uplink(&self) -> u64 {
        self.failover_group()
    }
}

impl Rule {
    #[deprecated = "renamed to `is_in_same_run`"]
    pub fn is_decided_with(&self, next: &Self) -> bool {
        self.is_in_same_run(next)
    }
}

impl IncrementalState {
    /// Returns the resource index.
    #[deprecated = "policy changes are compiled incrementally, and other changes invalidate the index"]
    #[must_use]
    pub fn into_holdings(self) -> crate::compile::incremental::Holdings {
        self.holdings
    }
}

impl Change {
    #[deprecated = "renamed to `update_conditions`"]
    pub fn tell(&self, known: &mut Conditions) {
        self.update_conditions(known)
    }
}

impl PortOptions {
    #[deprecated = "renamed to `has_extra_macs`"]
    pub fn has_more_macs(&self) -> bool {
        self.has_extra_macs()
    }
}

impl Model {
    #[deprecated = "renamed to `forward_end_to_end`"]
    pub fn journey(&mut self, ingress: &Ingress, frame: &[u8], now: Duration) -> (NodeId, Verdict) {
        self.forward_end_to_end(ingress, frame, now)
    }

    #[deprecated = "renamed to `icmp_tokens`"]
    pub fn errors_left(&self, ingress: &Ingress, now: Duration) -> Duration {
        self.icmp_tokens(ingress, now)
    }

    #[deprecated = "renamed to `prune_state`"]
    pub fn forget_absent(&mut self, host: NodeId) {
        self.prune_state(host)
    }
}

impl EndpointSpec {
    #[deprecated = "renamed to `has_extra_macs`"]
    pub fn has_more_macs(&self) -> bool {
        self.has_extra_macs()
    }
}

impl GatewaySpec {
    #[deprecated = "renamed to `supports_family`"]
    pub fn carries(&self, address: IpAddr) -> bool {
        self.supports_family(address)
    }

    #[deprecated = "renamed to `external_prefixes`"]
    pub fn externals(&self) -> impl Iterator<Item = (&'static str, IpNet)> {
        self.external_prefixes()
    }

    #[deprecated = "renamed to `pool_contains`"]
    pub fn pools(&self, address: IpAddr) -> bool {
        self.pool_contains(address)
    }
}

impl NetworkSpec {
    #[deprecated = "renamed to `router_address_in`"]
    pub fn gateway_in(&self, prefix: Prefix) -> Option<(IpAddr, Subnet)> {
        self.router_address_in(prefix)
    }
}

impl PortRange {
    #[deprecated = "renamed to `bounds`"]
    pub fn ends(self) -> (u16, u16) {
        self.bounds()
    }
}

impl Ports {
    #[deprecated = "renamed to `listed`"]
    pub fn written(&self) -> impl ExactSizeIterator<Item = PortRange> + '_ {
        self.listed()
    }
}

impl Mtu {
    #[deprecated = "renamed to `for_underlay`"]
    pub fn inside(underlay: u16) -> Self {
        Self::for_underlay(underlay)
    }
}

impl Prefix {
    #[deprecated = "renamed to `host_address`"]
    pub fn single(self) -> Option<IpAddr> {
        self.host_address()
    }

    #[deprecated = "renamed to `unusable_reason`"]
    pub fn unusable(self) -> Option<&'static str> {
        self.unusable_reason()
    }
}

impl Subnet {
    #[deprecated = "renamed to `check_assignable`"]
    pub fn admits(self, address: IpAddr) -> Result<(), Unusable> {
        self.check_assignable(address)
    }

    #[deprecated = "renamed to `router_address`"]
    pub fn gateway(self) -> IpAddr {
        self.router_address()
    }
}

impl View {
    #[deprecated = "renamed to `subnets_without_address`"]
    pub fn unaddressed(&self, endpoint: &EndpointName) -> Vec<Ipv4Net> {
        self.subnets_without_address(endpoint)
    }
}

impl Owners {
    #[deprecated = "renamed to `other_owner`"]
    pub fn other(&self, vni: Vni, domain: &Label, network: &Label) -> Option<&Owner> {
        self.other_owner(vni, domain, network)
    }
}
