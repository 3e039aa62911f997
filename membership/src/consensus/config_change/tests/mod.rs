//! Tests configuration changes and their chain, including misbehaving anchors and relays.

pub(crate) mod simulation;
pub(crate) mod wire_version;

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::chain::WINDOW;
use super::*;
use crate::record::node::{Anchors, Cluster};
use crate::sim::fixture::Host;

pub(crate) fn initial_config(hosts: &[&Host]) -> ClusterConfig {
    let keys: BTreeMap<NodeId, [u8; 32]> = hosts.iter().map(|host| (host.id(), host.public())).collect();
    let cluster = Cluster {
        id: ClusterId::from_random([1; 16]),
        name: "lab".parse().unwrap(),
        roots: vec![Bytes::from_static(b"root")],
        anchors: Anchors::new(1, keys.keys().copied().collect()),
    };
    ClusterConfig::initial(&cluster, &keys).unwrap()
}

/// The removal of a host.
pub(super) fn removal_of(host: &Host, cut: u64) -> Removal {
    Removal {
        node: host.id(),
        key: host.public(),
        name: "host".parse().unwrap(),
        cut,
    }
}

pub(crate) fn ballot(round: u64, by: &Host) -> Ballot {
    Ballot { round, by: by.id() }
}

pub(crate) fn decided_change(change: ConfigChange, ballot: Ballot, by: &[&Host]) -> DecidedChange {
    DecidedChange {
        seals: by
            .iter()
            .map(|host| SignedAccept::sign(*host, ballot, &change))
            .collect(),
        decree: change,
        ballot,
    }
}

fn hosts(count: u8) -> Vec<Host> {
    (1..=count).map(Host::new).collect()
}

#[test]
fn change_needs_quorum_signatures_under_one_ballot() {
    let hosts = hosts(5);
    let [a, b, c, d, new] = &hosts[..] else { panic!() };
    let config = initial_config(&[a, b, c]);
    let change = config.next_change(ConfigAction::AddAnchor(new.public()));
    let one = ballot(1, a);
    let after = config
        .verify_and_apply(&decided_change(change.clone(), one, &[a, c]))
        .unwrap();
    assert_eq!((after.version(), after.anchors().len(), after.majority()), (2, 4, 3));
    assert_eq!(after.cluster().anchors.earlier.len(), 1);
    let few = |accepts: Vec<SignedAccept>| {
        config
            .verify_and_apply(&DecidedChange {
                decree: change.clone(),
                ballot: one,
                seals: accepts,
            })
            .unwrap_err()
    };
    let sign = |host: &Host, ballot: Ballot| SignedAccept::sign(host, ballot, &change);
    for (accepts, why) in [
        (vec![sign(a, one)], "one of three"),
        (vec![sign(a, one), sign(a, one)], "the same anchor twice"),
        (vec![sign(a, one), sign(b, ballot(2, a))], "signed for another ballot"),
        (vec![sign(a, one), sign(d, one)], "signed by a non-anchor"),
        (
            vec![
                sign(a, one),
                SignedAccept {
                    anchor: b.id(),
                    ..sign(c, one)
                },
            ],
            "attributed to the wrong anchor",
        ),
    ] {
        assert_eq!(few(accepts), InvalidChange::Seals(1, 2), "{why}");
    }
    let other = config.next_change(ConfigAction::AddAnchor(d.public()));
    let moved = DecidedChange {
        decree: other,
        ..decided_change(change.clone(), one, &[a, b, c])
    };
    assert_eq!(
        config.verify_and_apply(&moved),
        Err(InvalidChange::Seals(0, 2)),
        "signatures over a different change"
    );
    let stranger = ConfigChange {
        cluster: ClusterId::from_random([2; 16]),
        ..change
    };
    assert_eq!(
        config.verify_and_apply(&decided_change(stranger, one, &[a, b, c])),
        Err(InvalidChange::NotNext)
    );
}

