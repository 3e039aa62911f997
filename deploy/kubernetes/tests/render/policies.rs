//! NetworkPolicies.

use serde_json::{Value, json};

use super::{Model, Site, items, pod, read, yaml};

/// The tables that the tests with a real cluster use too.
#[test]
fn all_pairs_of_pods_follow_the_documented_tables() {
    let data = read("policies.json");
    assert!(items(&data["cases"]).count() >= 30);
    for case in items(&data["cases"]) {
        let mut site = Site::with_nodes();
        for it in items(&data["namespaces"]) {
            site.set(&json!({"kind": "Namespace", "metadata": it}));
        }
        let object = |it: &Value, labels: &Value| {
            let [namespace, name, node] = ["namespace", "name", "node"].map(|key| it[key].as_str().unwrap());
            pod(namespace, name, node, labels, &it["ports"])
        };
        // Policies that precede their pods must follow the pods' named ports.
        items(&case["policies"]).for_each(|it| site.set(&with_defaults(it.clone())));
        site.settle();
        items(&data["pods"]).for_each(|it| site.start(&object(it, &it["labels"]), &it["addresses"]));
        check(&site.model(), &data, case, &case["expected"]);
        let Some(relabel) = case.get("relabel") else { continue };
        for it in items(&data["pods"]) {
            site.set(&object(it, &patched(&it["labels"], &relabel["pods"][key(it)])));
        }
        for it in items(&data["namespaces"]) {
            let labels = patched(&it["labels"], &relabel["namespaces"][it["name"].as_str().unwrap()]);
            site.set(&json!({"kind": "Namespace", "metadata": {"name": it["name"], "labels": labels}}));
        }
        check(&site.model(), &data, case, &relabel["expected"]);
    }
}

fn check(model: &Model, data: &Value, case: &Value, expected: &Value) {
    for (port, (index, family)) in items(&data["ports"]).flat_map(|it| [(it, (0, 4)), (it, (1, 6))]) {
        let applies = |it: &&Value| {
            (it["ports"].is_null() || items(&it["ports"]).any(|it| it == port))
                && (it["family"].is_null() || it["family"] == family)
        };
        let table = &items(expected).find(applies).unwrap()["table"];
        for from in items(&data["pods"]) {
            let row = items(&data["pods"]).map(|to| {
                let [source, destination] = [from, to].map(|it| it["addresses"][index].as_str().unwrap());
                let connects = from == to || model.connects(source, destination, port.as_str().unwrap());
                if connects { '+' } else { '.' }
            });
            let wanted = table[key(from)].as_str().unwrap().replace(' ', "");
            assert_eq!(
                String::from_iter(row),
                wanted,
                "{}: {} to {port}, IPv{family}",
                case["name"],
                key(from)
            );
        }
    }
}

fn key(pod: &Value) -> String {
    format!(
        "{}/{}",
        pod["namespace"].as_str().unwrap(),
        pod["name"].as_str().unwrap()
    )
}

fn patched(labels: &Value, patch: &Value) -> Value {
    let mut labels = labels.as_object().cloned().unwrap_or_default();
    labels.extend(patch.as_object().cloned().unwrap_or_default());
    labels.retain(|_, it| !it.is_null());
    labels.into()
}

/// Adds what the API server does.
fn with_defaults(mut policy: Value) -> Value {
    policy["kind"] = "NetworkPolicy".into();
    if policy["spec"]["policyTypes"].is_null() {
        let has_egress = items(&policy["spec"]["egress"]).next().is_some();
        policy["spec"]["policyTypes"] = json!(["Ingress", "Egress"][..=usize::from(has_egress)]);
    }
    policy
}

fn policy(spec: Value) -> Value {
    with_defaults(json!({"metadata": {"namespace": "x", "name": "the.policy"}, "spec": spec}))
}

/// x/server is 10.244.0.11 on fab1, and x/client is 10.244.0.12 on fab2.
fn two_pods(server: &Value, client: &Value) -> Site {
    let mut site = Site::with_nodes();
    site.start(
        &pod("x", "server", "fab1", server, &json!([])),
        &json!(["10.244.0.11", "fd00:244::11"]),
    );
    site.start(&pod("x", "client", "fab2", client, &json!([])), &json!(["10.244.0.12"]));
    site
}

#[test]
fn an_ip_block_may_have_more_exceptions_than_a_rule() {
    let mut site = two_pods(&json!({}), &json!({}));
    let except = Vec::from_iter((0..200).step_by(2).map(|it| format!("198.51.100.{it}/32")));
    let to = json!([{"ipBlock": {"cidr": "0.0.0.0/0", "except": except}}]);
    site.set(&policy(json!({"podSelector": {}, "egress": [{"to": to}]})));
    let model = site.model();
    for number in 0..=255 {
        let connects = model.connects("10.244.0.12", &format!("198.51.100.{number}"), "tcp/80");
        assert_eq!(connects, number % 2 == 1 || number >= 200, "{number}");
    }
    assert!(model.connects("10.244.0.12", "198.18.0.1", "tcp/80"));
}

