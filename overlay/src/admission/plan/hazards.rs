//! Valid changes that cut off traffic through chains or lose data, and so deserve a warning.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use membership::id::Label;

use crate::admission::state::contents::Contents;
use crate::admission::{Change, Outcome};
use crate::object::chain::{ChainDirection, ChainSpec, STEPS_MAX};
use crate::object::kinds::policy::SelectorIndex;
use crate::object::{Kind, Spec};
use crate::types::prefix_index::PrefixIndex;

/// One message for each hazard.
#[must_use]
pub fn of(before: &Contents, changes: &[Change]) -> Vec<String> {
    let (mut chains, mut functions) = (
        BTreeMap::from_iter(&before.chains),
        BTreeMap::from_iter(&before.functions),
    );
    let (mut endpoints, mut domain, mut warnings) = (BTreeMap::new(), None, Vec::new());
    let (mut changes_chain, mut inner_addresses) = (false, Vec::new());
    let mut balancers = Vec::new();
    let known_ports = before.chains.values().flat_map(ports).collect();
    for Change { object, .. } in changes.iter().filter(|it| it.outcome != Outcome::Unchanged) {
        match &object.spec {
            Spec::Domain(spec) => domain = Some(spec),
            Spec::Function(spec) => _ = functions.insert(&object.name, spec),
            Spec::Endpoint(spec) => _ = endpoints.insert(&object.name, spec),
            Spec::Chain(spec) => {
                changes_chain = true;
                chains.insert(&object.name, spec);
                warnings.extend(taken_ports(before, &known_ports, spec));
            }
            Spec::LoadBalancer(spec) => balancers.push(spec),
            Spec::FloatingIP(spec) => inner_addresses.extend(spec.inner_address.map(|it| (&object.name, it))),
            _ => {}
        }
    }
    let all = endpoints.values().copied().chain(before.endpoints.values());
    let usable = all.take_while(|_| !inner_addresses.is_empty()).flat_map(|it| {
        let own = it.addresses.iter().map(|address| IpNet::from(*address));
        own.chain(it.allowed_addresses.iter().map(|it| it.net()))
    });
    let usable = PrefixIndex::from_iter(usable.map(|prefix| (prefix, ())));
    for (name, address) in inner_addresses {
        let mut balancers = balancers.iter().copied().chain(before.balancers.values());
        if usable.overlapping(address).next().is_none() && !balancers.any(|spec| spec.addresses.contains(&address)) {
            warnings.push(format!(
                "no endpoint lists {address}, the innerAddress of FloatingIP {name}"
            ));
        }
    }
    if before
        .spec
        .as_ref()
        .zip(domain)
        .is_some_and(|(old, new)| old.traffic_history.is_some() && new.traffic_history.is_none())
    {
        warnings.push("its traffic history is deleted unless trafficHistory is set again within a day".into());
    }
    for (name, function) in functions {
        if domain.is_some_and(|it| !it.trusted_signers.contains(&function.signer)) {
            warnings.push(format!(
                "trustedSigners lacks the signer of function {name}, so its steps apply their fail mode"
            ));
        }
    }
    let unchanged = before
        .endpoints
        .iter()
        .take_while(|_| changes_chain)
        .filter(|(name, _)| !endpoints.contains_key(name));
    let (mut checked, chains) = (BTreeSet::new(), Vec::from_iter(chains.into_values()));
    let index = SelectorIndex::from_iter(chains.iter().map(|it| &it.applies_to));
    let overlong = endpoints
        .iter()
        .map(|(name, spec)| (*name, *spec))
        .chain(unchanged)
        .filter(|(_, it)| checked.insert(&it.labels))
        .find(|(_, endpoint)| {
            [ChainDirection::Egress, ChainDirection::Ingress]
                .iter()
                .any(|opposite| {
                    let passed = index.matching(&endpoint.labels).map(|at| chains[at]);
                    let passed = passed.filter(|it| it.direction != *opposite);
                    passed.map(|it| it.steps.len()).sum::<usize>() > STEPS_MAX
                })
        });
    warnings.extend(overlong.map(|(name, _)| {
        format!(
            "endpoint {name} has more than {STEPS_MAX} chain steps in one direction, so those connections are dropped"
        )
    }));
    warnings
}

