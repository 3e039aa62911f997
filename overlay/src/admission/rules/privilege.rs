//! The changes that reach beyond a domain, and therefore need an admin.

use std::collections::BTreeSet;

use membership::id::Label;
use serde_json::{Value, json};

use crate::admission::state::contents::Contents;
use crate::object::definition::Definition as _;
use crate::object::router::Target;
use crate::object::{ChainSpec, EndpointSpec, Kind, SecurityPolicySpec, Spec};

/// Returns the first admin-only setting that differs between `old` and `new`. An argument is `None` if the object does
/// not exist.
#[must_use]
pub fn needs_admin(_contents: &Contents, old: Option<&Spec>, new: Option<&Spec>) -> Option<&'static str> {
    match (old, new) {
        (Some(Spec::Network(old)), Some(Spec::Network(new))) if old.vni == new.vni => {}
        (_, Some(Spec::Network(new))) if new.vni.is_some() => return Some("spec.vni"),
        _ => {}
    }
    let [old, new] = [old, new].map(|spec| spec.map(privileged).unwrap_or_default());
    old.iter()
        .chain(&new)
        .find(|it| !old.contains(it) || !new.contains(it))
        .map(|(what, _)| *what)
}

/// Whether writing an object would route more of a host's own traffic into the domain. `attached` yields the host ports
/// that no `binding` declares.
pub fn changes_host_routes(
    contents: &Contents,
    name: &Label,
    new: &Spec,
    attached: impl Fn() -> BTreeSet<Label>,
) -> bool {
    let is_bound = |spec: &EndpointSpec| spec.binding.as_ref().is_some_and(|it| it.host);
    let has_host_port = |networks: &[&Label]| {
        let attached = attached();
        let mut endpoints = contents.endpoints.iter();
        endpoints.any(|(name, it)| (is_bound(it) || attached.contains(name)) && networks.contains(&&it.network))
    };
    match (contents.get(new.kind(), name), new) {
        (Some(Spec::Endpoint(old)), Spec::Endpoint(new)) => {
            old.network != new.network && (is_bound(&old) || attached().contains(name))
        }
        // A router may already list a network that does not exist yet.
        (old, Spec::Network(new)) => {
            let is_old = |subnet| matches!(&old, Some(Spec::Network(old)) if old.subnets.iter().any(|it| it == subnet));
            let routers = contents.routers.values().filter(|it| it.networks.contains(name));
            let joined = Vec::from_iter(routers.flat_map(|it| it.networks.iter()).chain([name]));
            !new.subnets.iter().all(is_old) && has_host_port(&joined)
        }
        (old, Spec::Router(new)) => {
            let old = if let Some(Spec::Router(old)) = old {
                Some(old)
            } else {
                None
            };
            let mut routed = new.routes.iter().filter(|(_, target)| **target != Target::Blackhole);
            let is_routed = |prefix| {
                old.as_ref()
                    .is_some_and(|it| matches!(it.routes.get(prefix), Some(Target::Via(_))))
            };
            let is_joined = |network| old.as_ref().is_some_and(|it| it.networks.contains(network));
            !(routed.all(|(prefix, _)| is_routed(prefix)) && new.networks.iter().all(is_joined))
                && has_host_port(&Vec::from_iter(new.networks.iter()))
        }
        _ => false,
    }
}

impl Spec {
    /// Whether it is a protected policy or chain.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        matches!(
            self,
            Self::SecurityPolicy(SecurityPolicySpec { protected: true, .. })
                | Self::Chain(ChainSpec { protected: true, .. })
        )
    }
}

/// The protected objects, and the objects that they use. An editor's prune and rollback leave them alone.
#[must_use]
pub fn protected_objects(contents: &Contents) -> BTreeSet<(Kind, Label)> {
    let policies = contents.policies.iter().filter(|(_, it)| it.protected);
    let policies =
        policies.flat_map(|(name, policy)| policy.references().into_iter().chain([(Kind::SecurityPolicy, name)]));
    let mut all = BTreeSet::from_iter(policies.map(|(kind, name)| (kind, name.clone())));
    for (name, chain) in contents.chains.iter().filter(|(_, it)| it.protected) {
        let used = chain.references().into_iter().chain([(Kind::Chain, name)]);
        all.extend(used.map(|(kind, name)| (kind, name.clone())));
    }
    all
}