#[test]
fn invalid_changes_are_refused_with_reason() {
    let hosts = hosts(9);
    let alone = initial_config(&[&hosts[0]]);
    let after = |config: &ClusterConfig, act: ConfigAction| config.apply(&config.next_change(act));
    let id = |n: usize| hosts[n].id();
    assert_eq!(
        after(&alone, ConfigAction::DropAnchor(id(0))),
        Err(InvalidChange::LastAnchor(id(0)))
    );
    assert_eq!(
        after(&alone, ConfigAction::Remove(removal_of(&hosts[0], 1))),
        Err(InvalidChange::LastAnchor(id(0)))
    );
    assert_eq!(
        after(&alone, ConfigAction::DropAnchor(id(1))),
        Err(InvalidChange::NoAnchor(id(1)))
    );
    assert_eq!(
        after(&alone, ConfigAction::AddAnchor(hosts[0].public())),
        Err(InvalidChange::AnchorAlready(id(0)))
    );
    let without = after(&alone, ConfigAction::Remove(removal_of(&hosts[1], 5))).unwrap();
    assert_eq!(without.removed()[&id(1)].cut, 5);
    assert_eq!(
        after(&without, ConfigAction::Remove(removal_of(&hosts[1], 9))),
        Err(InvalidChange::Removed(id(1))),
        "the cutoff cannot be changed"
    );
    assert_eq!(
        after(&without, ConfigAction::AddAnchor(hosts[1].public())),
        Err(InvalidChange::Removed(id(1)))
    );
    let foreign = Removal {
        key: hosts[3].public(),
        ..removal_of(&hosts[2], 1)
    };
    assert_eq!(after(&alone, ConfigAction::Remove(foreign)), Err(InvalidChange::Key));
    let seven = initial_config(&hosts[..7].iter().collect::<Vec<_>>());
    assert_eq!(
        after(&seven, ConfigAction::AddAnchor(hosts[7].public())),
        Err(InvalidChange::TooManyAnchors)
    );

    let root = |text: &'static str| Bytes::from_static(text.as_bytes());
    let two = after(&alone, ConfigAction::AddRoot(root("second"))).unwrap();
    assert_eq!(two.roots().len(), 2);
    assert_eq!(
        after(&two, ConfigAction::AddRoot(root("third"))),
        Err(InvalidChange::Roots)
    );
    assert_eq!(
        after(&alone, ConfigAction::AddRoot(root("root"))),
        Err(InvalidChange::Roots),
        "duplicate root"
    );
    assert_eq!(
        after(&alone, ConfigAction::AddRoot(Bytes::from(vec![0; ROOT_BYTES_MAX + 1]))),
        Err(InvalidChange::Roots)
    );
    assert_eq!(
        after(&alone, ConfigAction::DropRoot(Digest::of(&[b"root"]))),
        Err(InvalidChange::Roots),
        "the last root cannot be dropped"
    );
    let one = after(&two, ConfigAction::DropRoot(Digest::of(&[b"root"]))).unwrap();
    assert_eq!(one.roots(), [root("second")]);
    assert_eq!(
        after(&one, ConfigAction::DropRoot(Digest::of(&[b"root"]))),
        Err(InvalidChange::Roots),
        "the root was already dropped"
    );
}

#[test]
fn removed_anchor_is_excluded_from_current_and_earlier_lists() {
    let hosts = hosts(3);
    let config = initial_config(&hosts.iter().collect::<Vec<_>>());
    let after = config
        .apply(&config.next_change(ConfigAction::Remove(removal_of(&hosts[1], 1))))
        .unwrap();
    let anchors = after.cluster().anchors;
    assert!(!anchors.nodes.contains(&hosts[1].id()));
    assert_eq!((anchors.earlier[0].nodes.len(), anchors.earlier[0].majority), (2, 2));
    assert_eq!(after.majority(), 2);
}

#[test]
fn anchor_list_grows_to_three_only_once() {
    let hosts = hosts(4);
    let mut config = initial_config(&[&hosts[0]]);
    for host in &hosts[1..3] {
        assert!(config.wants_more_anchors());
        config = config
            .apply(&config.next_change(ConfigAction::AddAnchor(host.public())))
            .unwrap();
    }
    assert!(!config.wants_more_anchors());
    let fewer = config
        .apply(&config.next_change(ConfigAction::Remove(removal_of(&hosts[1], 1))))
        .unwrap();
    assert!(
        !fewer.wants_more_anchors(),
        "a removed anchor is not replaced automatically"
    );
    let two = initial_config(&[&hosts[0], &hosts[1]]);
    let dropped = two
        .apply(&two.next_change(ConfigAction::DropAnchor(hosts[1].id())))
        .unwrap();
    assert!(!dropped.wants_more_anchors(), "dropping an anchor disables growth");
}

