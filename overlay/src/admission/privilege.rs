//! The changes that reach beyond a domain, and therefore need an admin.

use serde_json::{Value, json};

use super::contents::Contents;
use crate::object::Spec;

/// Returns the first admin-only setting that differs between `old` and `new`. An argument is `None` if the object does
/// not exist.
#[must_use]
pub fn needs_admin(contents: &Contents, old: Option<&Spec>, new: Option<&Spec>) -> Option<&'static str> {
    match (old, new) {
        (Some(Spec::Network(old)), Some(Spec::Network(new))) if old.vni == new.vni => {}
        (_, Some(Spec::Network(new))) if new.vni.is_some() => return Some("spec.vni"),
        _ => {}
    }
    let [old, new] = [old, new].map(|spec| spec.map(|it| privileged(contents, it)).unwrap_or_default());
    old.iter()
        .chain(&new)
        .find(|it| !old.contains(it) || !new.contains(it))
        .map(|(what, _)| *what)
}

/// The privileged settings that an object has.
fn privileged(contents: &Contents, spec: &Spec) -> Vec<(&'static str, Value)> {
    let mut settings = match spec {
        Spec::Domain(it) => vec![
            ("the set of domains", json!(true)),
            ("spec.trustedSigners", json!(it.trusted_signers)),
            ("spec.encapsulation", json!(it.encapsulation)),
        ],
        Spec::Network(it) => vec![
            (
                "spec.dns.forwarders",
                json!(it.dns.as_ref().filter(|it| it.enabled).map(|it| &it.forwarders)),
            ),
            ("spec.multicastRate", json!(it.multicast_rate)),
        ],
        Spec::Endpoint(it) => vec![
            ("spec.allowedHosts", json!(it.allowed_hosts)),
            ("spec.container", json!(it.container)),
        ],
        Spec::Gateway(_) | Spec::FloatingIP(_) => vec![("gateways and floating IPs", json!(spec))],
        Spec::LoadBalancer(it) => {
            let external = it
                .addresses
                .iter()
                .filter(|address| contents.gateways.values().any(|it| it.pool_contains(**address)));
            vec![(
                "external addresses and their ports",
                external.map(|address| json!((address, &it.ports))).collect(),
            )]
        }
        Spec::Chain(it) => vec![(
            "timeBudget",
            it.steps
                .iter()
                .filter_map(|it| Some(json!((&it.function, it.time_budget?))))
                .collect(),
        )],
        Spec::Router(_) | Spec::SecurityPolicy(_) | Spec::Function(_) => Vec::new(),
    };
    settings.retain(|(_, value)| !value.is_null() && *value != json!([]));
    settings
}