#[test]
fn only_its_own_node_reaches_an_isolated_pod() {
    let mut site = two_pods(&json!({}), &json!({}));
    let deny = policy(yaml("{podSelector: {}, policyTypes: [Ingress, Egress]}"));
    site.set(&deny);
    let model = site.model();
    for (source, destination, port, expected) in [
        ("10.244.9.1", "10.244.0.11", "tcp/80", true),
        ("10.244.9.2", "10.244.0.11", "tcp/80", false),
        // The clients of a node port. The node has no IPv6 address.
        ("fd00:244::9:1", "fd00:244::11", "tcp/80", false),
        ("192.0.2.1", "10.244.0.11", "tcp/80", false),
        ("10.244.0.11", "192.0.2.1", "tcp/10250", true),
        ("10.244.0.11", "192.0.2.1", "tcp/30080", false),
        ("10.244.0.11", "192.0.2.2", "tcp/10250", false),
    ] {
        assert_eq!(
            model.connects(source, destination, port),
            expected,
            "{source} {destination} {port}"
        );
    }
    let denied = model.paths("10.244.0.12", "10.244.0.11", "tcp/80");
    let deciding = denied[0]
        .steps
        .iter()
        .filter_map(|it| it.object.as_ref())
        .next_back()
        .unwrap();
    assert!(deciding.1.as_str().starts_with("x-the-policy-"), "{denied:?}");

    site.set(&policy(yaml(
        "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.9/24}}]}]}",
    )));
    assert!(site.model().connects("10.244.9.2", "10.244.0.11", "tcp/80"));
    site.update(&deny, true);
    assert!(site.model().connects("10.244.0.12", "10.244.0.11", "tcp/80"));
}

#[test]
fn a_label_cannot_move_a_pod_into_another_namespace() {
    let mut site = two_pods(&json!({}), &json!({}));
    let forged = json!({"kube.fabric/namespace": "x", "kube.fabric/node": "fab1.example.com"});
    site.start(
        &pod("y", "forger", "fab2", &forged, &json!([])),
        &json!(["10.244.0.13"]),
    );
    site.set(&policy(yaml(
        "{podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}",
    )));
    let model = site.model();
    assert!(model.connects("10.244.0.12", "10.244.0.11", "tcp/80"));
    assert!(!model.connects("10.244.0.13", "10.244.0.11", "tcp/80"));
}

#[test]
fn policies_and_pods_may_exceed_fabrics_limits() {
    let long = format!("{}.example.com/{}", "z".repeat(60), "key".repeat(20));
    let mut labels = Value::from_iter((0..40).map(|it| (format!("label-{it}"), "yes")));
    labels[&long] = "yes".into();
    let mut site = two_pods(&json!({}), &labels);
    for number in 0..200 {
        site.set(&json!({"kind": "Namespace", "metadata": {"name": format!("n{number}"), "labels": {"team": "a"}}}));
    }
    site.set(&json!({"kind": "Namespace", "metadata": {"name": "x", "labels": {"team": "a"}}}));
    let ports = Value::from_iter((1..=1100).map(|it| json!({"port": it * 2})));
    let peer =
        json!({"namespaceSelector": {"matchLabels": {"team": "a"}}, "podSelector": {"matchLabels": {&long: "yes"}}});
    site.set(&policy(
        json!({"podSelector": {}, "ingress": [{"from": [peer], "ports": ports}]}),
    ));
    let model = site.model();
    let connects = ["tcp/2", "tcp/2199", "tcp/2200"].map(|it| model.connects("10.244.0.12", "10.244.0.11", it));
    assert_eq!(connects, [true, false, true]);
    assert_eq!(site.problems(), "");

    let needs_all = labels
        .as_object()
        .unwrap()
        .iter()
        .map(|(key, value)| json!({"podSelector": {"matchLabels": {key: value}}}));
    site.set(&policy(
        json!({"podSelector": {}, "ingress": [{"from": Value::from_iter(needs_all)}]}),
    ));
    assert!(site.problems().contains("more of the pod's labels"));
    assert!(!site.model().connects("10.244.0.12", "198.51.100.1", "tcp/80"));
}

#[test]
fn a_named_port_of_an_egress_ip_block_is_reported() {
    let mut site = Site::with_nodes();
    site.set(&policy(yaml(
        "{podSelector: {}, egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8}}], ports: [{port: web}]}]}",
    )));
    assert!(site.problems().contains("needs port numbers"));
}

#[test]
fn policies_see_both_ends_of_a_connection_to_a_host_port() {
    let mut site = two_pods(&json!({}), &json!({"app": "client"}));
    let ports = json!([{"containerPort": 80, "hostPort": 8126}, {"containerPort": 81, "hostPort": 8127, "hostIP": "127.0.0.1"}]);
    let mut agent = pod("x", "agent", "fab2", &json!({"app": "agent"}), &ports);
    site.start(&agent, &json!(["10.244.0.13", "fd00:244::13"]));
    let servers =
        |site: &mut Site| ["10.244.0.11", "10.244.0.12"].map(|it| site.model().servers(it, "192.0.2.2", "tcp/8126"));
    let only_client = ["", "10.244.0.13:80"];
    for (spec, expected) in [
        (
            "{podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}}]}]}",
            only_client,
        ),
        (
            "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.0/24}}]}]}",
            ["", ""],
        ),
        ("{podSelector: {}, policyTypes: [Egress]}", ["", ""]),
    ] {
        site.set(&policy(yaml(spec)));
        assert_eq!(servers(&mut site), expected, "{spec}");
    }
    agent["status"] = json!({"phase": "Succeeded"});
    site.set(&agent);
    assert_eq!(servers(&mut site), ["", "192.0.2.2:8126"]);
}
