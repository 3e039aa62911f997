//! Incremental compilation gives the same result as a full compilation after each change.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod lab;

use std::collections::BTreeSet;

use membership::claim::Claim;
use membership::hlc::Stamp;
use membership::id::{Label, NodeId, Scope};
use membership::record::{Fact, Intent, Key};
use overlay::cluster::Cluster;
use overlay::fact::{AddressClaim, Binding, Content};
use overlay::follow::{Holdings, IncrementalState, Records};
use overlay::forwarding::{Change, Forwarding};
use overlay::view::View;
use overlay::view::workload::{Announcement, Learned, Standby};
use proptest::prelude::*;

const HOSTS: [&str; 3] = ["alpha", "beta", "gamma"];

/// The fixed part of the domain: networks, a router with next hops, edge objects and a policy.
const BASE_DOMAIN: &str = "
domain: red
hosts:
  alpha: {ipv4: 192.0.2.1}
  beta: {ipv4: 192.0.2.2}
  gamma: {ipv4: 192.0.2.3}
objects:
- {stamp: 0, kind: Domain, name: red, spec: {}}
- {stamp: 1, kind: Network, domain: red, name: n0, spec: {subnets: [10.0.0.0/28, 'fd00::/64'], vni: 1, dns: {enabled: true}}}
- {stamp: 2, kind: Network, domain: red, name: n1, spec: {subnets: [10.0.1.0/28], vni: 2, unknownUnicast: flood}}
- {stamp: 3, kind: Network, domain: red, name: n2, spec: {subnets: [10.0.0.0/28], vni: 3, dhcp: {enabled: true}}}
- {stamp: 1, kind: Router, domain: red, name: core, spec: {networks: [n0, n1], routes: [{prefix: 0.0.0.0/0, via: [10.0.0.3, 10.0.1.4]}, {prefix: 10.9.0.0/16, via: [10.0.0.5]}]}}
- {stamp: 1, kind: Gateway, domain: red, name: out, spec: {router: core, mode: nat, nodes: [gamma], interface: ext0, nextHops: [203.0.113.1], addressPool: [203.0.113.16/28]}}
- {stamp: 1, kind: FloatingIP, domain: red, name: ip, spec: {gateway: out, address: 203.0.113.17, endpoint: e1}}
- {stamp: 1, kind: LoadBalancer, domain: red, name: lb, spec: {addresses: [10.0.0.14, 203.0.113.18], ports: [{port: 80}], backends: {selector: {matchLabels: {app: a1}}, addresses: [10.0.0.4]}}}
- {stamp: 1, kind: LoadBalancer, domain: red, name: stray, spec: {addresses: [10.8.0.1], ports: [{port: 80}], backends: {selector: {}}}}
- {stamp: 1, kind: SecurityPolicy, domain: red, name: all, spec: {appliesTo: {}, egress: [{action: allow}]}}
- {stamp: 1, kind: SecurityPolicy, domain: red, name: web, spec: {appliesTo: {matchLabels: {app: a1}}, ingress: [{action: allow, from: {selector: {matchLabels: {app: a2}}}}]}}
";

/// One generated state of an endpoint.
#[derive(Debug, Clone)]
struct Endpoint {
    stamp: u64,
    network: usize,
    mac: u8,
    addresses: Vec<u8>,
    allowed: Option<u8>,
    label: u8,
    attachments: Vec<(usize, u64)>,
    claims: Vec<(usize, u8)>,
    sharing: Sharing,
}

/// Port security, an allowed MAC, announced MACs and addresses, and whether the first host is on standby.
type Sharing = (bool, Option<u8>, Vec<(u8, u8)>, bool);

/// Sets an endpoint's state, or deletes it (`None`). Its claims survive a deletion.
type Step = (usize, Option<Endpoint>);

fn endpoint() -> impl Strategy<Value = Endpoint> {
    let attachments = prop::collection::vec((0..3usize, 0..3u64), 0..3);
    let claims = prop::collection::vec((0..3usize, 2..6u8), 0..2);
    let addresses = prop::collection::vec(2..7u8, 0..2);
    let (allowed, numbers) = (prop::option::of(2..7u8), (0..3u64, 0..4usize, 0..6u8, 0..3u8));
    let sharing = (
        prop::bool::weighted(0.8),
        prop::option::weighted(0.2, 4..8u8),
        prop::collection::vec((0..8u8, 2..7u8), 0..3),
        prop::bool::weighted(0.1),
    );
    let all = (numbers, addresses, allowed, attachments, claims, sharing);
    all.prop_map(
        |((stamp, network, mac, label), addresses, allowed, attachments, claims, sharing)| Endpoint {
            sharing,
            stamp,
            network,
            mac,
            addresses,
            allowed,
            label,
            attachments,
            claims,
        },
    )
}

