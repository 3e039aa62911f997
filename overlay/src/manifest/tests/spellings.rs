//! Tests of shorthand and non-canonical spellings in manifests.

use std::collections::BTreeMap;
use std::path::Path;

use super::*;
use crate::object::Spec;
use crate::types::text::decode;

fn objects(text: &str) -> Vec<Object> {
    parse("x", text)
        .unwrap_or_else(|errors| panic!("{errors:?}\n{text}"))
        .into_iter()
        .map(|it| it.object)
        .collect()
}

fn manifest(kind: &str, spec: &str) -> String {
    format!("{{kind: {kind}, domain: d, name: n, spec: {{{spec}}}}}")
}

#[test]
fn each_sample_parses_like_its_canonical_form() {
    let read = |path: &Path| {
        let mut objects = objects(&decode(std::fs::read(path).unwrap()).unwrap());
        for object in &mut objects {
            // Normalize Chains here. In production, admission does so, because it needs the function's schema.
            if let Spec::Chain(chain) = &mut object.spec {
                chain.normalize(&BTreeMap::new());
            }
        }
        objects
    };
    let files = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/inputs")
        .read_dir()
        .unwrap();
    let samples: Vec<_> = files
        .map(|it| it.unwrap().path())
        .filter(|it| it.with_extension("clean.yaml").exists())
        .collect();
    assert_eq!(samples.len(), 54);
    for path in samples {
        assert_eq!(read(&path), read(&path.with_extension("clean.yaml")), "{path:?}");
    }
}

#[test]
fn ambiguous_and_widening_spellings_are_refused() {
    for (kind, spec) in [
        ("Network", "subnets: 10.0.0.0/24, allocationRanges: '10.0.0.5,10.0.0.9'"),
        (
            "Endpoint",
            "network: n, metadata: {userData: !!binary H4sIAAAAAAAA/w==}",
        ),
        ("SecurityPolicy", "appliesTo: {}, ingress: [{action: allow, from: ''}]"),
        (
            "SecurityPolicy",
            "appliesTo: {}, ingress: [{action: allow, protocol: tcp, ports: ''}]",
        ),
    ] {
        assert!(parse("x", &manifest(kind, spec)).is_err(), "{spec}");
    }
}

#[test]
fn shorthands_work_for_every_kind() {
    for (kind, written, clean) in [
        (
            "Network",
            "subnets: 10.0.0.0/24, evpn: off, mtu: '', owner: ''",
            "subnets: 10.0.0.0/24",
        ),
        (
            "Gateway",
            "router: r, mode: nat, bgp: {enabled: no}, maxPortBlocks: unlimited, addressPool: {from: 192.0.2.8, to: 192.0.2.9}",
            "router: r, mode: nat, addressPool: 192.0.2.8/31",
        ),
        (
            "LoadBalancer",
            "addresses: \"10.0.0.8\\n10.0.0.9\\n\", ports: 80, backends: {}, healthCheck: false",
            "addresses: [10.0.0.8, 10.0.0.9], ports: 80, backends: {}",
        ),
        (
            "gateway",
            "router: r, mode: NAT, nodes: 'A.example.com, b', nextHops: 192.0.2.1/24",
            "router: r, mode: nat, nodes: [a, b], nextHops: [192.0.2.1]",
        ),
        (
            "LoadBalancer",
            "addresses: 10.0.0.9, ports: {port: '53', protocol: Udp}, backends: {}",
            "addresses: [10.0.0.9], ports: [{port: 53, protocol: udp}], backends: {}",
        ),
        (
            "gateway",
            "router: d/r, mode: nat, nodes: a, snatAddresses: 192.0.2.8-192.0.2.9, addressPool: '2001:db8::10-2001:db8::20'",
            "router: r, mode: nat, nodes: [a], snatAddresses: [192.0.2.8, 192.0.2.9], addressPool: ['2001:db8::10/124', '2001:db8::20/128']",
        ),
        (
            "LoadBalancer",
            "addresses: 10.0.0.9, ports: ['443:8443', 53/UDP], backends: {selector: app=web}",
            "addresses: [10.0.0.9], ports: [{port: 443, targetPort: 8443}, {port: 53, protocol: udp}], backends: {selector: {matchLabels: {app: web}}}",
        ),
        (
            "Network",
            "subnets: 10.0.0.0/24, multicastRate: 5k, dns: {forwarders: 192.0.2.53}, dhcp: no",
            "subnets: [10.0.0.0/24], multicastRate: 5000, dns: {enabled: true, forwarders: [192.0.2.53]}, dhcp: {enabled: false}",
        ),
        (
            "LoadBalancer",
            "addresses: 10.0.0.9, ports: 80-81/udp, backends: {}",
            "addresses: 10.0.0.9, ports: [80/udp, 81/udp], backends: {}",
        ),
        (
            "SecurityPolicy",
            "appliesTo: {}, ingress: [{action: deny, ports: [53/UDP, 53/tcp, tcp/80-90]}]",
            "appliesTo: {}, ingress: [{action: deny, protocol: tcp, ports: [53, 80-90]}, {action: deny, protocol: udp, ports: 53}]",
        ),
        (
            "Endpoint",
            "network: n, allowedMacs: 5254.0012.3456, labels: {v: 1.10}",
            "network: n, allowedMacs: ['52:54:00:12:34:56'], labels: {v: '1.10'}",
        ),
        (
            "SecurityPolicy",
            "appliesTo: {}, ingress: [{action: deny, protocol: icmp, icmpType: echo-request}]",
            "appliesTo: {}, ingress: [{action: deny, protocol: icmp, icmpType: 8}, {action: deny, protocol: icmpv6, icmpType: 128}]",
        ),
    ] {
        assert_eq!(objects(&manifest(kind, written)), objects(&manifest(kind, clean)));
    }
}

