//! Tests that connections are rechecked when the trusted roots or the cluster version change, and that stale ones are
//! replaced.

use futures::FutureExt as _;
use tokio::sync::RwLock;

use super::table::Dialled;
use super::*;
use crate::pki::{Authority, LEAF_LIFETIME};

const SEEDS: [u8; 4] = [11, 12, 13, 14];

fn key(seed: u8) -> NodeKey {
    NodeKey::from_seed(&[seed; 32])
}

fn authorities() -> [Authority; 2] {
    let cluster = ClusterId::from_random([1; 16]);
    [1, 2].map(|seed| Authority::create(cluster, key(seed), wallclock::since_epoch()).unwrap())
}

fn roots(of: &[&Authority]) -> Roots {
    let certificates: Vec<Bytes> = of.iter().map(|authority| authority.certificate().clone()).collect();
    Roots::new(ClusterId::from_random([1; 16]), &certificates).unwrap()
}

fn leaf(authority: &Authority, seed: u8) -> Bytes {
    let now = wallclock::since_epoch();
    authority.issue(None, &key(seed).public(), LEAF_LIFETIME, now).unwrap()
}

/// Starts a mesh with a certificate issued by `by`, trusting the roots in `both`.
fn started(by: &Authority, both: &Roots, seed: u8) -> (Mesh, mpsc::Receiver<Event>) {
    started_with_gate(by, both, seed, &Arc::new(RwLock::new(())))
}

/// Like [`started`]. The mesh echoes each call once it can lock `gate` for reading.
fn started_with_gate(by: &Authority, both: &Roots, seed: u8, gate: &Arc<RwLock<()>>) -> (Mesh, mpsc::Receiver<Event>) {
    let gate = gate.clone();
    let handlers = Handlers {
        answer: Arc::new(move |_, _, request| Box::pin(gate.clone().read_owned().map(|_| Ok(request)))),
        join: Arc::new(|_| Box::pin(std::future::ready(()))),
    };
    let (events, receiver) = mpsc::channel(1024);
    let settings = Settings {
        key: &key(seed),
        certificate: &leaf(by, seed),
        roots: both.clone(),
        listen: "127.0.0.1:0".parse().unwrap(),
        counters: Arc::default(),
        wire: Versions::SUPPORTED,
        agreed: 1,
    };
    (Mesh::start(settings, handlers, events).unwrap(), receiver)
}

/// A member list with one member.
fn only(mesh: &Mesh) -> BTreeMap<NodeId, Vec<SocketAddr>> {
    BTreeMap::from([(mesh.0.own, vec![mesh.local_addr().unwrap()])])
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let waits = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(
        timeout(Duration::from_secs(30), waits).await.is_ok(),
        "timed out waiting until {what}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_and_version_changes_reject_outdated_connections() {
    let [former, latter] = authorities();
    let both = roots(&[&former, &latter]);
    let by = [&latter, &former, &former, &latter];
    let (meshes, _receiver): (Vec<Mesh>, Vec<_>) =
        SEEDS.iter().zip(by).map(|(seed, by)| started(by, &both, *seed)).unzip();
    let [thief, renewed, member] = [12, 13, 14].map(|seed| key(seed).id());
    let one = &meshes[0];
    for other in &meshes[1..] {
        other.set_members(only(one));
    }
    until("all are connected", || one.peers().len() == 3).await;
    let of = |peer: NodeId| one.0.table().connection(peer).unwrap();
    let old = of(thief);

    let only = roots(&[&latter]);
    one.set_credentials(&key(SEEDS[0]), &leaf(&latter, SEEDS[0]), only.clone())
        .unwrap();
    // A connection whose handshake finished just before the root was dropped is refused too.
    let late = one.0.register(thief, Dialled::Inbound, old, 1, None).await;
    assert_eq!(late.err(), Some(Close::Certificate));
    one.recheck(&only, &BTreeSet::from([renewed]));
    until("the untrusted peer is disconnected", || !one.is_connected(thief)).await;
    assert!(
        one.is_connected(renewed) && one.is_connected(member),
        "trusted peers stay connected"
    );
    assert!(
        one.refusals()
            .iter()
            .any(|(_, words, _)| words.contains(thief.as_str()))
    );

    // So is one that exchanged hellos just before the cluster version was raised.
    let established = of(member);
    one.set_cluster_version(2);
    let late = one.0.register(member, Dialled::Inbound, established, 1, None).await;
    assert_eq!(late.err(), Some(Close::WireVersion));
    for mesh in &meshes {
        mesh.close().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_at_a_new_address_replaces_its_preferred_connection() {
    let [authority, _] = authorities();
    let mut seeds = [SEEDS[0], SEEDS[1]];
    seeds.sort_by_key(|seed| key(*seed).id());
    let [(lower, _events), (former, _former_events), (moved, _moved_events)] =
        [seeds[0], seeds[1], seeds[1]].map(|seed| started(&authority, &roots(&[&authority]), seed));
    let is_connected_to = |mesh: &Mesh| {
        let connection = lower.0.table().connection(mesh.0.own);
        connection.is_some_and(|connection| connection.remote_address() == mesh.local_addr().unwrap())
    };

    lower.set_members(only(&former));
    until("the lower ID has dialled", || is_connected_to(&former)).await;
    moved.set_members(only(&lower));
    until("the new address is in use", || is_connected_to(&moved)).await;
    for mesh in [lower, former, moved] {
        mesh.close().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_survive_when_both_peers_have_dialled() {
    let [authority, _] = authorities();
    let mut seeds = [SEEDS[0], SEEDS[1]];
    seeds.sort_by_key(|seed| key(*seed).id());
    let gate = Arc::new(RwLock::new(()));
    let [(lower, _events), (higher, _higher_events)] =
        seeds.map(|seed| started_with_gate(&authority, &roots(&[&authority]), seed, &gate));
    let pairs = [(&lower, &higher), (&higher, &lower)];
    let connections = || pairs.map(|(from, to)| from.0.table().connection(to.0.own));
    higher.set_members(only(&lower));
    until("the higher ID has dialled", || {
        connections().iter().all(Option::is_some)
    })
    .await;
    let losing = connections().map(Option::unwrap);

    let closed_gate = gate.write().await;
    let calls = pairs.map(|(from, to)| from.call(to.0.own, Class::Application, "echo".into(), Duration::from_secs(30)));
    let replace = async {
        lower.set_members(only(&higher));
        futures::future::join_all(losing.iter().map(Connection::closed)).await;
        drop(closed_gate);
    };
    let (answers, ()) = tokio::join!(futures::future::join_all(calls), replace);
    for answer in answers {
        assert_eq!(answer.unwrap(), "echo");
    }
    for mesh in [lower, higher] {
        mesh.close().await;
    }
}