/// The records of the domain.
#[derive(Debug, Clone)]
struct World {
    input: lab::Input,
    intents: Vec<Intent>,
    facts: Vec<Fact>,
}

impl World {
    fn new() -> Self {
        let input = lab::Input::read(BASE_DOMAIN);
        Self {
            intents: input.intents(),
            facts: input.facts(),
            input,
        }
    }

    /// Applies a step, and returns the keys that it touches.
    fn step(&mut self, (number, endpoint): &Step) -> BTreeSet<Key> {
        let name = format!("e{number}");
        let is_claim = |fact: &Fact| &*fact.key.kind == "AddressClaim" && claimant(fact) == name;
        let is_attachment = |fact: &Fact| *fact.key.name == *name;
        let (gone, stays): (Vec<_>, Vec<_>) = std::mem::take(&mut self.facts)
            .into_iter()
            .partition(|fact| is_attachment(fact) || is_claim(fact) && endpoint.is_some());
        self.facts = stays;
        self.intents.retain(|intent| *intent.key.name != *name);
        let mut touched: BTreeSet<Key> = gone.into_iter().map(|fact| fact.key).collect();
        touched.insert(Key::new("Endpoint", &name));
        if let Some(endpoint) = endpoint {
            let input = self.input(&name, endpoint);
            let (intents, facts) = (input.intents(), input.facts());
            let more: Vec<Fact> = facts
                .iter()
                .filter(|fact| is_attachment(fact))
                .flat_map(|fact| workload_facts(fact, endpoint))
                .collect();
            let facts = facts.into_iter().chain(more).filter(|fact| fact.scope != Scope::System);
            for fact in facts {
                touched.insert(fact.key.clone());
                self.facts
                    .retain(|other| (other.origin, &other.key) != (fact.origin, &fact.key));
                self.facts.push(fact);
            }
            self.intents.extend(intents);
        }
        touched
    }

    fn input(&self, name: &str, endpoint: &Endpoint) -> lab::Input {
        let Endpoint {
            stamp,
            network,
            mac,
            addresses,
            allowed,
            label,
            ..
        } = endpoint;
        let third = u8::from(*network == 1);
        let listed = |all: &[u8]| {
            all.iter()
                .map(|last| format!("10.0.{third}.{last}"))
                .collect::<BTreeSet<_>>()
        };
        let join = |all: BTreeSet<String>| Vec::from_iter(all).join(", ");
        let addresses = join(listed(addresses));
        let allowed = join(listed(allowed.as_slice()));
        let (secure, macs, ..) = &endpoint.sharing;
        let macs = macs.map(|mac| format!("'02:00:00:00:00:0{mac}'")).unwrap_or_default();
        let object = format!(
            "{{stamp: {stamp}, kind: Endpoint, domain: red, name: {name}, spec: {{network: n{network}, mac: '02:00:00:00:00:0{mac}', addresses: [{addresses}], allowedAddresses: [{allowed}], portSecurity: {secure}, allowedMacs: [{macs}], labels: {{app: a{label}}}}}}}"
        );
        let mut input = self.input.clone();
        input.objects = vec![serde_norway::from_str(&object).unwrap()];
        let attachment = |(host, counter): &(usize, u64)| {
            let binding = if *counter == 1 {
                String::new()
            } else {
                format!("interface: tap-{name}")
            };
            format!(
                "{{endpoint: {name}, host: {}, counter: {counter}, {binding}}}",
                HOSTS[*host]
            )
        };
        let attachments = endpoint.attachments.iter().map(attachment);
        input.attachments = attachments.map(|text| serde_norway::from_str(&text).unwrap()).collect();
        let claim = |(host, last): &(usize, u8)| {
            let host = HOSTS[*host];
            format!(
                "{{host: {host}, network: n{network}, endpoint: {name}, address: 10.0.{third}.{last}, stamp: {stamp}}}"
            )
        };
        let claims = endpoint.claims.iter().map(claim);
        input.claims = claims.map(|text| serde_norway::from_str(&text).unwrap()).collect();
        input
    }

