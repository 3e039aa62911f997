//! Tests two clusters on one network, whose members dial each other's addresses. No data may cross, refusals must be
//! counted and reported, and both clusters must keep working.

use std::net::SocketAddr;
use std::time::Duration;

use crate::lab::{Host, counter, label, red, until, visible_body, wait_for_liveness, write, write_fact};
use crate::restoring::{restart_on_same_port, stop};
use membership::id::{NodeId, Scope};
use membership::record::Key;
use membership::service::{IntentWrite, Liveness, Membership, Outcome, join};

fn address(peer: &Membership, of: NodeId) -> Option<SocketAddr> {
    let members = peer.members();
    let found = members.iter().find(|member| member.id == of);
    found.and_then(|member| member.record.addresses.first().copied())
}

fn own_address(peer: &Membership) -> SocketAddr {
    address(peer, peer.id()).unwrap()
}

/// Number of connections refused by either side.
fn refused(peer: &Membership) -> u64 {
    let all = peer.counters();
    let refused = all.into_iter().filter(|(name, _)| name.starts_with("refused_"));
    refused.map(|(_, n)| n).sum()
}

/// Whether the peer has a `peer-refused` alarm that mentions this address.
fn reports_refusal_of(peer: &Membership, place: SocketAddr) -> bool {
    let alarms = peer.alarms();
    let mut named = alarms.iter().filter(|alarm| alarm.name == "peer-refused");
    named.any(|alarm| alarm.message.contains(&place.to_string()))
}

/// The signers of all records in the peer's replica.
fn signers(peer: &Membership) -> Vec<NodeId> {
    peer.read(|replica| {
        let scopes: Vec<&Scope> = replica.scopes().collect();
        let facts = scopes
            .iter()
            .flat_map(|scope| replica.facts(scope).map(|fact| fact.origin));
        let objects = scopes.iter().flat_map(|scope| replica.intents(scope));
        let writers = objects.flat_map(|(_, siblings)| siblings.all().map(|version| version.dot.writer));
        let mut signers: Vec<NodeId> = facts.chain(writers).collect();
        signers.sort();
        signers.dedup();
        signers
    })
}

/// Joins and starts a node on an address that another node used before.
async fn join_at(place: SocketAddr, name: &str, anchor: &Membership) -> (Host, Membership) {
    let mut host = Host::new();
    host.config.listen = place;
    let token = anchor.create_token(1, Duration::from_secs(60)).await.unwrap();
    let outcome = join(&host.config, label(name), &token).await.unwrap();
    assert!(matches!(outcome, Outcome::Made { .. }));
    let peer = restart_on_same_port(&host).await;
    (host, peer)
}