/// Builds a single-anchor configuration and `length` changes to it.
fn chain_of(host: &Host, length: usize) -> (ClusterConfig, Vec<DecidedChange>) {
    let first = initial_config(&[host]);
    let (mut now, mut steps) = (first.clone(), Vec::new());
    for number in 0..length {
        let act = if number % 2 == 0 {
            ConfigAction::AddRoot(Bytes::from(format!("root {number}")))
        } else {
            ConfigAction::DropRoot(Digest::of(&[format!("root {}", number - 1).as_bytes()]))
        };
        let step = decided_change(now.next_change(act), ballot(1, host), &[host]);
        now = now.verify_and_apply(&step).unwrap();
        steps.push(step);
    }
    (first, steps)
}

#[test]
fn chain_folds_old_changes_and_reports_gaps() {
    let host = Host::new(1);
    let (first, steps) = chain_of(&host, WINDOW + 10);
    let mut chain = Chain::new(first.clone());
    assert!(chain.merge(&steps).changed);
    assert_eq!(chain.changes().len(), WINDOW);
    assert_eq!(chain.current().version(), u64::try_from(WINDOW + 11).unwrap());
    let back = Chain::restore(chain.to_stored());
    assert_eq!((back.current(), back.changes()), (chain.current(), chain.changes()));
    assert_eq!(chain.merge(&steps), MergeOutcome::default(), "no change is new");
    let mut late = Chain::new(first);
    let taken = late.merge(&steps[5..]);
    assert_eq!((taken.changed, taken.missing), (false, Some(chain.current().version())));
    assert!(late.merge(&steps).changed);
    assert_eq!(late.current(), chain.current());
}

#[test]
fn fork_is_detected_and_chains_converge() {
    let host = Host::new(1);
    let first = initial_config(&[&host]);
    let fork = |root: &'static str| {
        let act = ConfigAction::AddRoot(Bytes::from_static(root.as_bytes()));
        decided_change(first.next_change(act), ballot(1, &host), &[&host])
    };
    let (left, right) = (fork("left"), fork("right"));
    let mut chains = [Chain::new(first.clone()), Chain::new(first.clone())];
    chains[0].merge([&left]);
    assert_eq!(chains[0].merge([&right]).forked, Some(2));
    chains[1].merge([&right]);
    assert_eq!(chains[1].merge([&left]).forked, Some(2));
    assert_eq!(chains[0].current(), chains[1].current());
    // The longer branch wins, whichever digest is higher.
    for (short, long) in [(&left, &right), (&right, &left)] {
        let config = first.verify_and_apply(long).unwrap();
        let further = decided_change(
            config.next_change(ConfigAction::DropRoot(Digest::of(&[b"root"]))),
            ballot(1, &host),
            &[&host],
        );
        for order in [
            [short, long, &further],
            [&further, long, short],
            [long, &further, short],
        ] {
            let mut chain = Chain::new(first.clone());
            for step in order.into_iter().chain([&further]) {
                chain.merge([short, long, step]);
            }
            assert_eq!(chain.current().version(), 3);
            assert_eq!(chain.current().digest(), further.decree.digest());
        }
    }
}