    fn cluster(&self) -> Cluster {
        Cluster::of(self.input.names(), &self.facts, &self.intents, &|_| Some(1))
    }

    fn view(&self) -> View {
        let domain: Label = "red".parse().unwrap();
        View::of(&domain, &self.intents, &self.facts, &self.cluster(), &verify).unwrap()
    }

    fn domain_facts(&self) -> impl Iterator<Item = &Fact> {
        self.facts.iter().filter(|fact| fact.scope != Scope::System)
    }
}

/// The learned addresses and the standby port that go with an attachment.
fn workload_facts(attachment: &Fact, endpoint: &Endpoint) -> Vec<Fact> {
    let (name, (_, _, announced, standby)) = (attachment.key.name.parse().unwrap(), &endpoint.sharing);
    let stamp = Stamp {
        millis: endpoint.stamp,
        logical: 0,
    };
    let announced = announced.iter().map(|&(mac, last)| Announcement {
        mac: [2, 0, 0, 0, 0, mac],
        address: Some([10, 0, 0, last].into()),
        stamp,
    });
    let learned = Fact {
        key: Learned::key(&name),
        body: Learned(announced.collect()).encode().ok(),
        ..attachment.clone()
    };
    let binding = Binding::Interface {
        name: format!("next-{name}"),
    };
    let standby = standby.then(|| Fact {
        key: Standby::key(&name),
        origin: lab::node(HOSTS[0]),
        body: Standby { binding }.encode().ok(),
        ..attachment.clone()
    });
    standby.into_iter().chain([learned]).collect()
}

fn claimant(fact: &Fact) -> String {
    AddressClaim::decode(fact.body.as_ref().unwrap()).unwrap().endpoint
}

fn verify(claim: &Claim) -> Option<u64> {
    (!claim.witnesses.is_empty()).then_some(1)
}

impl Records for World {
    fn objects<'a>(&'a self, kind: &'a str) -> Box<dyn Iterator<Item = &'a Intent> + 'a> {
        Box::new(self.intents.iter().filter(move |intent| &*intent.key.kind == kind))
    }

    fn object<'a>(&'a self, key: &Key) -> Box<dyn Iterator<Item = &'a Intent> + 'a> {
        let key = key.clone();
        Box::new(self.intents.iter().filter(move |intent| intent.key == key))
    }

    fn facts<'a>(&'a self) -> Box<dyn Iterator<Item = &'a Fact> + 'a> {
        Box::new(self.domain_facts())
    }

    fn said<'a>(&'a self, key: &'a Key) -> Box<dyn Iterator<Item = &'a Fact> + 'a> {
        Box::new(self.domain_facts().filter(move |fact| fact.key == *key))
    }
}

/// Applies an incremental change to the installed state, as a datapath would.
fn apply(installed: &mut Forwarding, change: Change) {
    let mut conditions = std::mem::take(&mut installed.conditions);
    change.update_conditions(&mut conditions);
    let mut stations = std::mem::take(&mut installed.stations);
    let before = Vec::from_iter(stations.values().map(|it| it.identity));
    for (at, station) in change.stations {
        match station {
            Some(station) => drop(stations.insert(at, station)),
            None => drop(stations.remove(&at)),
        }
    }
    for station in stations.values_mut() {
        match (change.identities.get(&station.identity), &change.previous_rules) {
            (Some(Some(groups)), Some(_)) => station.groups.clone_from(groups),
            (None, None) => {}
            other => panic!(
                "{} has an identity that the change gives as {other:?}",
                station.endpoint
            ),
        }
    }
    for gone in before
        .iter()
        .filter(|it| stations.values().all(|station| station.identity != **it))
    {
        assert_eq!(change.identities.get(gone), Some(&None));
    }
    let mut names = std::mem::take(&mut installed.names);
    names.retain(|name, _| !change.endpoints.contains(name));
    names.extend(change.forwarding.names.clone());
    let mut zone = change.forwarding.zone.clone();
    let aliases = std::mem::take(&mut installed.zone.aliases).into_iter();
    zone.aliases
        .extend(aliases.filter(|(name, _)| !change.endpoints.contains(name)));
    let hostnames = std::mem::take(&mut installed.zone.hostnames).into_iter();
    zone.hostnames
        .extend(hostnames.filter(|(name, _)| !change.endpoints.contains(name)));
    *installed = Forwarding {
        zone,
        names,
        stations,
        conditions,
        ..change.forwarding
    };
}

