//! Proposals and replays of traffic histories.

use overlay::admission::admit;
use overlay::catalogue::Catalogue;
use overlay::manifest;
use overlay::object::Spec;
use overlay::object::policy::Rules;
use overlay::traffic::{
    Builder, Connection, End, Evidence, Format, History, Proposal, Record, Replay, Workload, propose,
};
use overlay::view::{PolicyVersion, View};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use crate::lab::Input;

fn open_domain() -> View {
    let input = "{domain: shop, hosts: {}, objects: [
        {stamp: 1, kind: Domain, name: shop, spec: {defaultPolicy: allow, trafficHistory: 2w}},
        {stamp: 1, kind: Network, domain: shop, name: lan, spec: {subnets: [10.0.0.0/24]}}]}";
    crate::view(&Input::read(input)).unwrap()
}

/// Each line is `CLIENT SERVER PROTOCOL PORT [NAME]`. An end is `APP[/NAMESPACE]`, `ADDRESS`, or `APP@ADDRESS` for a next hop.
fn history(lines: impl IntoIterator<Item = impl AsRef<str>>) -> History {
    let mut builder = Builder::default();
    for line in lines {
        let words = Vec::from_iter(line.as_ref().split(' '));
        let [client, server] = [words[0], words[1]].map(|text| {
            let (app, address) = text.split_once('@').unwrap_or((text, "10.0.0.5"));
            let labels = match app.split_once('/') {
                Some((app, namespace)) => json!({"app": app, "kube.fabric/namespace": namespace}),
                None if app == "-" => json!({}),
                None => json!({"app": app}),
            };
            let outside = text.parse().ok();
            let workload = || Workload {
                endpoint: "gone".parse().ok(),
                labels: serde_json::from_value(labels).unwrap(),
            };
            End {
                workload: outside.is_none().then(|| builder.workload(workload())),
                address: outside.unwrap_or(address.parse().unwrap()),
                owns_address: outside.is_none() && app == text,
                is_filtered: outside.is_none(),
            }
        });
        let dns_name = words.get(4).map(|name| builder.dns_name(name.to_string()));
        let connection = Connection {
            protocol: words[2].parse().unwrap(),
            port: words[3].parse().unwrap(),
            dns_name,
            client,
            server,
        };
        builder.records.push(Record {
            connection,
            evidence: Evidence::Confirmed,
            first_seen: 0,
            last_seen: 0,
        });
    }
    builder.finish()
}

/// The domain after the proposal's text has been parsed and admitted.
fn applied(proposal: &Proposal) -> View {
    let documents = manifest::parse("proposal", &proposal.yaml()).unwrap();
    let objects = Vec::from_iter(documents.into_iter().map(|document| document.object));
    let mut view = open_domain();
    for change in admit(&Catalogue::default(), &objects)
        .remove(&view.domain)
        .unwrap()
        .unwrap()
    {
        match change.object.spec {
            Spec::Domain(spec) => view.spec = spec,
            Spec::SecurityPolicy(spec) => drop(
                view.policies
                    .insert(change.object.name, vec![PolicyVersion::Says(spec)]),
            ),
            other => panic!("{other:?}"),
        }
    }
    view
}

fn allows_all(view: &View, history: &History) -> bool {
    let replay = Replay::new(view, history);
    history.records.iter().all(|record| replay.allows(record.connection))
}

fn proposed(history: &History) -> Proposal {
    propose(&open_domain(), history, &["app"], Format::Fabric).unwrap()
}