#[test]
fn acceptor_honours_its_promises() {
    let hosts = hosts(4);
    let [a, b, c, stranger] = &hosts[..] else { panic!() };
    let chain = Chain::new(initial_config(&[a, b, c]));
    let mut ledger = AcceptorState::default();
    let prepare = |round, by: &Host| Request::Prepare {
        version: 2,
        ballot: ballot(round, by),
    };
    let change = chain.current().next_change(ConfigAction::AddAnchor(stranger.public()));
    let accept = |round, by: &Host, change: &ConfigChange| Request::Accept {
        ballot: ballot(round, by),
        decree: change.clone(),
    };
    let promised = |round, by: &Host, accepted: Option<(Ballot, ConfigChange)>| Reply::Promised {
        ballot: ballot(round, by),
        accepted,
    };
    assert_eq!(ledger.handle(&chain, a, b.id(), &prepare(5, b)), promised(5, b, None));
    assert_eq!(
        ledger.handle(&chain, a, c.id(), &prepare(4, c)),
        Reply::Outbid(ballot(5, b))
    );
    assert_eq!(
        ledger.handle(&chain, a, c.id(), &accept(4, c, &change)),
        Reply::Outbid(ballot(5, b))
    );
    let first = ledger.handle(&chain, a, b.id(), &accept(5, b, &change));
    assert!(matches!(first, Reply::Sealed { .. }));
    assert_eq!(
        ledger.handle(&chain, a, b.id(), &accept(5, b, &change)),
        first,
        "a retry gets the same reply"
    );
    let other = chain.current().next_change(ConfigAction::DropAnchor(c.id()));
    assert_eq!(
        ledger.handle(&chain, a, b.id(), &accept(5, b, &other)),
        Reply::Outbid(ballot(5, b)),
        "one change per ballot"
    );
    assert_eq!(
        ledger.handle(&chain, a, c.id(), &prepare(6, c)),
        promised(6, c, Some((ballot(5, b), change.clone())))
    );
    for (proposer, request, why) in [
        (stranger, prepare(9, stranger), "not an anchor"),
        (b, prepare(9, c), "another node's ballot"),
        (
            c,
            accept(
                6,
                c,
                &ConfigChange {
                    previous: Digest::default(),
                    ..other.clone()
                },
            ),
            "wrong predecessor",
        ),
    ] {
        let before = ledger.clone();
        let answer = ledger.handle(&chain, a, proposer.id(), &request);
        assert!(matches!(answer, Reply::Refused(_)), "{why}: {answer:?}");
        assert_eq!(ledger, before, "{why}");
    }
    assert!(matches!(
        ledger.handle(&chain, stranger, b.id(), &prepare(9, b)),
        Reply::Refused(_)
    ));
    let ahead = Request::Prepare {
        version: 3,
        ballot: ballot(1, b),
    };
    assert_eq!(ledger.handle(&chain, a, b.id(), &ahead), Reply::Behind(1));
    let mut moved = chain.clone();
    moved.merge([&decided_change(change, ballot(5, b), &[a, b])]);
    assert_eq!(
        ledger.handle(&moved, a, c.id(), &prepare(7, c)),
        Reply::Further(moved.since(1))
    );
}

