//! Updates of several domains at the same time.

use std::cell::Cell;
use std::time::Duration;

use aya::maps::{HashMap, Map, MapData};
use datapath::{Datapath, Error, PortState, SharedDatapath};
use datapath_common::step::Binding;
use datapath_common::{IndexedRule, RuleKey};
use overlay::forwarding::backends::Health;
use overlay::forwarding::chain::{Step, StepAction};
use overlay::forwarding::edge::Gateway;
use overlay::forwarding::{Action, Direction, Forwarding, Location, Protocol};
use overlay::object::Spec;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use crate::lab::{Host, host_and_idle_peer};
use crate::rig::namespace::Namespace;
use crate::routing::add_router;
use crate::scale::domain_with_stations;
use crate::wanted::{Workload, domain, label, rule};

/// A domain of many slices, with rule sets, tunnels, and a chain on its port `vm0`.
fn large(host: &Host, peer: &Host) -> Forwarding {
    let mut wanted = domain_with_stations(20_000, host, peer, &Namespace::borrowed("unused"));
    wanted.rules = vec![rule("all", Direction::Ingress, Protocol::Icmp(None, None), Action::Audit); 12_000];
    let step = Step {
        name: "guard".into(),
        id: 1,
        revision: 1,
        fails_open: false,
        action: StepAction::Unavailable,
    };
    wanted.chains.insert(label("guard"), vec![step]);
    let port = wanted.ports.get_mut(&label("web")).expect("the local port");
    port.binding = Workload::on_interface("web", 1, host, "vm0").binding;
    port.options.chains.selected_by = [vec![label("guard")], Vec::new()];
    wanted
}

/// Takes turns until the condition holds.
async fn turn_when(shared: &SharedDatapath, holds: impl Fn(&Datapath) -> bool) -> MutexGuard<'_, Datapath> {
    loop {
        let datapath = shared.lock().await;
        if holds(&datapath) {
            return datapath;
        }
    }
}

#[test]
fn a_large_update_lets_others_pass_and_keeps_what_it_needs() {
    let (mut host, peer) = host_and_idle_peer(true, false);
    host.kill();
    host.namespace.must("ip link add vm0 type veth peer name guest0");
    let red = large(&host, &peer);
    let same_interface = domain(
        "blue",
        200,
        &[&Workload::on_interface("vm", 2, &host, "vm0")],
        &host,
        &[],
    );
    let same_vni = domain("green", 100, &[], &host, &[]);
    let (config, pin) = (
        host.config(),
        host.pins().join(host.maps_folder()).join("STEP_BINDINGS"),
    );
    let test = async move || {
        let shared = SharedDatapath::new(Datapath::open(config).await.expect("it opens"));
        let bindings = Map::HashMap(MapData::from_pin(pin).expect("a pinned map"));
        let bindings = HashMap::<_, u32, Binding>::try_from(bindings).expect("a hash map");
        let is_done = Cell::new(false);
        let apply_red = async || is_done.set(shared.apply(&red, Instant::now()).await.is_ok());
        tokio::join!(apply_red(), async {
            // The chain is bound in the turn of the first slice. The periodic clean-up is due once a second.
            let mut datapath = turn_when(&shared, |_| bindings.keys().count() > 0).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            datapath.handle_events().await;
            drop(datapath);
            let ports = shared
                .apply(&same_interface, Instant::now())
                .await
                .expect("it fits")
                .ports;
            assert!(!is_done.get(), "the small domain has waited for the large one");
            assert!(
                matches!(&ports[&label("vm")], PortState::Waiting(why) if why.contains("red/web")),
                "{ports:?}"
            );
        });
        assert!(is_done.take());
        assert_eq!(bindings.keys().count(), 1, "the port bypasses its chain");
        assert_eq!(
            shared.apply(&red, Instant::now()).await.expect("it fits").operations,
            0,
            "sets or tunnels were lost"
        );

        shared.remove(&red.domain).await.expect("it is removed");
        tokio::join!(apply_red(), async {
            drop(turn_when(&shared, |datapath| datapath.domain_ids(&red.domain).is_some()).await);
            shared.apply(&same_vni, Instant::now()).await.expect("it fits");
        });
        assert!(is_done.get());
        let installed = shared.lock().await.domains();
        assert_eq!(
            installed,
            ["blue", "green"].map(label),
            "red has a port in the VNI that it lost"
        );
    };
    let limited = async move || tokio::time::timeout(Duration::from_secs(300), test()).await;
    host.namespace
        .thread(limited)
        .join()
        .expect("no panic")
        .expect("no deadlock");
}