/// The protected chain that uses a function or an endpoint. Only an admin may change such an object.
#[must_use]
pub fn protecting_chain<'a>(contents: &'a Contents, kind: Kind, name: &Label) -> Option<&'a Label> {
    let mut protected = contents.chains.iter().filter(|(_, it)| it.protected);
    let user = protected.find(|(_, chain)| chain.references().contains(&(kind, name)));
    user.map(|(name, _)| name)
}

/// The protected policy that uses an address set. Only an admin may change such a set.
#[must_use]
pub fn protecting_policy<'a>(contents: &'a Contents, set: &Label) -> Option<&'a Label> {
    let mut protected = contents.policies.iter().filter(|(_, policy)| policy.protected);
    let user = protected.find(|(_, policy)| policy.references().contains(&(Kind::AddressSet, set)));
    user.map(|(name, _)| name)
}

/// The privileged settings that an object has.
fn privileged(spec: &Spec) -> Vec<(&'static str, Value)> {
    let mut settings = match spec {
        Spec::Domain(it) => vec![
            ("the set of domains", json!(true)),
            ("spec.trustedSigners", json!(it.trusted_signers)),
            ("spec.encapsulation", json!(it.encapsulation)),
            ("spec.encryption", json!(it.encryption)),
            ("spec.quota", json!(it.quota)),
            ("spec.dscp", json!(it.dscp)),
        ],
        Spec::Network(it) => vec![
            (
                "spec.dns.forwarders",
                json!(it.dns.as_ref().filter(|it| it.enabled).map(|it| &it.forwarders)),
            ),
            (
                "spec.dns.forward",
                json!(
                    it.dns
                        .as_ref()
                        .map(|dns| dns.forward)
                        .filter(|forward| !forward.is_all())
                ),
            ),
            ("spec.evpn", json!(it.evpn)),
            ("spec.provider", json!(it.provider)),
            ("spec.multicastRate", json!(it.multicast_rate)),
            (
                "spec.metadata.proxy",
                json!(it.metadata.as_ref().filter(|it| it.enabled).map(|it| &it.proxy)),
            ),
        ],
        Spec::Endpoint(it) => vec![
            ("spec.allowedHosts", json!(it.allowed_hosts)),
            ("spec.container", json!(it.container)),
            ("spec.binding", json!(it.binding)),
            (
                "spec.metadata.proxyHeaders",
                json!(
                    it.metadata
                        .as_ref()
                        .map(|it| &it.proxy_headers)
                        .filter(|it| !it.is_empty())
                ),
            ),
        ],
        Spec::Gateway(_) => vec![("gateways", json!(spec))],
        Spec::SecurityPolicy(it) if it.protected => vec![("protected policies", json!(spec))],
        Spec::Chain(it) if it.protected => vec![("protected chains", json!(spec))],
        Spec::Chain(it) => vec![(
            "timeBudget",
            it.steps
                .iter()
                .filter_map(|it| Some(json!((&it.function, it.time_budget?))))
                .collect(),
        )],
        Spec::LoadBalancer(it) => {
            let node_ports = it
                .ports
                .iter()
                .filter_map(|it| Some(json!((it.protocol, it.node_port?))));
            let ports = Vec::from_iter(it.ports.iter().map(|port| (port.protocol, port.port)));
            let nodes = it.nodes.as_ref().map(|nodes| (nodes, &it.intercept, ports));
            vec![
                ("spec.ports.nodePort", node_ports.collect()),
                (
                    "spec.nodes, or the ports and intercepted addresses beside it",
                    json!(nodes),
                ),
            ]
        }
        Spec::AddressSet(_) | Spec::Router(_) | Spec::SecurityPolicy(_) | Spec::Function(_) | Spec::FloatingIP(_) => {
            Vec::new()
        }
    };
    settings.retain(|(_, value)| !value.is_null() && *value != json!([]));
    settings
}