#[test]
fn proposer_adopts_possibly_decided_change() {
    let hosts = hosts(4);
    let [a, b, c, new] = &hosts[..] else { panic!() };
    let config = initial_config(&[a, b, c]);
    let (mine, theirs) = (
        config.next_change(ConfigAction::DropAnchor(c.id())),
        config.next_change(ConfigAction::AddAnchor(new.public())),
    );
    let (mut proposal, _) = Proposal::new(config.clone(), mine, ballot(7, a));
    let promise = |accepted| Reply::Promised {
        ballot: ballot(7, a),
        accepted,
    };
    assert_eq!(proposal.handle_reply(a.id(), promise(None)), ProposerAction::Wait);
    assert_eq!(
        proposal.handle_reply(a.id(), promise(None)),
        ProposerAction::Wait,
        "duplicate promise"
    );
    assert_eq!(
        proposal.handle_reply(new.id(), promise(None)),
        ProposerAction::Wait,
        "not an anchor"
    );
    let accepted = Some((ballot(3, b), theirs.clone()));
    assert_eq!(
        proposal.handle_reply(b.id(), promise(accepted)),
        ProposerAction::Wait,
        "the third anchor has not replied"
    );
    assert_eq!(
        proposal.stop_waiting(),
        Some(Request::Accept {
            ballot: ballot(7, a),
            decree: theirs.clone()
        })
    );
    let sign = |host: &Host, round| Reply::Sealed {
        ballot: ballot(round, a),
        seal: SignedAccept::sign(host, ballot(round, a), &theirs),
    };
    assert_eq!(
        proposal.handle_reply(a.id(), sign(a, 6)),
        ProposerAction::Wait,
        "another ballot"
    );
    assert_eq!(
        proposal.handle_reply(b.id(), sign(a, 7)),
        ProposerAction::Wait,
        "another anchor's signature"
    );
    assert_eq!(proposal.handle_reply(a.id(), sign(a, 7)), ProposerAction::Wait);
    let ProposerAction::Decided(decided) = proposal.handle_reply(b.id(), sign(b, 7)) else {
        panic!()
    };
    assert_eq!(config.verify_and_apply(&decided).unwrap().anchors().len(), 4);
    let (mut proposal, _) = Proposal::new(config.clone(), theirs.clone(), ballot(8, a));
    assert_eq!(
        proposal.handle_reply(b.id(), Reply::Refused("no".to_owned())),
        ProposerAction::Wait
    );
    assert_eq!(
        proposal.handle_reply(c.id(), Reply::Refused("no".to_owned())),
        ProposerAction::Refused("no".to_owned())
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// The resulting chain does not depend on order, duplicates or forgeries.
    #[test]
    fn any_order_gives_the_same_chain(
        length in 1usize..8,
        order in proptest::collection::vec((0usize..8, 0u8..4), 0..24),
    ) {
        let host = Host::new(1);
        let (first, steps) = chain_of(&host, length);
        let mut chain = Chain::new(first.clone());
        for (at, kind) in order {
            let step = steps[at % length].clone();
            let step = match kind {
                0 => decided_change(step.decree.clone(), ballot(9, &Host::new(9)), &[&Host::new(9)]),
                1 => DecidedChange { decree: ConfigChange { act: ConfigAction::DropAnchor(host.id()), ..step.decree.clone() }, ..step },
                _ => step,
            };
            let taken = chain.merge([&step]);
            prop_assert_eq!(taken.forked, None);
        }
        chain.merge(&steps);
        let mut straight = Chain::new(first);
        straight.merge(&steps);
        prop_assert_eq!(chain.current(), straight.current());
        prop_assert_eq!(chain.changes(), straight.changes());
    }

    #[test]
    fn arbitrary_bytes_do_not_panic_or_change_chain(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let host = Host::new(1);
        let chain = Chain::new(initial_config(&[&host]));
        if let Ok(request) = postcard::from_bytes::<Request>(&bytes) {
            AcceptorState::default().handle(&chain, &host, host.id(), &request);
        }
        if let Ok(decided) = postcard::from_bytes::<DecidedChange>(&bytes) {
            prop_assert!(!chain.clone().merge([&decided]).changed);
        }
    }
}

/// Only one anchor accepted a removal. A later proposal must not adopt it, since its stale cutoff would invalidate the
/// node's writes since then. It is adopted only if a second anchor accepted it or does not reply.
#[test]
fn proposer_discards_change_that_no_quorum_accepted() {
    let hosts = hosts(5);
    let [a, b, c, gone, new] = &hosts[..] else { panic!() };
    let config = initial_config(&[a, b, c]);
    let early = config.next_change(ConfigAction::Remove(removal_of(gone, 5)));
    let wanted = config.next_change(ConfigAction::AddAnchor(new.public()));
    let promised = |accepted| Reply::Promised {
        ballot: ballot(2, a),
        accepted,
    };
    let begun = || {
        let (mut proposal, _) = Proposal::new(config.clone(), wanted.clone(), ballot(2, a));
        let accepted = Some((ballot(1, a), early.clone()));
        assert_eq!(proposal.handle_reply(a.id(), promised(accepted)), ProposerAction::Wait);
        assert_eq!(
            proposal.handle_reply(b.id(), promised(None)),
            ProposerAction::Wait,
            "the third may have accepted it"
        );
        proposal
    };
    let asks = |change: &ConfigChange| Request::Accept {
        ballot: ballot(2, a),
        decree: change.clone(),
    };
    assert_eq!(
        begun().handle_reply(c.id(), promised(None)),
        ProposerAction::Ask(asks(&wanted))
    );
    assert_eq!(begun().stop_waiting(), Some(asks(&early)));
    let also = promised(Some((ballot(1, a), early.clone())));
    assert_eq!(begun().handle_reply(c.id(), also), ProposerAction::Ask(asks(&early)));
}
