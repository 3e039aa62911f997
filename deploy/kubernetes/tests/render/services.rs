//! Services.

use serde_json::{Value, json};

use super::{Site, items, pod, read, yaml};

const CLIENT: &str = "10.244.0.10";
const OUTSIDE: &str = "198.51.100.7";

/// Pods at 10.244.0.10 to 10.244.0.13.
fn site() -> Site {
    let mut site = Site::with_nodes();
    for number in 10..14 {
        let addresses = json!([format!("10.244.0.{number}"), format!("fd00:244::{number}")]);
        site.start(
            &pod("x", &format!("p{number}"), "fab1", &json!({}), &json!([])),
            &addresses,
        );
    }
    site
}

fn service(name: &str, number: u8, extra: &str) -> Value {
    let mut spec = yaml(&format!(
        "{{clusterIPs: [10.96.0.{number}], ports: [{{name: http, port: 80}}]}}"
    ));
    spec.as_object_mut()
        .unwrap()
        .extend(yaml(extra).as_object().cloned().unwrap());
    json!({"kind": "Service", "metadata": {"namespace": "x", "name": name}, "spec": spec})
}

fn slice(name: &str, ports: &str, endpoints: &str) -> Value {
    json!({
        "kind": "EndpointSlice",
        "metadata": {"namespace": "x", "name": name, "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": if endpoints.contains("::") { "IPv6" } else { "IPv4" },
        "ports": yaml(ports),
        "endpoints": yaml(endpoints),
    })
}

#[test]
fn recorded_services_lead_to_their_ready_backends() {
    let (mut site, recorded) = (Site::new(), read("recorded.json"));
    let of = |kind: &'static str| items(&recorded["items"]).filter(move |it| it["kind"] == kind);
    for object in items(&recorded["items"]) {
        let addresses = Value::from_iter(items(&object["status"]["podIPs"]).map(|it| it["ip"].clone()));
        if object["kind"] == "Pod" {
            site.start(object, &addresses)
        } else {
            site.set(object)
        }
    }
    let (model, mut checked) = (site.model(), 0);
    for slice in of("EndpointSlice") {
        let (metadata, is_ipv6) = (&slice["metadata"], slice["addressType"] == "IPv6");
        let name = (
            &metadata["namespace"],
            &metadata["labels"]["kubernetes.io/service-name"],
        );
        let service = of("Service")
            .find(|it| (&it["metadata"]["namespace"], &it["metadata"]["name"]) == name)
            .unwrap();
        let mut addresses = items(&service["spec"]["clusterIPs"]).filter_map(Value::as_str);
        let Some(address) = addresses.find(|it| *it != "None" && it.contains(':') == is_ipv6) else {
            continue;
        };
        for port in items(&service["spec"]["ports"]) {
            let target = items(&slice["ports"])
                .find(|it| it["name"].as_str().unwrap_or("") == port["name"].as_str().unwrap_or(""));
            let port = format!("{}/{}", port["protocol"].as_str().unwrap().to_lowercase(), port["port"]);
            let paths = model.paths(if is_ipv6 { "fd00:244::9:2" } else { "10.244.9.2" }, address, &port);
            let mut found = Vec::from_iter(
                paths
                    .iter()
                    .filter(|it| it.reason.is_none())
                    .map(|it| (json!(it.tuple.destination.ip()), json!(it.tuple.destination.port()))),
            );
            let ready = items(&slice["endpoints"]).filter(|it| it["conditions"]["ready"] == true);
            let mut wanted =
                Vec::from_iter(ready.map(|it| (it["addresses"][0].clone(), target.unwrap()["port"].clone())));
            [&mut found, &mut wanted]
                .into_iter()
                .for_each(|it| it.sort_by_key(|it| it.0.to_string()));
            assert_eq!(found, wanted, "{name:?} {port}");
            checked += wanted.len();
        }
    }
    assert!(checked >= 3, "{checked}");
}

#[test]
fn terminating_backends_serve_only_while_none_is_ready() {
    let mut site = site();
    site.set(&service("web", 1, "{}"));
    let others = "{addresses: [10.244.0.12], conditions: {ready: false, serving: true, terminating: true}},
                  {addresses: [10.244.0.13], conditions: {ready: false, serving: false, terminating: true}}";
    for (conditions, expected) in [("{}", "10.244.0.11:8080"), ("{ready: false}", "10.244.0.12:8080")] {
        let endpoints = format!("[{{addresses: [10.244.0.11], conditions: {conditions}}}, {others}]");
        site.set(&slice("a", "[{name: http, port: 8080}]", &endpoints));
        assert_eq!(site.model().servers(CLIENT, "10.96.0.1", "tcp/80"), expected);
    }
    site.update(&slice("a", "[]", "[]"), true);
    assert_eq!(
        site.model().paths(CLIENT, "10.96.0.1", "tcp/80")[0].reason,
        Some("no_backend")
    );
}

/// A backend's host may get a connection before the change that adds the backend.
#[test]
fn a_service_has_its_target_port_before_its_first_backend() {
    let mut site = site();
    site.set(&service("web", 1, "{ports: [{port: 80, targetPort: 8080}]}"));
    site.settle();
    let ports = site.objects.values().flat_map(|object| items(&object["spec"]["ports"]));
    assert_eq!(Vec::from_iter(ports.map(|port| &port["targetPort"])), [8080]);
}

#[test]
fn a_local_service_leads_to_the_clients_own_node() {
    const REMOTE: &str = "10.244.0.20";
    let mut site = site();
    site.start(&pod("x", "remote", "fab2", &json!({}), &json!([])), &json!([REMOTE]));
    site.set(&service("web", 1, "{type: LoadBalancer, internalTrafficPolicy: Local}"));
    let terminating = "{ready: false, serving: true, terminating: true}";
    for (conditions, expected) in [
        ("{}", "10.244.0.11:80"),
        (terminating, "10.244.0.11:80"),
        ("{ready: false}", ""),
    ] {
        let endpoints = format!(
            "[{{addresses: [10.244.0.11], nodeName: fab1, conditions: {conditions}}}, {{addresses: [{REMOTE}], nodeName: fab2}}]"
        );
        site.set(&slice("a", "[{name: http, port: 80}]", &endpoints));
        let model = site.model();
        assert_eq!(model.servers(CLIENT, "10.96.0.1", "tcp/80"), expected, "{conditions}");
        assert_eq!(model.servers("10.244.9.2", "10.96.0.1", "tcp/80"), "10.244.0.20:80");
        let external = model.servers(OUTSIDE, "203.0.113.17", "tcp/80");
        assert_eq!(external, format!("{expected} 10.244.0.20:80").trim());
    }
    assert_eq!(site.problems(), "");
}

#[test]
fn each_port_and_family_has_its_own_backends() {
    let mut site = site();
    let ports = "[{name: http, port: 80, nodePort: 30080}, {name: dns, port: 53, protocol: UDP}]";
    site.set(&service(
        "web",
        1,
        &format!("{{clusterIPs: ['fd00:96::1', 10.96.0.1], ports: {ports}}}"),
    ));
    site.set(&slice(
        "a",
        "[{name: http, port: 8080}]",
        "[{addresses: [10.244.0.11]}, {addresses: [192.0.2.2]}]",
    ));
    site.set(&slice(
        "b",
        "[{name: http, port: 8080}]",
        "[{addresses: ['fd00:244::12']}]",
    ));
    site.set(&slice("c", "[{name: dns, port: 5353}]", "[{addresses: [10.244.0.13]}]"));
    let model = site.model();
    assert_eq!(
        model.servers(CLIENT, "10.96.0.1", "tcp/80"),
        "10.244.0.11:8080 192.0.2.2:8080"
    );
    assert_eq!(
        model.servers("fd00:244::10", "fd00:96::1", "tcp/80"),
        "[fd00:244::12]:8080"
    );
    assert_eq!(model.servers(CLIENT, "10.96.0.1", "udp/53"), "10.244.0.13:5353");
    assert_eq!(site.problems(), "");
}

#[test]
fn external_addresses_are_kept_and_reused() {
    let mut site = site();
    let (first, mut web) = (
        service("a", 2, "{type: LoadBalancer}"),
        service("web", 1, "{type: LoadBalancer}"),
    );
    web["status"] = yaml("{loadBalancer: {ingress: [{ip: 203.0.113.17}]}}");
    site.set(&slice(
        "a",
        "[{name: http, port: 8080}]",
        "[{addresses: [10.244.0.11]}]",
    ));
    for service in [&first, &service("b", 3, "{type: LoadBalancer}"), &web] {
        site.set(service);
    }
    assert_eq!(
        site.model().servers(OUTSIDE, "203.0.113.17", "tcp/80"),
        "10.244.0.11:8080"
    );
    assert_eq!(
        site.problems(),
        "the pool of the domain's gateway has no free IPv4 address"
    );
    site.update(&first, true);
    assert_eq!(site.problems(), "");
    site.set(&service("web", 1, "{type: LoadBalancer, loadBalancerIP: 203.0.113.18}"));
    assert_eq!(
        site.problems(),
        "loadBalancerIP 203.0.113.18 is not in the gateway's pool, or one of its ports is in use"
    );
    site.set(&service("web", 1, "{type: LoadBalancer, loadBalancerIP: 203.0.113.19}"));
    assert_eq!(
        site.model().servers(OUTSIDE, "203.0.113.19", "tcp/80"),
        "10.244.0.11:8080"
    );
}

#[test]
fn services_share_an_address_and_the_older_keeps_a_port() {
    let mut site = site();
    site.set(&slice(
        "a",
        "[{name: http, port: 8080}]",
        "[{addresses: [10.244.0.11]}]",
    ));
    let (requested, external) = (
        "type: LoadBalancer, loadBalancerIP: 203.0.113.17",
        "externalIPs: [203.0.113.17]",
    );
    for own in [
        "type: LoadBalancer",
        requested,
        external,
        &format!("{requested}, {external}"),
    ] {
        site.update(&service("a", 2, "{}"), true);
        let mut web = service("web", 1, &format!("{{{own}}}"));
        web["metadata"]["creationTimestamp"] = "2020-01-01T00:00:00Z".into();
        site.set(&web);
        assert_eq!(site.problems(), "", "{own}");
        for other in [requested, external] {
            for (port, clashes) in [
                ("{port: 81}", false),
                ("{port: 80, protocol: UDP}", false),
                ("{port: 80}", true),
            ] {
                let mut newer = service("a", 2, &format!("{{{other}, ports: [{port}]}}"));
                newer["metadata"]["creationTimestamp"] = "2021-01-01T00:00:00Z".into();
                site.update(&newer, true);
                site.settle();
                site.set(&newer);
                assert_eq!(site.problems().contains("in use"), clashes, "{own}; {other}; {port}");
                let servers = site.model().servers(OUTSIDE, "203.0.113.17", "tcp/80");
                assert_eq!(servers, "10.244.0.11:8080", "{own}; {other}; {port}");
            }
        }
    }
}

#[test]
fn unsupported_settings_are_reported_and_the_rest_is_served() {
    for (extra, problem) in [
        (
            "{ports: [{name: http, port: 80}, {name: s, port: 9, protocol: SCTP}]}",
            "SCTP",
        ),
        ("{externalIPs: [10.244.9.9]}", "in a subnet of the domain"),
    ] {
        let mut site = site();
        site.set(&service("web", 1, extra));
        site.set(&slice(
            "a",
            "[{name: http, port: 8080}]",
            "[{addresses: [10.244.0.11]}]",
        ));
        assert!(site.problems().contains(problem), "{extra}");
        let model = site.model();
        assert_eq!(
            model.servers(CLIENT, "10.96.0.1", "tcp/80"),
            "10.244.0.11:8080",
            "{extra}"
        );
        assert!(!model.connects(OUTSIDE, "203.0.113.17", "tcp/80"), "{extra}");
    }
}

#[test]
fn a_large_service_has_all_its_backends() {
    let mut site = site();
    site.set(&service("web", 1, "{clusterIPs: [10.96.0.1, 'fd00:96::1']}"));
    for (name, prefix) in [("a", "10.244."), ("b", "fd00:244::1234:5678:")] {
        let separator = &prefix[prefix.len() - 1..];
        let endpoints =
            (0..5000).map(|it| format!("{{addresses: ['{prefix}{}{separator}{}']}}", 10 + it / 200, it % 200));
        let endpoints = format!("[{}]", Vec::from_iter(endpoints).join(", "));
        site.set(&slice(name, "[{name: http, port: 8080}]", &endpoints));
    }
    assert_eq!(site.problems(), "");
    site.model();
    let backends = site
        .objects
        .values()
        .flat_map(|object| items(&object["spec"]["backends"]["addresses"]));
    assert_eq!(backends.count(), 10_000);
}

#[test]
fn backends_may_have_their_own_port_and_lie_outside() {
    let mut site = site();
    site.set(&service("web", 1, "{}"));
    site.set(&slice(
        "a",
        "[{name: http, port: 8080}]",
        "[{addresses: [10.244.0.11]}]",
    ));
    site.set(&slice(
        "b",
        "[{name: http, port: 9090}]",
        "[{addresses: [10.244.0.12]}, {addresses: [198.51.100.1]}]",
    ));
    assert_eq!(
        site.model().servers(CLIENT, "10.96.0.1", "tcp/80"),
        "10.244.0.11:8080 10.244.0.12:9090 198.51.100.1:9090"
    );
    assert_eq!(site.problems(), "");
}

#[test]
fn source_ranges_guard_only_the_assigned_address() {
    let mut site = site();
    site.set(&service(
        "web",
        1,
        "{type: LoadBalancer, loadBalancerSourceRanges: [' 192.0.2.77/26'], externalIPs: [203.0.113.18]}",
    ));
    site.set(&slice("a", "[{name: http, port: 80}]", "[{addresses: [10.244.0.11]}]"));
    let model = site.model();
    for (client, address, reason) in [
        ("192.0.2.99", "203.0.113.17", None),
        (OUTSIDE, "203.0.113.17", Some("source_range")),
        (OUTSIDE, "203.0.113.18", None),
        (CLIENT, "10.96.0.1", None),
    ] {
        assert_eq!(
            model.paths(client, address, "tcp/80")[0].reason,
            reason,
            "{client} to {address}"
        );
    }
}

#[test]
fn hints_keep_clients_on_their_node_while_it_has_a_backend() {
    let mut site = site();
    site.start(
        &pod("x", "remote", "fab2", &json!({}), &json!([])),
        &json!(["10.244.0.20"]),
    );
    site.set(&service("web", 1, "{}"));
    for (near, expected) in [
        ("hints: {forNodes: [{name: fab1}]}", "10.244.0.11:80"),
        ("conditions: {ready: false}", "10.244.0.20:80"),
        ("", "10.244.0.11:80 10.244.0.20:80"),
    ] {
        let far = "{addresses: [10.244.0.20], hints: {forNodes: [{name: fab2}]}}";
        site.set(&slice(
            "a",
            "[{name: http, port: 80}]",
            &format!("[{far}, {{addresses: [10.244.0.11], {near}}}]"),
        ));
        assert_eq!(site.model().servers(CLIENT, "10.96.0.1", "tcp/80"), expected);
    }
}

#[test]
fn a_slice_leaves_its_service_with_its_label() {
    let (mut site, mut slice) = (
        site(),
        slice("a", "[{name: http, port: 80}]", "[{addresses: [10.244.0.11]}]"),
    );
    site.set(&service("web", 1, "{}"));
    site.set(&slice);
    assert!(site.model().connects(CLIENT, "10.96.0.1", "tcp/80"));
    slice["metadata"]["labels"] = json!({});
    site.set(&slice);
    assert!(!site.model().connects(CLIENT, "10.96.0.1", "tcp/80"));
}

#[test]
fn an_edited_service_does_not_take_anothers_external_ip() {
    let (mut site, external) = (site(), "{externalIPs: [203.0.113.17]}");
    site.set(&slice("a", "[{name: http, port: 80}]", "[{addresses: [10.244.0.11]}]"));
    site.set(&service("web", 1, external));
    site.settle();
    site.set(&service("earlier", 2, external));
    assert_eq!(
        site.model().servers(OUTSIDE, "203.0.113.17", "tcp/80"),
        "10.244.0.11:80"
    );
}

#[test]
fn local_policies_and_addresses_outside_the_pool_are_served() {
    let ports = "externalIPs: [198.51.100.1], ports: [{name: http, port: 80, nodePort: 30080}]";
    for policy in [
        "internalTrafficPolicy: Local",
        "externalTrafficPolicy: Local, healthCheckNodePort: 30081",
    ] {
        let mut site = site();
        site.set(&service("web", 1, &format!("{{{policy}, {ports}}}")));
        site.set(&slice(
            "a",
            "[{name: http, port: 8080}]",
            "[{addresses: [10.244.0.11]}]",
        ));
        assert_eq!(site.problems(), "", "{policy}");
        assert_eq!(
            site.model().servers(CLIENT, "198.51.100.1", "tcp/80"),
            "10.244.0.11:8080",
            "{policy}"
        );
    }
}