#[test]
fn a_cancelled_update_leaves_no_unused_rules() {
    let (mut host, peer) = host_and_idle_peer(true, false);
    host.kill();
    let (red, config) = (large(&host, &peer), host.config());
    let pin = host.pins().join(host.maps_folder()).join("RULES");
    let test = async move || {
        let shared = SharedDatapath::new(Datapath::open(config).await.expect("it opens"));
        let has_rules = || {
            let rules = Map::HashMap(MapData::from_pin(&pin).expect("a pinned map"));
            let rules = HashMap::<_, RuleKey, IndexedRule>::try_from(rules).expect("a hash map");
            rules.keys().next().is_some()
        };
        let mut datapath = tokio::select! {
            applied = shared.apply(&red, Instant::now()) => panic!("it was not cancelled: {applied:?}"),
            datapath = turn_when(&shared, |_| has_rules()) => datapath,
        };
        let deadline = Instant::now() + Duration::from_secs(20);
        while has_rules() {
            assert!(Instant::now() < deadline, "the rules stay");
            datapath.events_pending().await;
            datapath.handle_events().await;
        }
    };
    host.namespace.thread(test).join().expect("no panic");
}

#[test]
fn an_outdated_update_takes_nothing_from_the_new_owner() {
    let (mut host, _peer) = host_and_idle_peer(true, false);
    host.kill();
    let with_address = |name, vni| {
        let mut wanted = domain(name, vni, &[], &host, &[]);
        add_router(&mut wanted);
        let text = "{kind: Gateway, domain: any, name: out, spec: {router: core, mode: nat, nodes: [here], \
                    interface: lo, nextHops: [203.0.113.254], snatAddresses: [203.0.113.1]}}";
        let Spec::Gateway(spec) = overlay::manifest::parse("test", text)
            .expect("a manifest")
            .remove(0)
            .object
            .spec
        else {
            unreachable!()
        };
        let gateway = Gateway {
            spec,
            nodes: vec![Some(Location::Here)],
            networks: wanted.networks.keys().cloned().collect(),
        };
        wanted.edge.gateways.insert(label("out"), gateway);
        wanted
    };
    let rivals = [
        ["red", "blue"].map(|name| domain(name, 100, &[], &host, &[])),
        [with_address("green", 200), with_address("yellow", 300)],
    ];
    let config = host.config();
    let test = async move || {
        let shared = SharedDatapath::new(Datapath::open(config).await.expect("it opens"));
        for [former, owner] in rivals {
            let before_handover = Instant::now();
            shared.apply(&owner, Instant::now()).await.expect("it fits");
            let late = shared.apply(&former, before_handover).await;
            assert!(matches!(late, Err(Error::Whole(_))), "{late:?}");
            let repairs = async || shared.apply(&owner, Instant::now()).await.expect("it fits").operations;
            assert_eq!(repairs().await, 0);
            shared
                .apply(&former, Instant::now())
                .await
                .expect("a current update takes it back");
            assert_ne!(repairs().await, 0);
            shared
                .lock()
                .await
                .set_health(&former.domain, Health::default())
                .expect("it is ignored");
            assert_eq!(repairs().await, 0);
        }
    };
    host.namespace.thread(test).join().expect("no panic");
}
