//! Tests members whose published addresses are out of date.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use membership::service::{Liveness, Membership};

use crate::lab::{Host, counter, until, wait_for_liveness};
use crate::restoring::stop;

/// A node's published address, as known to this peer.
fn address(peer: &Membership, of: &Membership) -> SocketAddr {
    let members = peer.members();
    let member = members.iter().find(|member| member.id == of.id());
    member.unwrap().record.addresses[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hints_reconnect_members_that_all_changed_address() {
    let (one, a) = Host::start_first("one").await;
    let (two, b) = Host::join("two", &a).await;
    let (_other, stranger) = Host::start_first("one").await;
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
    stop(a).await;
    stop(b).await;

    // Port 0 gives each node a new port.
    let (a, b) = (one.start().await, two.start().await);
    let (new, stale) = (address(&b, &b), address(&a, &b));
    assert_ne!(new, stale);
    let hint = |places: Vec<SocketAddr>| a.hint(BTreeMap::from([(b.id(), places)]));

    // A hint can be wrong, but the node at that address cannot authenticate as the member.
    hint(vec![address(&stranger, &stranger)]);
    until("the stranger is refused", || counter(&a, "refused_certificate") > 0).await;
    assert_eq!(address(&a, &b), stale, "a hint changes no record");
    hint(vec![new]);
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
    wait_for_liveness(&b, &[(&a, Liveness::Live)]).await;
    until("b publishes its new address", || address(&a, &b) == new).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_at_one_address_are_reported() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    let (_three, c) = Host::join("three", &a).await;
    wait_for_liveness(&a, &[(&b, Liveness::Live), (&c, Liveness::Live)]).await;
    let (gone, place) = (b.id(), address(&c, &c));
    stop(b).await;
    a.hint(BTreeMap::from([(gone, vec![place])]));
    for peer in [&a, &c] {
        let alarms = || peer.alarms().into_iter().map(|alarm| alarm.message);
        until("the alarm is raised", || {
            alarms().any(|message| message.contains("two nodes advertise the same address"))
        })
        .await;
    }
}
