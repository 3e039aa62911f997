//! Valid changes that cut off traffic through chains, and so deserve a warning.

use std::collections::{BTreeMap, BTreeSet};

use super::contents::Contents;
use super::{Change, Outcome};
use crate::object::Spec;
use crate::object::chain::{ChainDirection, ChainSpec, STEPS_MAX};

/// One message for each hazard.
#[must_use]
pub fn of(before: &Contents, changes: &[Change]) -> Vec<String> {
    let (mut chains, mut functions) = (
        BTreeMap::from_iter(&before.chains),
        BTreeMap::from_iter(&before.functions),
    );
    let (mut endpoints, mut domain, mut warnings) = (BTreeMap::new(), None, Vec::new());
    let mut changes_chain = false;
    for Change { object, .. } in changes.iter().filter(|it| it.outcome != Outcome::Unchanged) {
        match &object.spec {
            Spec::Domain(spec) => domain = Some(spec),
            Spec::Function(spec) => _ = functions.insert(&object.name, spec),
            Spec::Endpoint(spec) => _ = endpoints.insert(&object.name, spec),
            Spec::Chain(spec) => {
                changes_chain = true;
                chains.insert(&object.name, spec);
                warnings.extend(taken_ports(before, spec));
            }
            _ => {}
        }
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
    let overlong = endpoints
        .iter()
        .map(|(name, spec)| (*name, *spec))
        .chain(unchanged)
        .find(|(_, endpoint)| {
            [ChainDirection::Egress, ChainDirection::Ingress]
                .iter()
                .any(|opposite| {
                    let passed = chains
                        .values()
                        .filter(|it| it.direction != *opposite && it.applies_to.selects(&endpoint.labels));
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

/// Existing endpoints that a chain turns into appliance ports.
fn taken_ports(before: &Contents, chain: &ChainSpec) -> Vec<String> {
    let ports = |it: &ChainSpec| {
        it.steps
            .iter()
            .flat_map(|step| step.appliance_ports())
            .cloned()
            .collect::<BTreeSet<_>>()
    };
    let known = before.chains.values().flat_map(ports).collect();
    ports(chain)
        .difference(&known)
        .filter(|name| before.endpoints.contains_key(*name))
        .map(|name| format!("endpoint {name} becomes an appliance port, and carries only the chain's traffic"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::admit;
    use super::super::catalogue::Catalogue;
    use super::super::tests::{RED, apply, objects};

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
}