/// A warning if appliance ports become ordinary endpoints, because the appliance would then bridge them into a loop.
#[must_use]
pub fn released_ports(before: &Contents, changes: &[Change], deleted: &[(Kind, Label)]) -> Option<String> {
    let mut chains = BTreeMap::from_iter(&before.chains);
    chains.extend(changes.iter().filter_map(|it| match &it.object.spec {
        Spec::Chain(spec) => Some((&it.object.name, spec)),
        _ => None,
    }));
    let deleted = BTreeSet::from_iter(deleted.iter().map(|(kind, name)| (*kind, name.as_str())));
    let stays = |kind, name: &Label| !deleted.contains(&(kind, name.as_str()));
    let kept = chains.into_iter().filter(|(name, _)| stays(Kind::Chain, name));
    let kept = BTreeSet::from_iter(kept.flat_map(|(_, it)| ports(it)));
    let all = BTreeSet::from_iter(before.chains.values().flat_map(ports));
    let released = Vec::from_iter(
        all.difference(&kept)
            .filter(|it| stays(Kind::Endpoint, it))
            .map(Label::as_str),
    );
    (!released.is_empty()).then(|| {
        format!(
            "{} become ordinary endpoints; detach them, or the appliance's bridge may form a loop",
            released.join(", ")
        )
    })
}

fn ports(chain: &ChainSpec) -> BTreeSet<Label> {
    chain
        .steps
        .iter()
        .flat_map(|step| step.appliance_ports())
        .cloned()
        .collect()
}

/// Existing endpoints that a chain turns into appliance ports.
fn taken_ports(before: &Contents, known: &BTreeSet<Label>, chain: &ChainSpec) -> Vec<String> {
    ports(chain)
        .difference(known)
        .filter(|name| before.endpoints.contains_key(*name))
        .map(|name| format!("endpoint {name} becomes an appliance port, and carries only the chain's traffic"))
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::admission::admit;
    use crate::admission::catalogue::Catalogue;
    use crate::admission::tests::{RED, apply, objects};

    fn chain(name: &str, step: &str, count: usize) -> String {
        format!(
            "{{kind: Chain, domain: red, name: {name}, spec: {{appliesTo: {{}}, steps: [{}]}}}}",
            vec![step; count].join(", ")
        )
    }

    #[test]
    fn overlong_chains_and_taken_endpoints_warn() {
        let (mut catalogue, red) = (Catalogue::default(), "red".parse().unwrap());
        let limit = "{function: builtin/rate-limit, config: {bitsPerSecond: 1000000}}";
        apply(&mut catalogue, 1, RED);
        apply(&mut catalogue, 2, &chain("one", limit, 5));
        let warnings = |text: &str| {
            let changes = admit(&catalogue, &objects(text)).remove(&red).unwrap().unwrap();
            super::of(catalogue.domain(&red).unwrap(), &changes).join("; ")
        };
        assert_eq!(warnings(&chain("two", limit, 3)), "");
        assert_eq!(warnings(&chain("one", limit, 8)), "");
        assert!(warnings(&chain("two", limit, 4)).starts_with("endpoint web has more than 8"));
        let appliance = chain("two", "{appliance: {instances: [{in: web, out: new}]}}", 1);
        assert_eq!(
            warnings(&(appliance + "\n---\n{kind: Endpoint, domain: red, name: new, spec: {network: lan}}")),
            "endpoint web becomes an appliance port, and carries only the chain's traffic"
        );
    }

    #[test]
    fn deleting_a_chain_warns_of_appliance_ports_that_stay() {
        let (mut catalogue, label) = (Catalogue::default(), |text: &str| text.parse().unwrap());
        apply(&mut catalogue, 1, RED);
        apply(
            &mut catalogue,
            2,
            "{kind: Endpoint, domain: red, name: new, spec: {network: lan}}",
        );
        apply(
            &mut catalogue,
            3,
            &chain("fw", "{appliance: {instances: [{in: web, out: new}]}}", 1),
        );
        let all = [
            (super::Kind::Chain, label("fw")),
            (super::Kind::Endpoint, label("web")),
            (super::Kind::Endpoint, label("new")),
        ];
        let warning = |count| super::released_ports(catalogue.domain(&label("red")).unwrap(), &[], &all[..count]);
        assert!(warning(1).unwrap().starts_with("new, web become ordinary"));
        assert_eq!((warning(0), warning(3)), (None, None));
    }
}
