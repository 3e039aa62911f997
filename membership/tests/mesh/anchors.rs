//! Tests multiple anchors: automatic promotion, operation without a quorum, and distribution of the CA key.

use std::time::Duration;

use crate::lab::{DEADLINE, Host, label, red, until, wait_for_liveness, write, write_fact};
use membership::claim::{Claim, ClaimError};
use membership::id::NodeId;
use membership::service::{ConfigChangeError, Liveness, Membership, Outcome, SetupError, TokenError, join};

pub(crate) fn anchors(peer: &Membership) -> Vec<NodeId> {
    peer.cluster().anchors.nodes
}

fn sorted(peers: &[&Membership]) -> Vec<NodeId> {
    let mut ids: Vec<_> = peers.iter().map(|peer| peer.id()).collect();
    ids.sort();
    ids
}

/// Starts three nodes and waits until all are anchors and hold the CA key.
pub(crate) async fn three_anchors() -> ([Host; 3], [Membership; 3]) {
    three_anchors_at(membership::wire::Versions::SUPPORTED.max()).await
}

/// Like `three`, with this initial cluster version.
pub(crate) async fn three_anchors_at(version: u16) -> ([Host; 3], [Membership; 3]) {
    let (one, a) = Host::start_first_at("one", version).await;
    let (two, b) = Host::join("two", &a).await;
    let (three, c) = Host::join("three", &a).await;
    for (peer, others) in [(&a, [&b, &c]), (&b, [&a, &c]), (&c, [&a, &b])] {
        wait_for_liveness(peer, &others.map(|other| (other, Liveness::Live))).await;
    }
    let all = sorted(&[&a, &b, &c]);
    until("all three nodes list all three as anchors", || {
        [&a, &b, &c].iter().all(|peer| anchors(peer) == all)
    })
    .await;
    let hosts = [one, two, three];
    until("all three nodes hold the CA key", || {
        hosts.iter().all(|host| host.file("authority.key").exists())
    })
    .await;
    (hosts, [a, b, c])
}

/// Joins a new node with a token from this anchor.
async fn tries_to_join(name: &str, anchor: &Membership) -> Result<Outcome, SetupError> {
    let token = anchor.create_token(1, DEADLINE).await.unwrap();
    join(&Host::new().config, label(name), &token).await
}

