//! Two domains with the same inner addresses, each with a gateway, floating IPs and load balancers.

use std::net::IpAddr;

use membership::hlc::Stamp;
use overlay::object::Spec;
use overlay::object::domain::Encapsulation;
use overlay::view::edge::{GatewayView, PortBlock, PortBlocks};
use overlay::view::{PolicyVersion, View};

use crate::differential::hosts::{B, HERE, node, tunnel_ends, vtep};
use crate::differential::plan::{Plan, addresses};
use crate::differential::scene;

/// Last bytes of external addresses.
pub(super) const SNAT: u8 = 10;
pub(super) const SERVICE: u8 = 30;
/// The floating IPs of the endpoints 1 and 4.
pub(super) const FLOATING: [u8; 2] = [17, 20];
/// The last byte of the internal load balancer's addresses in the first network.
pub(super) const INTERNAL: u8 = 100;
/// A load balancer's port without backends, and one whose target port the policy denies.
pub(super) const EMPTY: u16 = 82;
pub(super) const DENIED: u16 = 23;
/// A port with an affinity timeout, source ranges, and backends with their own port.
pub(super) const EXTENDED: u16 = 83;
/// Two ports that lead to the same server outside the domain.
pub(super) const OUTSIDE: [u16; 2] = [84, 85];

pub(super) fn external(domain: usize, last: u8) -> [IpAddr; 2] {
    [
        [198, 18, domain as u8, last].into(),
        format!("2001:db8:e{domain}::{last:x}").parse().unwrap(),
    ]
}

/// The host `HERE` is the gateway node. The first domain uses VXLAN, the second Geneve and a conntrack zone.
pub(super) fn domain(number: usize, mode: &str, underlay_v4: bool) -> (Plan, View) {
    let mut plan = scene::plan(number, [Encapsulation::Vxlan, Encapsulation::Geneve][number]);
    plan.endpoints[4..].iter_mut().for_each(|it| it.host = Some(B));
    plan.endpoints[2].moved = true;
    let mut view = plan.view(
        &[HERE, B]
            .map(|host| (node(host), vtep(host, underlay_v4, !underlay_v4)))
            .into(),
    );
    if number == 1 {
        let mut older = view.networks.values().next().unwrap().clone();
        (older.spec.vni, older.stamp) = (Some(999_999.try_into().unwrap()), Stamp::default());
        view.networks.insert("annex".parse().unwrap(), older);
        assert!(
            overlay::compile::networks(&view)
                .values()
                .any(|it| it.conntrack_zone != 0)
        );
    }
    for (name, spec) in objects(number, mode, &plan).iter().enumerate() {
        let text = format!("domain: d\nname: o{name}\nkind: {}", spec.replacen(' ', "\nspec: ", 1));
        let object = overlay::manifest::parse("test", &text).unwrap().remove(0).object;
        let (key, nodes) = (
            (Stamp::default(), object.name),
            Vec::from_iter((mode != "host").then(|| Some(node(HERE)))),
        );
        match object.spec {
            Spec::Gateway(spec) => drop(view.edge.gateways.insert(
                key,
                GatewayView {
                    spec,
                    nodes,
                    conflict: None,
                },
            )),
            Spec::FloatingIP(spec) => drop(view.edge.floating_ips.insert(key, spec)),
            Spec::LoadBalancer(spec) => drop(view.edge.balancers.insert(key, spec.into())),
            Spec::SecurityPolicy(spec) => drop(view.policies.insert(key.1, vec![PolicyVersion::Says(spec)])),
            other => panic!("{other:?}"),
        }
    }
    for (index, endpoint) in (0..).zip(&plan.endpoints) {
        let block = |first: u16| {
            external(number, SNAT).map(|address| PortBlock {
                address,
                first: first + 16 * index,
                size: 16,
                retiring: first == 4096,
            })
        };
        view.edge.blocks.insert(
            endpoint.name(),
            (
                (Stamp::default(), node(HERE)),
                PortBlocks([1024, 65_440, 4096].map(block).concat()),
            ),
        );
    }
    view.edge.node_addresses = std::sync::Arc::new([HERE, B].into_iter().flat_map(tunnel_ends).collect());
    (plan, view)
}

fn objects(number: usize, mode: &str, plan: &Plan) -> Vec<String> {
    let list = |[v4, v6]: [IpAddr; 2]| format!("{v4}, '{v6}'");
    let nodes = format!(
        "nodes: [here], interface: lo, nextHops: [198.18.9.1, 'fe80::1'], portBlockSize: 16, snatAddresses: [{}]",
        list(external(number, SNAT))
    );
    let pool = format!("{nodes}, addressPool: [198.18.{number}.16/28, '2001:db8:e{number}::10/124']");
    let gateway = match (mode, number) {
        ("host", _) => "host".to_owned(),
        ("routed", 0) => format!("routed, {pool}, routedPrefixes: [10.1.0.0/24, 'fd00:1::/64']"),
        _ => format!("nat, {pool}"),
    };
    let service = format!(
        "network: {}, addresses: [{}, {}]",
        crate::differential::plan::name(0),
        list(addresses(0, INTERNAL)),
        list(external(number, SERVICE))
    );
    let ports = |pairs: &[(u16, u16)]| {
        let ports = pairs.iter().flat_map(|(port, target)| {
            ["tcp", "udp"].map(|it| format!("{{protocol: {it}, port: {port}, targetPort: {target}}}"))
        });
        format!("ports: [{}]", Vec::from_iter(ports).join(", "))
    };
    let mut objects = vec![
        format!("Gateway {{router: router, mode: {gateway}}}"),
        format!(
            "LoadBalancer {{{service}, {}, backends: {{selector: {{}}, draining: [endpoint-1-5]}}}}",
            ports(&[(80, 8080), (8080, 8080), (24, DENIED)])
        ),
        format!(
            "LoadBalancer {{{service}, {}, backends: {{selector: {{matchLabels: {{a: b}}}}}}}}",
            ports(&[(EMPTY, 1)])
        ),
        format!(
            "SecurityPolicy {{appliesTo: {{}}, ingress: [{{action: deny, protocol: tcp, ports: [{DENIED}]}}], egress: [{{action: deny, protocol: udp, ports: [{DENIED}]}}]}}"
        ),
        format!(
            "LoadBalancer {{{service}, {}, backends: {{selector: {{}}}}, affinity: clientAddress, affinityTimeout: 1h, \
             sourceRanges: [10.0.0.0/24, 198.51.100.0/24, 'fd00::/16']}}",
            ports(&[(EXTENDED, 8081)])
        ),
        format!(
            "LoadBalancer {{extends: o4, {}, backends: {{addresses: [{}], weight: 5}}}}",
            ports(&[(EXTENDED, 8082)]),
            list(addresses(plan.endpoints[4].network, plan.endpoints[4].last))
        ),
        format!(
            "LoadBalancer {{{service}, {}, backends: {{external: [198.51.100.8, '2001:db8:ff::8']}}}}",
            ports(&OUTSIDE.map(|port| (port, 5432)))
        ),
    ];
    for (last, endpoint) in FLOATING.into_iter().zip([1, 4]) {
        objects.extend(external(number, last).map(|it| {
            format!(
                "FloatingIP {{gateway: o0, address: '{it}', endpoint: {}}}",
                plan.endpoints[endpoint].name()
            )
        }));
    }
    objects
}
