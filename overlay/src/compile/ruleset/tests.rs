use super::*;
use crate::manifest;
use crate::object::Spec;

fn policy(spec: &str) -> SecurityPolicySpec {
    let text = format!("{{kind: SecurityPolicy, domain: red, name: p, spec: {spec}}}");
    match manifest::parse("test", &text).unwrap().remove(0).object.spec {
        Spec::SecurityPolicy(spec) => spec,
        other => panic!("{other:?}"),
    }
}

fn valid_version(spec: &str) -> PolicyVersion {
    PolicyVersion::Says(policy(spec))
}

fn policies(named: &[(&str, &[PolicyVersion])]) -> BTreeMap<PolicyName, Vec<PolicyVersion>> {
    let policies = named
        .iter()
        .map(|(name, versions)| (name.parse().unwrap(), versions.to_vec()));
    policies.collect()
}

/// Formats each compiled rule as `policy i/n action direction`, where `i` indexes the policy's `n` concurrent versions.
fn summarize(policies: &BTreeMap<PolicyName, Vec<PolicyVersion>>) -> Vec<String> {
    let rules = Ruleset::of(policies).unwrap().rules;
    let line = |rule: &Rule| {
        let Rule {
            policy,
            version,
            versions,
            action,
            direction,
            ..
        } = rule;
        format!("{policy} {version}/{versions} {action:?} {direction:?}")
    };
    rules.iter().map(line).collect()
}

const ALLOW: &str = "{appliesTo: {}, ingress: [{action: allow}]}";

#[test]
fn unreadable_version_denies_all_at_top_priority() {
    let alone = policies(&[("p", &[PolicyVersion::Unreadable]), ("a", &[valid_version(ALLOW)])]);
    assert_eq!(
        summarize(&alone),
        ["p 0/1 Deny Ingress", "p 0/1 Deny Egress", "a 0/1 Allow Ingress"]
    );
    let beside = policies(&[("p", &[valid_version(ALLOW), PolicyVersion::Unreadable])]);
    assert_eq!(
        summarize(&beside),
        ["p 1/2 Deny Ingress", "p 1/2 Deny Egress", "p 0/2 Allow Ingress"]
    );
    let top = ALLOW.replace("appliesTo", "priority: 65535, appliesTo");
    let same = policies(&[("p", &[valid_version(&top), PolicyVersion::Unreadable])]);
    assert_eq!(
        summarize(&same),
        ["p 0/2 Allow Ingress", "p 1/2 Deny Ingress", "p 1/2 Deny Egress"]
    );
}

#[test]
fn edit_concurrent_with_deletion_allows_nothing() {
    let deleted = policies(&[("p", &[PolicyVersion::Deleted, valid_version(ALLOW)])]);
    assert_eq!(summarize(&deleted), ["p 1/2 Allow Ingress"]);
}

#[test]
fn too_many_rules_are_rejected() {
    let rules = |count: usize| vec!["{action: allow, protocol: tcp, ports: [1, 3, 5, 7]}"; count].join(", ");
    let policy = |count: usize| valid_version(&format!("{{appliesTo: {{}}, ingress: [{}]}}", rules(count)));
    let most = policies(&[("a", &[policy(128)]), ("b", &[policy(128)])]);
    assert_eq!(Ruleset::of(&most).unwrap().rules.len(), RULES_MAX);
    let more = policies(&[
        ("a", &[policy(128)]),
        ("b", &[policy(128)]),
        ("c", &[valid_version(ALLOW)]),
    ]);
    assert_eq!(Ruleset::of(&more).unwrap_err(), Size { groups: 0, rules: 1025 });
    let unreadable = policies(&[
        ("a", &[policy(128)]),
        ("b", &[policy(128)]),
        ("c", &[PolicyVersion::Unreadable]),
    ]);
    assert_eq!(Ruleset::of(&unreadable).unwrap_err(), Size { groups: 0, rules: 1026 });
}

#[test]
fn equal_selectors_are_one_group() {
    let selecting = |from: usize, to: usize| {
        let rules = (from..to).map(|n| format!("{{action: allow, from: {{selector: {{matchLabels: {{n: '{n}'}}}}}}}}"));
        valid_version(&format!(
            "{{appliesTo: {{}}, ingress: [{}]}}",
            rules.collect::<Vec<_>>().join(", ")
        ))
    };
    let most = policies(&[("a", &[selecting(0, 200)]), ("b", &[selecting(100, 256)])]);
    let ruleset = Ruleset::of(&most).unwrap();
    assert_eq!(ruleset.selectors.len(), GROUPS_MAX);
    let labels: Labels = serde_norway::from_str("{n: '150'}").unwrap();
    assert_eq!(ruleset.groups(&labels), BTreeSet::from([150]));
    let more = policies(&[("a", &[selecting(0, 200)]), ("b", &[selecting(100, 257)])]);
    assert_eq!(
        Ruleset::of(&more).unwrap_err(),
        Size {
            groups: 257,
            rules: 357
        }
    );
}

#[test]
fn computed_size_matches_compiled_rules() {
    for spec in [
        ALLOW,
        "{appliesTo: {matchLabels: {a: b}}, ingress: [{action: deny, from: {cidrs: []}}], egress: [{action: deny, to: {cidrs: [10.0.0.0/8, 'fd00::/8']}, protocol: tcp, ports: [1, 3-9]}]}",
        "{appliesTo: {}, ingress: [{action: audit, from: {selector: {}}, protocol: icmp}, {action: audit, from: {selector: {}}, protocol: 47}]}",
    ] {
        let one = policies(&[("p", &[valid_version(spec)])]);
        let ruleset = Ruleset::of(&one).unwrap();
        let size = Size {
            groups: ruleset.selectors.len(),
            rules: ruleset.rules.len(),
        };
        assert_eq!(Size::of([&policy(spec)]), size, "{spec}");
    }
}
