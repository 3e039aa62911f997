//! Tests raising the wire version.

use proptest::prelude::*;

use super::initial_config;
use crate::consensus::config_change::chain::WINDOW;
use crate::consensus::config_change::*;
use crate::sim::fixture::Host;

fn decided_change(config: &ClusterConfig, act: ConfigAction, by: &Host) -> DecidedChange {
    let (change, ballot) = (config.next_change(act), Ballot::above(None, by.id()));
    let accepts = vec![SignedAccept::sign(by, ballot, &change)];
    DecidedChange {
        decree: change,
        ballot,
        seals: accepts,
    }
}

#[test]
fn wire_version_only_rises_by_one() {
    let host = Host::new(1);
    let config = initial_config(&[&host]);
    assert_eq!(config.wire(), 1);
    let next = config
        .verify_and_apply(&decided_change(&config, ConfigAction::RaiseWire(2), &host))
        .unwrap();
    assert_eq!((next.version(), next.wire()), (2, 2));
    assert_ne!(next.digest(), config.digest());
    for wrong in [0, 1, 2, 4, u16::MAX] {
        assert_eq!(
            next.apply(&next.next_change(ConfigAction::RaiseWire(wrong))),
            Err(InvalidChange::Wire(2, wrong))
        );
    }
    let unsealed = DecidedChange {
        seals: Vec::new(),
        ..decided_change(&config, ConfigAction::RaiseWire(2), &host)
    };
    assert_eq!(config.verify_and_apply(&unsealed), Err(InvalidChange::Seals(0, 1)));
    let other = next
        .apply(&next.next_change(ConfigAction::AddAnchor(Host::new(2).public())))
        .unwrap();
    assert_eq!(other.wire(), 2, "other changes keep the wire version");
}

/// The stored chain format of releases that have no wire version.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct LegacyChain {
    base: ClusterConfig,
    steps: Vec<DecidedChange>,
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn stored_chain_keeps_wire_version_after_folding(before in 0_usize..4, behind in 0_usize..WINDOW + 9) {
        let host = Host::new(1);
        let mut chain = Chain::new(initial_config(&[&host]));
        let acts = |count: usize| (0..count).map(|n| match n % 2 {
            0 => ConfigAction::AddRoot(Bytes::from_static(b"other")),
            _ => ConfigAction::DropRoot(root_digest(b"other")),
        });
        let acts = acts(before * 2).chain([ConfigAction::RaiseWire(2)]).chain(acts(behind));
        for act in acts {
            let step = decided_change(chain.current(), act, &host);
            prop_assert!(chain.merge([&step]).changed);
        }
        prop_assert_eq!(chain.current().wire(), 2);
        let kept = postcard::to_stdvec(&chain.to_stored()).unwrap();
        let read: StoredChain = postcard::from_bytes(&kept).unwrap();
        prop_assert_eq!(&read, &chain.to_stored());
        let again = Chain::restore(read);
        prop_assert_eq!(again.current(), chain.current());
    }
}

#[test]
fn stored_chain_is_compatible_across_releases() {
    let host = Host::new(1);
    let base = initial_config(&[&host]);
    let steps = vec![decided_change(
        &base,
        ConfigAction::AddAnchor(Host::new(2).public()),
        &host,
    )];
    let former = LegacyChain { base, steps };
    let bytes = postcard::to_stdvec(&former).unwrap();
    let read: StoredChain = postcard::from_bytes(&bytes).unwrap();
    let chain = Chain::restore(read);
    assert_eq!((chain.current().version(), chain.current().wire()), (2, 1));
    // The previous release can read this release's format while the cluster is at the first version.
    let written = postcard::to_stdvec(&chain.to_stored()).unwrap();
    assert_eq!(postcard::from_bytes::<LegacyChain>(&written).ok(), Some(former));
}
