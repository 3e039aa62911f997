//! Compiles a domain's default policy and rules, and reports the policies' conditions.

use std::collections::BTreeMap;

use super::ruleset::{Ruleset, Selectors, Size};
use crate::forwarding::Rule;
use crate::forwarding::condition::{Cause, Report};
use crate::object::Kind;
use crate::object::definition::Definition as _;
use crate::object::kinds::domain::DefaultPolicy;
use crate::object::policy::FENCE;
use crate::types::name::PolicyName;
use crate::view::{PolicyVersion, View};

/// What the compilation of endpoints needs to know of the policies.
#[derive(Debug)]
pub(crate) struct Policies {
    pub(crate) default: DefaultPolicy,
    pub(crate) selectors: Selectors,
    pub(crate) report: Report,
}

/// Compiles the policies and their rules. If the rules exceed the limits, all traffic is denied.
pub(crate) fn compile(view: &View, policies: &BTreeMap<PolicyName, Vec<PolicyVersion>>) -> (Policies, Vec<Rule>) {
    let mut report = Report::default();
    for (name, versions) in policies {
        if name.as_str() == FENCE {
            report.add(Kind::Domain, view.domain.as_str(), &Cause::ApplyUnfinished);
        }
        if versions.len() > 1 {
            report.policy(name, &Cause::PolicyConflict(versions.len()));
        }
        let sets = versions.iter().flat_map(|version| match version {
            PolicyVersion::Says(spec) => spec.references(),
            PolicyVersion::Deleted | PolicyVersion::Unreadable => Vec::new(),
        });
        for (_, set) in sets.filter(|(_, set)| !view.address_sets.contains_key(*set)) {
            report.policy(name, &Cause::NoAddressSet(set.clone()));
        }
        if versions.contains(&PolicyVersion::Unreadable) {
            report.policy(name, &Cause::PolicyUnreadable);
        }
    }
    for ((kind, name), why) in view
        .unreadable
        .iter()
        .filter(|((kind, _), _)| *kind == Kind::SecurityPolicy)
    {
        report.add(*kind, name, &Cause::Unreadable(why.clone()));
    }
    let (default, Ruleset { rules, selectors }) = match Ruleset::of(policies, &view.address_sets) {
        Ok(ruleset) => (view.spec.default_policy, ruleset),
        Err(Size { rules, groups }) => {
            report.add(
                Kind::Domain,
                view.domain.as_str(),
                &Cause::TooManyRules { rules, groups },
            );
            (DefaultPolicy::Deny, Ruleset::default())
        }
    };
    (
        Policies {
            default,
            selectors,
            report,
        },
        rules,
    )
}
