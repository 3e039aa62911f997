//! Compiles a domain's default policy and rules, and reports the policies' conditions.

use super::ruleset::Ruleset;
use crate::forwarding::condition::{Cause, Report};
use crate::object::Kind;
use crate::object::kinds::domain::DefaultPolicy;
use crate::object::policy::FENCE;
use crate::view::{PolicyVersion, View};

/// Returns the default policy and the rules. If the rules exceed the limits, all traffic is denied.
pub(crate) fn compile<'a>(view: &'a View, report: &mut Report) -> (DefaultPolicy, Ruleset<'a>) {
    for (name, versions) in &view.policies {
        if name.as_str() == FENCE {
            report.add(Kind::Domain, view.domain.as_str(), &Cause::ApplyUnfinished);
        }
        if versions.len() > 1 {
            report.policy(name, &Cause::PolicyConflict(versions.len()));
        }
        if versions.contains(&PolicyVersion::Unreadable) {
            report.policy(name, &Cause::PolicyUnreadable);
        }
    }
    match Ruleset::of(&view.policies) {
        Ok(ruleset) => (view.spec.default_policy, ruleset),
        Err(size) => {
            let (rules, groups) = (size.rules, size.groups);
            report.add(
                Kind::Domain,
                view.domain.as_str(),
                &Cause::TooManyRules { rules, groups },
            );
            (DefaultPolicy::Deny, Ruleset::default())
        }
    }
}
