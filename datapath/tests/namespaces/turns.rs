//! Updates of several domains at the same time.

use std::cell::Cell;
use std::time::Duration;

use aya::maps::{HashMap, Map, MapData};
use datapath::{Datapath, PortState, SharedDatapath};
use datapath_common::step::Binding;
use overlay::forwarding::chain::{Step, StepAction};
use overlay::forwarding::{Action, Direction, Forwarding, Protocol};
use tokio::sync::MutexGuard;

use crate::lab::{Host, host_and_idle_peer};
use crate::rig::namespace::Namespace;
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
        let apply_red = async || is_done.set(shared.apply(&red).await.is_ok());
        tokio::join!(apply_red(), async {
            // The chain is bound in the turn of the first slice. The periodic clean-up is due once a second.
            let mut datapath = turn_when(&shared, |_| bindings.keys().count() > 0).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            datapath.handle_events().await;
            drop(datapath);
            let ports = shared.apply(&same_interface).await.expect("it fits").ports;
            assert!(!is_done.get(), "the small domain has waited for the large one");
            assert!(
                matches!(&ports[&label("vm")], PortState::Waiting(why) if why.contains("red/web")),
                "{ports:?}"
            );
        });
        assert!(is_done.take());
        assert_eq!(bindings.keys().count(), 1, "the port bypasses its chain");
        assert_eq!(
            shared.apply(&red).await.expect("it fits").operations,
            0,
            "sets or tunnels were lost"
        );

        shared.remove(&red.domain).await.expect("it is removed");
        tokio::join!(apply_red(), async {
            drop(turn_when(&shared, |datapath| datapath.domain_ids(&red.domain).is_some()).await);
            shared.apply(&same_vni).await.expect("it fits");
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
