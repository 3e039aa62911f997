use overlay::manifest::parse_as;
use proptest::prelude::*;

use super::*;
use crate::lower::sim::{self, label};

/// Further fields of a spec, and of its `backends`.
const VARIANTS: [(&str, &str); 8] = [
    ("", ""),
    ("", "draining: [end0]"),
    ("", "external: [10.0.0.1]"),
    ("", "topologyKeys: [zone]"),
    ("extends: lb0,", "weight: 3"),
    ("healthCheck: {type: tcp},", ""),
    ("nodes: {local: true},", ""),
    (
        "sourceRanges: [10.0.0.0/25], affinity: clientAddress, affinityTimeout: 10s,",
        "",
    ),
];

fn host(number: u8) -> NodeId {
    NodeId::of_key(&[number % 2; 32])
}

fn balancer(number: u8, variant: u8) -> Balancer {
    let (fields, backends) = VARIANTS[usize::from(variant) % VARIANTS.len()];
    let text = format!("{{{fields} ports: [{{port: 80, nodePort: 30000}}], backends: {{{backends}}}}}");
    Balancer {
        spec: Arc::new(parse_as("spec.yaml", &text).expect("a spec")),
        frontends: vec![Frontend {
            address: [10, 0, 0, 100 + number].into(),
            network: Some(label("net")),
            scope: [label("net")].into(),
            only_host: None,
            client_host: Some(host(0)),
        }],
    }
}

/// The bits of `choices` select its load balancers, host, network and labels.
fn member(number: u8, choices: u8) -> Arc<EdgeEndpoint> {
    let (address, mac) = (IpAddr::from([10, 0, 0, number]), sim::mac([2, 0, 0, 0, 0, number]));
    let served = (0..4).filter(|bit| choices >> bit & 1 == 1);
    Arc::new(EdgeEndpoint {
        macs: Default::default(),
        network: label(if choices < 32 { "far" } else { "net" }),
        station: (sim::vni(100), mac),
        host: host(choices >> 4),
        addresses: vec![address],
        floating: BTreeMap::new(),
        blocks: Vec::new(),
        serves: served.map(|bit| (label(&format!("lb{bit}")), address, mac)).collect(),
        host_labels: (choices >= 192).then(|| parse_as("labels.yaml", &format!("zone: z{number}")).expect("labels")),
    })
}

fn edit(edge: &mut Edge, kind: u8, number: u8, choices: u8) {
    let [name, endpoint] = ["lb", "end"].map(|prefix| label(&format!("{prefix}{number}")));
    match kind {
        0..3 => drop(edge.balancers.insert(name, balancer(number, choices))),
        3..6 => drop(edge.members.insert(endpoint, member(number, choices))),
        6 => drop(edge.balancers.remove(&name)),
        7 => drop(edge.members.remove(&endpoint)),
        8 => edge.health.unreachable = (0..choices % 2).map(host).collect(),
        _ => {
            let checks = edge
                .health
                .checks
                .entry(name)
                .or_default()
                .entry(host(choices >> 4))
                .or_default();
            checks.0.insert([10, 0, 0, choices % 4].into(), choices > 64);
        }
    }
}

fn local_edge() -> LocalEdge {
    LocalEdge::new(&sim::routed("red"), &sim::numbers(), &sim::tunnels())
}

proptest! {
    #[test]
    fn reuse_gives_the_same_entries(edits in prop::collection::vec((0..11_u8, 0..4_u8, any::<u8>()), 60)) {
        let mut lowered = local_edge().lower(None);
        for (kind, number, choices) in edits {
            let mut local = lowered.local.clone();
            edit(Arc::make_mut(&mut local.edge), kind, number, choices);
            let whole = local.clone().lower(None);
            lowered = local.lower(Some(&lowered));
            prop_assert_eq!((&lowered.tables, &lowered.pools), (&whole.tables, &whole.pools));
        }
    }
}

#[test]
fn a_backend_that_leaves_affects_only_its_load_balancer() {
    let mut local = local_edge();
    Arc::make_mut(&mut local.edge).balancers = [(label("lb0"), balancer(0, 0)), (label("lb1"), balancer(1, 0))].into();
    Arc::make_mut(&mut local.edge)
        .members
        .insert(label("end1"), member(1, 0b10_0011));
    let before = local.clone().lower(None);
    Arc::make_mut(&mut local.edge)
        .members
        .insert(label("end1"), member(1, 0b10_0001));
    let after = local.lower(Some(&before));
    assert_ne!(before.tables, after.tables);
    assert_eq!(
        [0, 1].map(|index| Arc::ptr_eq(&before.cache[index].1, &after.cache[index].1)),
        [true, false]
    );
}
