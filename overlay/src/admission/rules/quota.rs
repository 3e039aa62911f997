//! Checks a domain's size against its quota and the datapath's limits. A domain that is over a limit may make any
//! change that does not add to the excess.

use super::refusal::{Refusal, Rule};
use crate::admission::state::catalogue::Catalogue;
use crate::admission::state::contents::Contents;
use crate::compile::ruleset::Size;
use crate::object::policy::{self, Action, Traffic};
use crate::object::{Kind, Object, Spec};

/// A domain's use of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The key in the Domain's `quota`.
    pub resource: &'static str,
    /// The kind whose objects use it.
    pub kind: Kind,
    pub used: usize,
    pub limit: Option<u32>,
}

/// The use of each resource that admission limits.
#[must_use]
pub fn usage(contents: &Contents) -> [Usage; 5] {
    let quota = contents.spec.as_ref().map(|it| it.quota).unwrap_or_default();
    let unprotected = contents.policies.values().filter(|it| !it.protected);
    let rules = unprotected.map(|it| it.rules.all().count()).sum();
    let ports = contents.balancers.values().map(|it| it.ports.len()).sum();
    [
        ("networks", Kind::Network, contents.networks.len(), quota.networks),
        ("endpoints", Kind::Endpoint, contents.endpoints.size(), quota.endpoints),
        ("rules", Kind::SecurityPolicy, rules, quota.rules),
        (
            "loadBalancerPorts",
            Kind::LoadBalancer,
            ports,
            quota.load_balancer_ports,
        ),
        (
            "floatingIPs",
            Kind::FloatingIP,
            contents.floating_ips.len(),
            quota.floating_ips,
        ),
    ]
    .map(|(resource, kind, used, limit)| Usage {
        resource,
        kind,
        used,
        limit,
    })
}

/// Blames the last changed object of each kind that is over a limit.
pub(crate) fn check(
    before: &Contents,
    after: &Contents,
    part: &[(usize, &Object)],
    catalogue: &Catalogue,
) -> Vec<Refusal> {
    // Refusing a platform's isolation would leave its workloads open.
    let isolates = |(_, object): &(usize, &Object)| {
        let denies_all =
            |it: &policy::Rule| it.action == Action::Deny && it.peer.is_none() && it.traffic == Traffic::Any;
        matches!(&object.spec, Spec::SecurityPolicy(it) if it.rules.all().count() <= 2 && it.rules.all().all(denies_all))
    };
    let is_isolation = catalogue.may_isolate && part.iter().all(isolates);
    let last_changed = |kind| {
        let mut of_kind = part.iter().rev().filter(|(_, it)| it.kind() == kind);
        let is_new = |(_, it): &&(usize, &Object)| before.get(kind, &it.name).is_none();
        let differs = |(_, it): &&(usize, &Object)| before.get(kind, &it.name) != after.get(kind, &it.name);
        Some(of_kind.clone().find(is_new).or_else(|| of_kind.find(differs))?.0)
    };
    let exceeded = usage(before).into_iter().zip(usage(after)).filter_map(|(old, new)| {
        let limit = new
            .limit
            .filter(|limit| new.used > old.used.max(*limit as usize) && !is_isolation)?;
        let rule = Rule::QuotaExceeded {
            resource: new.resource,
            wanted: new.used,
            limit,
        };
        Some(Refusal::new(last_changed(new.kind)?, "", rule))
    });
    let oversized = last_changed(Kind::SecurityPolicy).and_then(|index| {
        let size = Size::of(after.policies.values());
        let grows_over = |limit: Size, measure: fn(&Contents) -> Size| {
            let new = (!size.is_within(limit)).then(|| measure(after))?;
            (!new.is_within(limit) && !new.is_within(measure(before))).then_some(Rule::TooManyRules {
                rules: new.rules,
                groups: new.groups,
            })
        };
        let all = |it: &Contents| Size::of(it.policies.values());
        let unprotected = |it: &Contents| Size::of(it.policies.values().filter(|it| !it.protected));
        let rule = grows_over(Size::MAX, all)
            .or_else(|| grows_over(Size::UNPROTECTED_MAX, unprotected).filter(|_| !is_isolation));
        let before_7 = || {
            catalogue
                .small_policies
                .then(|| grows_over(Size::MAX_BEFORE_7, all))?
                .map(|_| Rule::TooManyRulesBefore7)
        };
        Some(Refusal::new(index, "spec", rule.or_else(before_7)?))
    });
    exceeded.chain(oversized).collect()
}