/// Series of records in which the number at each `#` counts up, so that some lists are widened.
fn series() -> impl Strategy<Value = Vec<String>> {
    let pick = |words: &'static str| prop::sample::select(Vec::from_iter(words.split(',')));
    let ends = || pick("web,Web,no,1.0,-,unlabelled,fw@9.9.9.#,9.9.9.1,9.9.9.#,9.9.#.1,10.#.0.9,2001:db8:#::1");
    let services = pick("6 80,6 81,6 443,17 53,17 20#,6 2#0,132 9,1 2048,58 32768,47 0");
    (
        ends(),
        ends(),
        services,
        pick(",, a.example.org, x#.example.org, a.x#.example.org, x#.co.uk"),
        prop::sample::select(&[1, 3, 20, 70][..]),
    )
        .prop_map(|(client, server, service, name, count)| {
            let line = format!("{client} {server} {service}{name}");
            (0..count)
                .map(|number| line.replace('#', &number.to_string()))
                .collect()
        })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn proposal_allows_every_record_and_needs_every_rule(series in prop::collection::vec(series(), 0..12)) {
        let history = history(series.concat().into_iter().chain(["web db 6 80".into()]));
        let view = applied(&proposed(&history));
        prop_assert!(allows_all(&view, &history) && Replay::new(&view, &history).unused_rules().is_empty());
        for (name, versions) in &view.policies {
            let [PolicyVersion::Says(spec)] = &versions[..] else { unreachable!() };
            let lists = [spec.rules.ingress().to_vec(), spec.rules.egress().to_vec()];
            for (list, index) in (0..2).flat_map(|list| (0..lists[list].len()).map(move |index| (list, index))) {
                let (mut view, mut spec, mut lists) = (view.clone(), spec.clone(), lists.clone());
                let removed = lists[list].remove(index);
                let [ingress, egress] = lists;
                spec.rules = Rules::new(ingress, egress).unwrap();
                view.policies.insert(name.clone(), vec![PolicyVersion::Says(spec)]);
                prop_assert!(!allows_all(&view, &history), "{name} does not need {removed:?}");
            }
        }
    }
}

#[test]
fn public_clients_and_many_names_become_one_rule_each() {
    let lines = (20..40).flat_map(|it| {
        [
            format!("{it}.0.0.1 web 6 80"),
            format!("{it}.0.0.2 web 6 443"),
            format!("web 9.9.9.9 6 443 {it}.example.org"),
        ]
    });
    let proposal = proposed(&history(lines));
    let expected = r#"kind: Domain
name: shop
spec:
  defaultPolicy: deny
  trafficHistory: "14d"
---
kind: SecurityPolicy
domain: shop
name: allow-web
spec:
  appliesTo: { matchLabels: { app: web } }
  ingress:
    - { action: allow, from: { cidrs: [0.0.0.0/0], except: [10.0.0.0/24] }, protocol: tcp, ports: [80, 443] }
  egress:
    - { action: allow, to: { dnsNames: ["*.example.org"] }, protocol: tcp, ports: [443] }
"#;
    assert_eq!((&*proposal.yaml(), proposal.warnings.len()), (expected, 2));
}

#[test]
fn large_policy_is_split() {
    let history = history((0..400).map(|number| format!("monitor app{number} 6 9100")));
    assert!(allows_all(&applied(&proposed(&history)), &history));
}

#[test]
fn pods_get_network_policies() {
    let history = history([
        "web/shop dns/system 17 53",
        "vm web/shop 6 80",
        "vm web/shop 6 81",
        "vm web/shop 1 2048",
    ]);
    let proposal = propose(
        &open_domain(),
        &history,
        &["app"],
        Format::Kubernetes {
            namespace: Some("shop"),
        },
    )
    .unwrap();
    let expected = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: allow-web-shop, namespace: shop }
spec:
  podSelector: { matchLabels: { app: web } }
  policyTypes: [Ingress, Egress]
  ingress:
    - { from: [{ ipBlock: { cidr: 10.0.0.5/32 } }], ports: [{ protocol: TCP, port: 80, endPort: 81 }] }
  egress:
    - { to: [{ podSelector: { matchLabels: { app: dns } }, namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: system } } }], \
ports: [{ protocol: UDP, port: 53 }] }
";
    assert_eq!((&*proposal.yaml(), proposal.warnings.len()), (expected, 1));
}

#[test]
fn rule_with_a_missing_address_set_fails_closed() {
    for rules in [
        "{action: allow, to: {addressSets: [gone]}}",
        "{action: deny, to: {addressSets: [gone]}}, {action: allow}",
    ] {
        let input = format!(
            "{{domain: shop, hosts: {{}}, objects: [{{stamp: 1, kind: Domain, name: shop}},
            {{stamp: 1, kind: SecurityPolicy, domain: shop, name: out, spec: {{appliesTo: {{}}, egress: [{rules}]}}}}]}}"
        );
        assert!(!allows_all(
            &crate::view(&Input::read(&input)).unwrap(),
            &history(["web 9.9.9.9 6 80"])
        ));
    }
}