/// Writes on each peer and waits until all of them converge.
async fn check_replication(peers: &[&Membership], text: &str) {
    for (n, peer) in peers.iter().enumerate() {
        let name = format!("{text}-{n}");
        let marks = [write(peer, &name, text).await, write_fact(peer, &name, text).await];
        for other in peers {
            until("the writes replicate", || marks.iter().all(|mark| other.holds(mark))).await;
        }
    }
    let root = |peer: &Membership| peer.read(membership::replica::Replica::root_of_roots);
    until("the peers converge", || {
        peers.iter().all(|peer| root(peer) == root(peers[0]))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_sharing_addresses_stay_isolated() {
    let live = Liveness::Live;
    let (_h1, a1) = Host::start_first("one").await;
    let (mut h2, a2) = Host::join("two", &a1).await;
    let (mut h3, a3) = Host::join("three", &a1).await;
    let (_g1, b1) = Host::start_first("one").await;
    let (mut g2, b2) = Host::join("two", &b1).await;
    wait_for_liveness(&a1, &[(&a2, live), (&a3, live)]).await;
    wait_for_liveness(&b1, &[(&b2, live)]).await;
    // Write the same key in both clusters, with values that identify the cluster.
    for (peer, text) in [(&a1, "a"), (&b1, "b")] {
        write(peer, "lan", text).await;
    }
    let of_a = [a1.id(), a2.id(), a3.id()];

    // A member stops and a node of the other cluster takes its address, which its former peers keep dialling.
    let place = own_address(&a2);
    stop(a2).await;
    let (_g3, b3) = join_at(place, "three", &b1).await;
    until("dials to the reused address are refused", || {
        refused(&b3) > 0 && reports_refusal_of(&a1, place) && reports_refusal_of(&a3, place)
    })
    .await;
    assert!(counter(&a1, "refused_certificate") > 0, "{:?}", a1.counters());

    // A member of each cluster advertises an address of the other cluster.
    let (at_a, at_b) = (own_address(&a1), own_address(&b1));
    for (host, peer, first, wrong) in [(&mut h3, a3, &a1, at_b), (&mut g2, b2, &b1, at_a)] {
        let (id, own) = (peer.id(), own_address(&peer));
        stop(peer).await;
        host.config.listen = own;
        host.config.advertise = vec![wrong, own];
        let peer = restart_on_same_port(host).await;
        until("the wrong address is published", || address(first, id) == Some(wrong)).await;
        stop(peer).await;
        until("the dial to the wrong address is refused", || {
            reports_refusal_of(first, wrong)
        })
        .await;
    }
    until("both clusters count refusals", || refused(&a1) > 1 && refused(&b1) > 1).await;
    let (a3, b2) = (restart_on_same_port(&h3).await, restart_on_same_port(&g2).await);

    // Both clusters keep replicating internally.
    let blue: [&Membership; 3] = [&b1, &b2, &b3];
    check_replication(&[&a1, &a3], "amid").await;
    check_replication(&blue, "amid").await;
    wait_for_liveness(&b1, &[(&b2, live), (&b3, live)]).await;
    h2.config.listen = "127.0.0.1:0".parse().unwrap();
    let a2 = h2.start().await;
    let crimson = [&a1, &a2, &a3];
    for peer in crimson {
        let others: Vec<_> = crimson
            .iter()
            .filter(|other| other.id() != peer.id())
            .map(|other| (*other, live))
            .collect();
        wait_for_liveness(peer, &others).await;
    }
    check_replication(&crimson, "after").await;
    check_replication(&blue, "after").await;

    let of_b = [b1.id(), b2.id(), b3.id()];
    for (peers, own, other, text) in [(&crimson, of_a, of_b, "a"), (&blue, of_b, of_a, "b")] {
        for peer in peers {
            let mut wanted = own.to_vec();
            wanted.sort();
            let members: Vec<NodeId> = peer.members().iter().map(|member| member.id).collect();
            assert_eq!((members, signers(peer)), (wanted.clone(), wanted));
            assert!(
                other
                    .iter()
                    .all(|id| peer.read(|replica| replica.keyring().key(*id).is_none()))
            );
            assert_eq!(visible_body(peer, "lan").as_deref(), Some(text));
            assert_eq!(peer.cluster().id, peers[0].cluster().id);
            let seen = ["bad_frames", "gossip_invalid"].map(|name| counter(peer, name));
            assert_eq!(seen, [0; 2], "no foreign traffic passed the handshake");
        }
    }
    assert_ne!(a1.cluster().roots, b1.cluster().roots);
    // A deletion in one cluster does not affect the other.
    let delete = IntentWrite {
        key: Key::new("Network", "lan"),
        body: None,
    };
    let mark = a2.write_intent(red(), "tester", vec![delete]).await.unwrap();
    until("the deletion replicates", || {
        crimson.iter().all(|peer| peer.holds(&mark))
    })
    .await;
    assert!(
        visible_body(&a1, "lan").is_none()
            && blue
                .iter()
                .all(|peer| visible_body(peer, "lan").as_deref() == Some("b"))
    );
}