/// Repeats a claim until it would survive the removal of any one anchor.
async fn claim_until_firm(peer: &Membership, key: &str) -> Claim {
    let claimed = tokio::time::timeout(DEADLINE, async {
        loop {
            match peer.claim(red(), key).await {
                Ok(claim) if claim.is_firm(&peer.cluster().anchors) => return claim,
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    });
    claimed.await.expect("all anchors acknowledge the claim")
}

/// Whether the peer accepts the claim's proof.
fn is_valid_proof(peer: &Membership, claim: &Claim) -> bool {
    let cluster = peer.cluster();
    let proof = peer.read(|replica| claim.verify(&cluster.anchors, replica.keyring(), cluster.id));
    proof.is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn firm_claim_survives_removal_of_all_but_one_anchor() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
    // Acknowledged by the only anchor so far.
    let early = b.claim(red(), "10.0.0.1").await.unwrap();
    assert!(early.is_firm(&b.cluster().anchors));
    let (_three, c) = Host::join("three", &a).await;
    until("all nodes are anchors", || {
        [&a, &b, &c].iter().all(|peer| anchors(peer).len() == 3)
    })
    .await;
    assert!(!early.is_firm(&b.cluster().anchors) && b.lacks_witnesses(&early));
    let firm = claim_until_firm(&b, "10.0.0.1").await;
    b.remove_node("one").await.unwrap();
    until("c applies the removal", || anchors(&c).len() == 2).await;
    for peer in [&b, &c] {
        assert!(is_valid_proof(peer, &firm) && !is_valid_proof(peer, &early));
    }
    let of_two = claim_until_firm(&b, "10.0.0.2").await;
    b.remove_node("three").await.unwrap();
    assert!(is_valid_proof(&b, &firm) && is_valid_proof(&b, &of_two) && !is_valid_proof(&b, &early));
}

/// Claims a key and asserts success. The claim may wait for a new anchor's ledger handover.
async fn assert_claim(peer: &Membership, key: &str) {
    let claimed = peer.claim(red(), key).await;
    assert!(claimed.is_ok(), "{key}: {claimed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_grows_from_one_anchor_to_three() {
    let (one, a) = Host::start_first("one").await;
    let (two, b) = Host::join("two", &a).await;
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
    // A claim granted by the single anchor must stay valid once there are three.
    let held = b.claim(red(), "10.0.0.1").await.unwrap();
    assert_eq!((anchors(&a), a.anchors().majority), (vec![a.id()], 1));
    assert!(matches!(b.create_token(1, DEADLINE).await, Err(TokenError::NotAnchor(of)) if of == [a.id()]));
    assert!(matches!(b.add_anchor("two").await, Err(ConfigChangeError::NotAnchor(of)) if of == [a.id()]));
    assert!(!two.file("authority.key").exists());

    let (three, c) = Host::join("three", &a).await;
    let all = sorted(&[&a, &b, &c]);
    until("all nodes list all three as anchors", || {
        [&a, &b, &c].iter().all(|peer| anchors(peer) == all)
    })
    .await;
    assert_eq!(c.anchors().majority, 2);
    until("all anchors hold the CA key", || {
        [&one, &two, &three]
            .iter()
            .all(|host| host.file("authority.key").exists())
    })
    .await;
    use std::os::unix::fs::PermissionsExt as _;
    let mode = std::fs::metadata(three.file("authority.key"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    let firm = claim_until_firm(&b, "10.0.0.1").await;
    assert_eq!((held.witnesses.len(), firm.witnesses.len()), (1, 3));
    assert_eq!(
        b.claim(red(), "10.0.0.1").await,
        Ok(firm),
        "a repeated claim is unchanged"
    );
    let taken = ClaimError::Held {
        key: "10.0.0.1".into(),
        holder: b.id(),
    };
    // The two new anchors form a quorum by themselves, and know the first anchor's grants.
    assert_claim(&c, "10.0.0.2").await;
    a.shutdown().await;
    wait_for_liveness(&c, &[(&a, Liveness::Dead), (&b, Liveness::Live)]).await;
    assert_eq!(c.claim(red(), "10.0.0.1").await, Err(taken));
    let joined = tries_to_join("four", &c).await;
    assert!(matches!(joined, Ok(Outcome::Made { .. })), "{joined:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_waits_for_restarting_anchor() {
    let (hosts, [a, b, c]) = three_anchors().await;
    let token = a.create_token(1, DEADLINE).await.unwrap();
    b.shutdown().await;
    c.shutdown().await;
    let fourth = Host::new();
    let (joined, _c) = tokio::join!(join(&fourth.config, label("four"), &token), hosts[2].start());
    assert!(matches!(joined, Ok(Outcome::Made { .. })), "{joined:?}");
}

#[test]
fn anchor_that_has_just_crashed_does_not_count_towards_the_next_quorum() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (hosts, [a, b, c]) = runtime.block_on(three_anchors());
    runtime.block_on(crate::restoring::stop(c));
    // Its tasks run only inside `block_on`, so it then falls silent with open connections.
    let crashing = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let c = crashing.block_on(async {
        let c = crate::certificates::restart(&hosts[2]).await;
        until("it reconnects", || crate::certificates::connected(&c) == 2).await;
        assert_claim(&c, "10.0.0.1").await;
        c
    });
    for refused in runtime.block_on(async { [a.drop_anchor("two").await, a.remove_node("two").await] }) {
        assert!(
            matches!(&refused, Err(ConfigChangeError::Stranded(lost)) if *lost == [c.id()]),
            "{refused:?}"
        );
    }
    runtime.block_on(a.drop_anchor("three")).unwrap();
    assert_eq!(anchors(&a), sorted(&[&a, &b]));
}

/// Only the departing anchor sees the votes, and the remaining one has no quorum under the old list.
#[test]
fn anchor_that_stops_right_after_stepping_down_leaves_a_working_list() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for leaves_cluster in [false, true] {
        let (one, a) = runtime.block_on(Host::start_first("one"));
        // Its tasks run only inside `block_on`.
        let departing = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let _two = departing.block_on(async {
            let (two, b) = second_anchor(&a).await;
            match leaves_cluster {
                true => b.leave().await.unwrap(),
                false => drop(b.drop_anchor("two").await.unwrap()),
            }
            (two, b)
        });
        runtime.block_on(async {
            a.shutdown().await;
            let a = crate::certificates::restart(&one).await;
            assert_eq!(anchors(&a), [a.id()], "leaves the cluster: {leaves_cluster}");
            assert_claim(&a, "10.0.0.2").await;
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_anchor_passes_on_a_demotion_that_the_others_lack() {
    let (one, a) = Host::start_first("one").await;
    let (_two, b) = second_anchor(&a).await;
    a.shutdown().await;
    let before = tempfile::tempdir().unwrap();
    crate::restoring::copy(&one.config.data, before.path());
    let a = crate::certificates::restart(&one).await;
    assert_claim(&a, "10.0.0.2").await;
    b.drop_anchor("two").await.unwrap();
    a.shutdown().await;
    crate::restoring::copy(before.path(), &one.config.data);

    let a = crate::certificates::restart(&one).await;
    until("a learns of the demotion", || anchors(&a) == [a.id()]).await;
    assert_claim(&a, "10.0.0.3").await;
    assert_claim(&b, "10.0.0.4").await;
}

/// Adds the anchor "two" to a cluster of one node.
async fn second_anchor(first: &Membership) -> (Host, Membership) {
    let (two, b) = Host::join("two", first).await;
    wait_for_liveness(first, &[(&b, Liveness::Live)]).await;
    first.add_anchor("two").await.unwrap();
    until("b knows that it is an anchor", || anchors(&b).len() == 2).await;
    assert_claim(&b, "10.0.0.1").await;
    (two, b)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_quorum_blocks_joins_and_claims_but_not_writes() {
    let (hosts, [a, b, c]) = three_anchors().await;
    assert_claim(&c, "10.0.0.1").await;
    let early = a.create_token(1, 10 * DEADLINE).await.unwrap();
    b.shutdown().await;
    c.shutdown().await;
    wait_for_liveness(&a, &[(&b, Liveness::Dead), (&c, Liveness::Dead)]).await;
    let fourth = Host::new();
    let refused = join(&fourth.config, label("four"), &early).await;
    assert!(
        matches!(&refused, Err(SetupError::NoMajority(why)) if why.contains("1 of 3 anchors agreed, 2 are needed")),
        "{refused:?}"
    );
    assert!(matches!(
        a.claim(red(), "10.0.0.2").await,
        Err(ClaimError::NoMajority { answered: 1, .. })
    ));
    let alone = a.drop_anchor(c.id().as_str()).await;
    assert!(
        matches!(alone, Err(ConfigChangeError::NoMajority { agreed: 1, .. })),
        "{alone:?}"
    );
    let intent = write(&a, "net", "1").await;
    let fact = write_fact(&a, "port", "here").await;
    assert!(a.holds(&intent) && a.holds(&fact), "writing needs no anchor");

    let c = hosts[2].start().await;
    wait_for_liveness(&c, &[(&a, Liveness::Live), (&b, Liveness::Dead)]).await;
    wait_for_liveness(&a, &[(&c, Liveness::Live), (&b, Liveness::Dead)]).await;
    until("the writes replicate", || c.holds(&intent) && c.holds(&fact)).await;
    // The token was not spent by the refusal.
    let joined = join(&fourth.config, label("four"), &early).await;
    assert!(matches!(joined, Ok(Outcome::Made { .. })), "{joined:?}");
    // Dropping c would leave a and the dead b, which have no quorum.
    let blind = a.drop_anchor("three").await;
    assert!(
        matches!(&blind, Err(ConfigChangeError::Stranded(lost)) if *lost == [b.id()]),
        "{blind:?}"
    );
    // A demoted anchor also loses the CA key.
    a.drop_anchor("two").await.unwrap();
    assert_eq!((anchors(&a), a.anchors().majority), (sorted(&[&a, &c]), 2));
    let b = hosts[1].start().await;
    until("b learns that it was demoted", || anchors(&b) == sorted(&[&a, &c])).await;
    until("b deletes the CA key", || !hosts[1].file("authority.key").exists()).await;
    assert!(matches!(
        b.create_token(1, DEADLINE).await,
        Err(TokenError::NotAnchor(_))
    ));
    a.add_anchor("two").await.unwrap();
    until("b fetches the CA key again", || hosts[1].file("authority.key").exists()).await;
    let again = a.add_anchor("two").await;
    assert!(matches!(again, Err(ConfigChangeError::Illegal(_))), "{again:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_keeps_working_without_any_anchor() {
    let (hosts, [a, b, c]) = three_anchors().await;
    let (four, d) = Host::join("four", &b).await;
    let (_five, e) = Host::join("five", &c).await;
    wait_for_liveness(
        &d,
        &[
            (&a, Liveness::Live),
            (&b, Liveness::Live),
            (&c, Liveness::Live),
            (&e, Liveness::Live),
        ],
    )
    .await;
    assert_eq!(anchors(&e).len(), 3, "automatic promotion stops at three anchors");
    until("d knows all three anchors", || anchors(&d).len() == 3).await;
    assert_claim(&d, "10.0.0.1").await;
    for peer in [&a, &b, &c] {
        peer.shutdown().await;
    }
    wait_for_liveness(
        &d,
        &[
            (&a, Liveness::Dead),
            (&b, Liveness::Dead),
            (&c, Liveness::Dead),
            (&e, Liveness::Live),
        ],
    )
    .await;
    let mark = write(&d, "net", "1").await;
    until("the write replicates", || e.holds(&mark)).await;
    let held = d.claim(red(), "10.0.0.1").await;
    assert!(held.is_ok(), "an existing claim needs no anchor: {held:?}");
    d.shutdown().await;
    let d = four.start().await;
    assert_eq!(anchors(&d).len(), 3, "the cluster configuration is persisted");
    until("d reconnects to e without an anchor", || {
        d.members()
            .iter()
            .any(|member| member.id == e.id() && member.rtt.is_some())
    })
    .await;
    assert!(matches!(
        d.claim(red(), "10.0.0.9").await,
        Err(ClaimError::NoMajority { answered: 0, .. })
    ));
    drop(hosts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_anchor_changes_are_serialized() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    let (_four, _d) = Host::join("four", &a).await;
    let (_five, _e) = Host::join("five", &b).await;
    until("a and b are connected to all members", || {
        [&a, &b]
            .iter()
            .all(|peer| peer.members().iter().filter(|m| m.rtt.is_some()).count() == 4)
    })
    .await;
    let (first, second) = tokio::join!(a.add_anchor("four"), b.add_anchor("five"));
    assert!(first.is_ok() && second.is_ok(), "{first:?} {second:?}");
    until("all nodes see both new anchors", || {
        [&a, &b, &c].iter().all(|peer| anchors(peer).len() == 5)
    })
    .await;
    let versions: Vec<_> = [&a, &b, &c].iter().map(|peer| peer.anchors().version).collect();
    assert_eq!(versions, [5, 5, 5]);
    let (first, second) = tokio::join!(a.drop_anchor("three"), b.drop_anchor("three"));
    assert!(first.is_ok() || second.is_ok(), "{first:?} {second:?}");
    until("all nodes see the demotion", || {
        [&a, &b, &c].iter().all(|peer| anchors(peer).len() == 4)
    })
    .await;
}

/// Two anchors must not admit two nodes with the same name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_name_is_unique_across_anchors() {
    let (_hosts, [a, b, _c]) = three_anchors().await;
    let tokens = [
        a.create_token(1, DEADLINE).await.unwrap(),
        b.create_token(1, DEADLINE).await.unwrap(),
    ];
    let (left, right) = (Host::new(), Host::new());
    let first = join(&left.config, label("four"), &tokens[0]).await;
    assert!(matches!(first, Ok(Outcome::Made { .. })), "{first:?}");
    let second = join(&right.config, label("four"), &tokens[1]).await;
    assert!(
        matches!(&second, Err(SetupError::NotLetIn(why)) if why.contains("four")),
        "{second:?}"
    );
    let other = tokio::time::timeout(Duration::from_secs(30), join(&right.config, label("five"), &tokens[1])).await;
    assert!(matches!(other, Ok(Ok(Outcome::Made { .. }))), "{other:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_quorum_raises_alarm() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    let alarm = || a.alarms().into_iter().find(|alarm| alarm.name == "anchors-unreachable");
    c.shutdown().await;
    wait_for_liveness(&a, &[(&b, Liveness::Live), (&c, Liveness::Dead)]).await;
    assert_eq!(alarm(), None, "two of three are enough");
    b.shutdown().await;
    until("the alarm is raised", || alarm().is_some()).await;
    let words = alarm().map(|alarm| alarm.message).unwrap_or_default();
    assert!(words.contains("two") && words.contains("2 of 3"), "{words}");
}
