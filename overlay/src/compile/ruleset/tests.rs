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
    let rules = Ruleset::of(policies, &AddressSets::new()).unwrap().rules;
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
    let top = ALLOW.replace("appliesTo", "protected: true, priority: 65535, appliesTo");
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
    let cidrs = Vec::from_iter((0..64).map(|it| format!("10.0.0.{it}"))).join(", ");
    let rule = format!("{{action: allow, from: {{cidrs: [{cidrs}]}}, protocol: tcp, ports: [1, 3, 5, 7]}}");
    let half = valid_version(&format!(
        "{{appliesTo: {{}}, ingress: [{}]}}",
        vec![rule; 256].join(", ")
    ));
    let with = |more: PolicyVersion| {
        policies(&[
            ("a", std::slice::from_ref(&half)),
            ("b", std::slice::from_ref(&half)),
            ("c", &[more]),
        ])
    };
    assert_eq!(
        Ruleset::of(&with(PolicyVersion::Deleted), &AddressSets::new())
            .unwrap()
            .rules
            .len(),
        RULES_MAX
    );
    for (more, rules) in [
        (valid_version(ALLOW), RULES_MAX + 1),
        (PolicyVersion::Unreadable, RULES_MAX + 2),
    ] {
        assert_eq!(
            Ruleset::of(&with(more), &AddressSets::new()).unwrap_err(),
            Size { groups: 0, rules }
        );
    }
}

#[test]
fn protected_policies_come_first() {
    let with = |fields: &str| valid_version(&ALLOW.replace("appliesTo", &format!("{fields}, appliesTo")));
    let all = policies(&[
        ("a", &[with("priority: 65535")]),
        ("b", &[with("priority: 0, protected: true")]),
        ("c", &[with("protected: true")]),
    ]);
    assert_eq!(
        summarize(&all),
        ["c 0/1 Allow Ingress", "b 0/1 Allow Ingress", "a 0/1 Allow Ingress"]
    );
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
    let ruleset = Ruleset::of(&most, &AddressSets::new()).unwrap();
    let groups = |labels| ruleset.selectors.groups(&serde_norway::from_str(labels).unwrap());
    assert_eq!(
        (groups("{n: '150'}"), groups("{n: '255'}")),
        ([150].into(), [255].into())
    );
}

#[test]
fn computed_size_matches_compiled_rules() {
    for spec in [
        ALLOW,
        "{appliesTo: {matchLabels: {a: b}}, ingress: [{action: deny, from: {cidrs: []}}], egress: [{action: deny, to: {cidrs: [10.0.0.0/8, 'fd00::/8']}, protocol: tcp, ports: [1, 3-9]}]}",
        "{appliesTo: {}, egress: [{action: reject, to: {cidrs: [10.0.0.0/8], except: [10.1.0.0/16]}}]}",
        "{appliesTo: {}, ingress: [{action: audit, from: {selector: {}}, protocol: icmp}, {action: audit, from: {selector: {}}, protocol: 47}]}",
    ] {
        let one = policies(&[("p", &[valid_version(spec)])]);
        let mut ruleset = Ruleset::of(&one, &AddressSets::new()).unwrap();
        let size = Size {
            groups: usize::from(ruleset.selectors.add(&Selector::default())),
            rules: ruleset.rules.len(),
        };
        assert_eq!(Size::of([&policy(spec)]), size, "{spec}");
    }
}
