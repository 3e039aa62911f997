//! Tests CA rotation: with offline members, with failed anchors, forced and cancelled.

use membership::id::NodeId;
use membership::service::{ConfigChangeError, Liveness, Membership, RotateError, SetupError, join};

use crate::anchors::three_anchors;
use crate::certificates::{connected, restart};
use crate::lab::{DEADLINE, Host, label, until, visible_body, wait_for_liveness, write};

fn roots(peer: &Membership) -> usize {
    peer.ca().roots.len()
}

/// Waits until all peers report exactly these members as lacking a certificate from the issuing root.
async fn wait_for_pending(peers: &[&Membership], wanted: &[NodeId]) {
    let mut wanted = wanted.to_vec();
    wanted.sort();
    until("only the expected members have not renewed", || {
        peers.iter().all(|peer| peer.ca().pending == wanted)
    })
    .await;
}

/// Number of CA keys in the host's data directory.
fn keys(host: &Host) -> usize {
    let names = ["authority.key", "authority-2.key"];
    names.iter().filter(|name| host.file(name).exists()).count()
}

fn rotating(peer: &Membership) -> Option<String> {
    let alarms = peer.alarms().into_iter();
    alarms
        .filter(|alarm| alarm.name == "ca-rotating")
        .map(|alarm| alarm.message)
        .next()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_completes_with_offline_member_and_lost_anchor() {
    let ([one, two, _three], [a, b, c]) = three_anchors().await;
    let (four, d) = Host::join("four", &a).await;
    let (five, e) = Host::join("five", &a).await;
    wait_for_liveness(
        &e,
        &[
            (&a, Liveness::Live),
            (&b, Liveness::Live),
            (&c, Liveness::Live),
            (&d, Liveness::Live),
        ],
    )
    .await;
    let early = a.create_token(1, DEADLINE).await.unwrap();
    let former = a.ca().roots.remove(0).certificate;
    for peer in [&c, &e] {
        peer.shutdown().await;
    }
    wait_for_liveness(
        &a,
        &[
            (&b, Liveness::Live),
            (&c, Liveness::Dead),
            (&d, Liveness::Live),
            (&e, Liveness::Dead),
        ],
    )
    .await;
    assert!(matches!(
        d.rotate_ca().await,
        Err(RotateError::Decree(ConfigChangeError::NotAnchor(_)))
    ));
    assert!(matches!(
        a.finish_ca_rotation(true).await,
        Err(RotateError::NotUnderWay)
    ));

    a.rotate_ca().await.unwrap();
    assert!(matches!(a.rotate_ca().await, Err(RotateError::UnderWay)));
    wait_for_pending(&[&a, &b, &d], &[c.id(), e.id()]).await;
    let ca = a.ca();
    let leaves: Vec<usize> = ca.roots.iter().map(|root| root.leaves).collect();
    assert_eq!((ca.members, leaves), (5, vec![2, 3]));
    let root_flags: Vec<_> = ca.roots.iter().map(|root| (root.issues, root.held)).collect();
    assert_eq!(root_flags, [(false, true), (true, true)]);
    assert!(ca.roots[0].certificate == former && ca.roots[1].not_before > not_before(&former));
    let words = rotating(&a).unwrap();
    assert!(words.contains("3 of 5") && words.contains("three"), "{words}");
    let refused = b.finish_ca_rotation(false).await;
    assert!(
        matches!(&refused, Err(RotateError::Pending(of)) if of.len() == 2),
        "{refused:?}"
    );

    // Joins still work. A token from before the rotation cannot verify the anchor, and the error explains why.
    let late = join(&Host::new().config, label("late"), &early).await;
    assert!(
        matches!(&late, Err(error @ SetupError::Stranger(_)) if error.to_string().contains("CA was replaced")),
        "{late:?}"
    );
    let (_six, f) = Host::join("six", &b).await;
    until("f connects", || connected(&f) == 3).await;
    assert!(!f.ca().pending.contains(&f.id()));

    // The offline member does not trust its peers' new certificates, and catches up through a join listener.
    let mark = write(&a, "net", "meanwhile").await;
    let e = five.start().await;
    until("e reconnects and catches up", || connected(&e) == 4 && e.holds(&mark)).await;
    wait_for_pending(&[&a, &b, &d, &e, &f], &[c.id()]).await;

    // Removing the lost anchor unblocks the rotation.
    a.remove_node("three").await.unwrap();
    wait_for_pending(&[&b], &[]).await;
    assert_eq!(b.finish_ca_rotation(false).await.unwrap(), []);
    let all = [&a, &b, &d, &e, &f];
    until("one root is left", || all.iter().all(|peer| roots(peer) == 1)).await;
    assert!(a.ca().roots[0].certificate != former && rotating(&a).is_none());
    until("the old root's key is deleted", || keys(&one) == 1 && keys(&two) == 1).await;
    d.shutdown().await;
    let d = restart(&four).await;
    until("d reconnects with its new certificate", || connected(&d) == 4).await;
    let (_seven, g) = Host::join("seven", &a).await;
    until("a new node connects to all members", || connected(&g) == 5).await;
}

fn not_before(root: &[u8]) -> std::time::Duration {
    membership::pki::root_validity(root).unwrap().0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_missed_forced_rotation_reconnects() {
    let (_one, a) = Host::start_first("one").await;
    let (two, b) = Host::join("two", &a).await;
    let net = write(&b, "net", "of two").await;
    until("b is connected and its write replicates", || {
        a.holds(&net) && connected(&b) == 1
    })
    .await;
    b.shutdown().await;
    until("b is disconnected", || connected(&a) == 0).await;
    a.rotate_ca().await.unwrap();
    wait_for_pending(&[&a], &[b.id()]).await;
    assert!(matches!(a.finish_ca_rotation(false).await, Err(RotateError::Pending(of)) if of == [b.id()]));
    assert_eq!(a.finish_ca_rotation(true).await.unwrap(), [b.id()]);
    // A node that joins afterwards accepts records written under the dropped root.
    let (_three, c) = Host::join("three", &a).await;
    until("c receives the offline member's write", || c.holds(&net)).await;
    assert_eq!((roots(&a), roots(&c)), (1, 1));

    let b = two.start().await;
    until("b reconnects under the new root", || {
        connected(&b) == 2 && roots(&b) == 1
    })
    .await;
    wait_for_pending(&[&a, &b, &c], &[]).await;
    let again = write(&b, "net", "again").await;
    until("b's write replicates", || a.holds(&again) && c.holds(&again)).await;
    assert_eq!(visible_body(&c, "net").as_deref(), Some("again"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_survives_loss_of_initiating_anchor() {
    let (hosts, [a, b, c]) = three_anchors().await;
    let (_four, d) = Host::join("four", &b).await;
    until("d connects", || connected(&d) == 3).await;
    a.rotate_ca().await.unwrap();
    a.shutdown().await;
    // The others either know of the rotation already, or resume it with the same candidate root.
    let again = c.rotate_ca().await;
    assert!(matches!(again, Ok(()) | Err(RotateError::UnderWay)), "{again:?}");
    // The stopped anchor may or may not have renewed its own certificate.
    until("the running nodes renew under the new root", || {
        [&b, &c, &d].iter().all(|peer| {
            let pending = peer.ca().pending;
            roots(peer) == 2 && pending.iter().all(|node| *node == a.id())
        })
    })
    .await;
    let lost = hosts[0].start().await;
    until("the restarted anchor reconnects", || connected(&lost) == 3).await;
    wait_for_pending(&[&b, &c, &d, &lost], &[]).await;
    assert_eq!(c.finish_ca_rotation(false).await.unwrap(), []);
    until("one root is left", || {
        [&b, &c, &d, &lost].iter().all(|peer| roots(peer) == 1)
    })
    .await;
    until("one key is left", || hosts.iter().all(|host| keys(host) == 1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_needs_quorum_and_can_be_cancelled() {
    let (hosts, [a, b, c]) = three_anchors().await;
    for peer in [&b, &c] {
        peer.shutdown().await;
    }
    until("a has no connections", || connected(&a) == 0).await;
    let alone = a.rotate_ca().await;
    assert!(
        matches!(
            &alone,
            Err(RotateError::NotKept {
                kept: 1,
                anchors: 3,
                ..
            })
        ),
        "{alone:?}"
    );
    assert_eq!((roots(&a), a.ca().pending), (1, vec![]));
    let (b, c) = (restart(&hosts[1]).await, restart(&hosts[2]).await);
    let all = [&a, &b, &c];
    until("the anchors reconnect", || all.iter().all(|peer| connected(peer) == 2)).await;
    let former = a.ca().roots.remove(0).certificate;
    a.rotate_ca().await.unwrap();
    wait_for_pending(&all, &[]).await;
    b.cancel_ca_rotation().await.unwrap();
    until("only the old root is trusted", || {
        all.iter().all(|peer| {
            let ca = peer.ca();
            ca.roots.len() == 1 && ca.roots[0].certificate == former && ca.pending.is_empty()
        })
    })
    .await;
    until("one key is left", || hosts.iter().all(|host| keys(host) == 1)).await;
    c.shutdown().await;
    let c = restart(&hosts[2]).await;
    until("c reconnects under the old root", || connected(&c) == 2).await;
}