/// Compares both compilers after each step. Returns the numbers of incremental and of full compilations.
fn compare_compilers(host: NodeId, steps: &[Step]) -> Result<(usize, usize), TestCaseError> {
    let mut world = World::new();
    let (mut followed, mut installed) = IncrementalState::start(&world.view(), host, Holdings::of(&world));
    let (mut done, mut anew) = (0, 0);
    for step in steps {
        let touched = world.step(step);
        compare_excerpts(&followed, &touched, &world)?;
        let part = followed.affected_part(&touched, &world, &world.cluster(), &verify);
        prop_assert!(part.is_some(), "only endpoints change");
        match part.and_then(|part| followed.recompile(part)) {
            Some(change) => {
                apply(&mut installed, change);
                done += 1;
            }
            None => {
                (followed, installed) = IncrementalState::start(&world.view(), host, Holdings::of(&world));
                anew += 1;
            }
        }
        prop_assert_eq!(&installed, &overlay::compile(&world.view(), host), "after {:?}", step);
    }
    Ok((done, anew))
}

/// An excerpt must be current although `changed` is not compiled yet.
fn compare_excerpts(state: &IncrementalState, changed: &BTreeSet<Key>, world: &World) -> Result<(), TestCaseError> {
    let (whole, cluster) = (world.view(), world.cluster());
    for (name, endpoint) in &whole.endpoints {
        let selection = overlay::compile::incremental::Selection {
            endpoints: std::slice::from_ref(name),
            allocates_in: Some(&endpoint.spec.network),
        };
        let excerpt = state.excerpt(selection, changed, world, &cluster, &verify).unwrap();
        prop_assert_eq!(&excerpt.view.endpoints[name], endpoint);
        prop_assert_eq!(excerpt.involved_hosts(), whole.involved_hosts());
        for subnet in whole.subnets_without_address(name) {
            let free = BTreeSet::from_iter(whole.candidates(name, subnet, &[]));
            let offered = BTreeSet::from_iter(excerpt.candidates(name, subnet, &[]));
            prop_assert!(offered.is_subset(&free));
            for skipped in &free - &offered {
                let claim = format!("{}/{skipped}", endpoint.spec.network);
                prop_assert!(
                    Records::facts(world).any(|fact| *fact.key.name == *claim),
                    "{} is free",
                    claim
                );
            }
        }
    }
    Ok(())
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec((0..7usize, prop::option::weighted(0.85, endpoint())), 1..24)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn incremental_compile_equals_full_compile(steps in steps()) {
        for host in HOSTS {
            compare_compilers(lab::node(host), &steps)?;
        }
    }

    #[test]
    fn backend_edits_compile_incrementally(steps in steps(), edits in prop::collection::vec((0..3usize, 2..7u8), 1..5)) {
        let (host, mut world, key) = (lab::node("gamma"), World::new(), Key::new("LoadBalancer", "lb"));
        steps.iter().for_each(|step| drop(world.step(step)));
        let (mut followed, mut installed) = IncrementalState::start(&world.view(), host, Holdings::of(&world));
        let mut previous = (1, false);
        for (app, last) in edits {
            let same_host = last == 4;
            let backends = format!("{{app: a{app}}}}}, addresses: [10.0.0.{last}, 10.0.1.{last}], sameHost: {same_host}");
            let edited = lab::Input::read(&BASE_DOMAIN.replace("{app: a1}}, addresses: [10.0.0.4]", &backends));
            world.intents.retain(|it| it.key != key);
            world.intents.extend(edited.intents().into_iter().filter(|it| it.key == key));
            let part = followed.affected_part(&[key.clone()].into(), &world, &world.cluster(), &verify);
            match part.and_then(|part| followed.recompile(part)) {
                Some(change) => apply(&mut installed, change),
                None => {
                    prop_assert_ne!((app, same_host), previous, "other addresses need no full compile");
                    (followed, installed) = IncrementalState::start(&world.view(), host, Holdings::of(&world));
                }
            }
            previous = (app, same_host);
            prop_assert_eq!(&installed, &overlay::compile(&world.view(), host));
        }
    }
}