#[test]
fn syntax_accepted_by_the_first_release_still_parses() {
    for spec in [
        "  subnets: [\n    10.0.0.0/24\n  ]",
        "  subnets: [\n10.0.0.0/24,\n]",
        "  subnets:\t[10.0.0.0/24]",
        "  {subnets: [10.0.0.0/24], mtu: }",
    ] {
        assert_eq!(
            objects(&format!("kind: Network\ndomain: d\nname: n\nspec:\n{spec}\n")),
            objects(&manifest("Network", "subnets: [10.0.0.0/24]"))
        );
    }
}

#[test]
fn ambiguous_and_oversized_input_is_refused_in_one_short_line() {
    let policy = |spec: &str| manifest("SecurityPolicy", spec);
    let record = |fields: &str| manifest("Network", &format!("dns: {{records: [{{name: a, {fields}}}]}}"));
    let aliases: String = (0..4000).map(|it| format!(", k{it}: *s")).collect();
    for (text, expected) in [
        (
            policy("appliesTo: {matchLabels: {app: web,\n app: db}}"),
            "line 2: duplicate field `app`",
        ),
        (
            policy("ingress: [{<<: {action: allow}, <<: {action: deny}}]"),
            "duplicate field `<<`",
        ),
        (
            policy("ingress: [{action: deny, from: {cidrs: [0.0.0.0]}}]"),
            "a prefix is written as",
        ),
        (
            policy("ingress: [{action: deny, protocol: tcp, ports: 80,443}]"),
            "put a list in brackets",
        ),
        (
            r#"{"spec": {"labels": {"a": "1", "a": "2"}}}"#.into(),
            "duplicate field `a`",
        ),
        (
            policy("ingress: [{action: deny, from: [a]}]"),
            "a mapping with keys among selector, cidrs, except, addressSets, dnsNames, not a list",
        ),
        (
            policy(r#"ingress: [{action: deny, protocol: "x\e[31m\n"}]"#),
            r"x\u{1b}[31m\n",
        ),
        (
            policy(&format!("priority: {}", "x".repeat(100_000))),
            "expected a whole number",
        ),
        (
            manifest(
                "Endpoint",
                &format!("labels: {{a: &s {}{aliases}}}", "x".repeat(100_000)),
            ),
            "too large",
        ),
        (format!("spec: {}", r#"["]","#.repeat(40_000)), "nested too deeply"),
        (manifest("FloatingIP", "address: 192.0.2.0/24"), "is a prefix"),
        (manifest("Gateway", "snatAddresses: [192.0.2.8/30]"), "is a prefix"),
        (manifest("Gateway", "addressPool: 192.0.2.9-192.0.2.8"), "192.0.2.9"),
        (manifest("FloatingIP", "endpoint: other/web"), "another domain"),
        (
            manifest("Network", "multicastRate: '1.000'"),
            "a whole number per second",
        ),
        (record("type: CNAME, value: 10.0.0.1"), "is an address"),
        (record("type: TXT, value: '\"v=spf1\"'"), "zone-file quotes"),
        (manifest("Chain", "steps: [{config: {deny: [*.example.org]}}]"), "quote"),
        (
            "kind: Domain\nspec:\n\tdescription: x".into(),
            "line 3: this line is indented with a tab",
        ),
        (
            "kind: Domain\nspec:\n\u{a0}\u{a0}description: x".into(),
            "line 3: this line has a no-break space",
        ),
    ] {
        let message = errors(&text).remove(0);
        assert!(message.contains(expected) && message.len() < 600, "{message}");
    }
}