/// The property above would be vacuous if every step fell back to a full compilation.
#[test]
fn most_changes_compile_incrementally() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let (mut done, mut anew) = (0, 0);
    for _ in 0..64 {
        let steps = steps().new_tree(&mut runner).unwrap().current();
        let (d, a) = compare_compilers(lab::node("alpha"), &steps).unwrap();
        (done, anew) = (done + d, anew + a);
    }
    assert!(done > 2 * anew && done > 200, "{done} incremental, {anew} full");
}

#[test]
fn policy_edits_recompile_no_endpoint() {
    let host = lab::node("gamma");
    let (rule, policy) = ("action: allow, from", Key::new("SecurityPolicy", "web"));
    let table = [
        (rule, "action: deny, protocol: tcp, ports: [22], from", None),
        (rule, "action: deny, from", Some(Key::new("Endpoint", "e1"))),
        (
            "selector: {matchLabels: {app: a2}}",
            "selector: {matchLabels: {app: a0}}",
            None,
        ),
    ];
    for (old, new, also) in table {
        let mut world = World::new();
        let (mut followed, mut installed) = IncrementalState::start(&world.view(), host, Holdings::of(&world));
        world.intents = lab::Input::read(&BASE_DOMAIN.replace(old, new)).intents();
        let untouched = followed.affected_part(&also.iter().cloned().collect(), &world, &world.cluster(), &verify);
        let touched = also.into_iter().chain([policy.clone()]).collect();
        let part = followed
            .affected_part(&touched, &world, &world.cluster(), &verify)
            .unwrap();
        assert_eq!(part.names(), untouched.unwrap().names(), "{new}");
        let change = followed.recompile(part).unwrap();
        assert_eq!(change.previous_rules.as_ref(), Some(&installed.rules), "{new}");
        apply(&mut installed, change);
        assert_eq!(installed, overlay::compile(&world.view(), host));
    }
}

#[test]
fn policies_come_and_go_beside_an_undecodable_one() {
    let (host, mut world, web) = (lab::node("gamma"), World::new(), Key::new("SecurityPolicy", "web"));
    let damaged = world.intents.iter_mut().find(|it| &*it.key.name == "all").unwrap();
    damaged.body.as_mut().unwrap().version = u16::MAX;
    let (mut followed, mut installed) = IncrementalState::start(&world.view(), host, Holdings::of(&world));
    let with = world.intents.clone();
    let without = Vec::from_iter(with.iter().filter(|it| it.key != web).cloned());
    for intents in [without, with] {
        world.intents = intents;
        let part = followed.affected_part(&[web.clone()].into(), &world, &world.cluster(), &verify);
        apply(&mut installed, followed.recompile(part.unwrap()).unwrap());
        assert_eq!(installed, overlay::compile(&world.view(), host));
    }
}

#[test]
fn an_edit_of_clashing_load_balancers_needs_a_full_compile() {
    let mut world = World::new();
    world.intents = lab::Input::read(&BASE_DOMAIN.replace("10.8.0.1", "10.0.0.14")).intents();
    let (followed, _) = IncrementalState::start(&world.view(), lab::node("gamma"), Holdings::of(&world));
    for name in ["lb", "stray"] {
        let touched = [Key::new("LoadBalancer", name)].into();
        assert!(
            followed
                .affected_part(&touched, &world, &world.cluster(), &verify)
                .is_none(),
            "{name}"
        );
    }
}

#[test]
fn domain_network_and_router_changes_need_a_full_compile() {
    let world = World::new();
    let (followed, _) = IncrementalState::start(&world.view(), lab::node("alpha"), Holdings::of(&world));
    for kind in ["Domain", "Network", "Router"] {
        let touched = [Key::new(kind, "red")].into();
        assert!(
            followed
                .affected_part(&touched, &world, &world.cluster(), &verify)
                .is_none(),
            "{kind}"
        );
    }
    let nothing = followed.affected_part(&[Key::new("Later", "x")].into(), &world, &world.cluster(), &verify);
    assert_eq!(nothing.unwrap().names().len(), 0, "an unknown kind affects no endpoint");
}
