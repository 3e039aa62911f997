//! Stores the configuration chain and this anchor's Paxos state.

use crate::consensus::config_change::{AcceptorState, Chain, Reply, Request, StoredChain};
use crate::id::NodeId;
use crate::record::signed::Signer;
use crate::store::{Store, StoreError};

const TABLE: &str = "decrees";
const CHAIN: &[u8] = b"chain";
const ACCEPTOR_STATE: &[u8] = b"ledger";

fn read<T: serde::de::DeserializeOwned>(store: &Store, key: &[u8]) -> Result<Option<T>, StoreError> {
    let Some(bytes) = store.get(TABLE, key)? else {
        return Ok(None);
    };
    let read = postcard::from_bytes(&bytes).map_err(|error| StoreError::Damaged(format!("decrees: {error}")))?;
    Ok(Some(read))
}

fn write(store: &Store, key: &[u8], value: &impl serde::Serialize) -> Result<(), StoreError> {
    let bytes = postcard::to_stdvec(value).map_err(|error| StoreError::Damaged(format!("decrees: {error}")))?;
    store.put(TABLE, key, &bytes)
}

pub(crate) fn read_chain(store: &Store) -> Result<Option<StoredChain>, StoreError> {
    read(store, CHAIN)
}

pub(crate) fn write_chain(store: &Store, chain: &StoredChain) -> Result<(), StoreError> {
    write(store, CHAIN, chain)
}

pub(crate) fn read_acceptor(store: &Store) -> Result<AcceptorState, StoreError> {
    Ok(read(store, ACCEPTOR_STATE)?.unwrap_or_default())
}

/// Writes the chain first. An acceptor that has moved on no longer votes on earlier versions, so after a crash it must
/// still be able to tell others what was decided.
pub(crate) fn write_acceptor(store: &Store, chain: &Chain, acceptor: &AcceptorState) -> Result<(), StoreError> {
    write_chain(store, &chain.to_stored())?;
    write(store, ACCEPTOR_STATE, acceptor)
}

/// Handles a proposer's request. A promise or accept is on disk when this returns.
pub(crate) fn vote(
    store: &Store,
    chain: &Chain,
    signer: &dyn Signer,
    proposer: NodeId,
    request: &Request,
) -> Result<Reply, StoreError> {
    let before = read_acceptor(store)?;
    let mut acceptor = before.clone();
    let reply = acceptor.handle(chain, signer, proposer, request);
    if acceptor != before {
        write_acceptor(store, chain, &acceptor)?;
    }
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::config_change::ConfigAction;
    use crate::consensus::config_change::tests::{ballot, decided_change, initial_config};
    use crate::sim::crash_disk::CrashDisk;
    use crate::sim::fixture::Host;

    #[test]
    fn anchor_that_voted_on_a_version_still_knows_the_previous_one_after_a_crash() {
        let [first, second, added] = [1, 2, 3].map(Host::new);
        let mut chain = Chain::new(initial_config(&[&first, &second]));
        let mut disk = CrashDisk::default();
        let store = disk.open();
        write_chain(&store, &chain.to_stored()).unwrap();
        let change = chain.current().next_change(ConfigAction::AddAnchor(added.public()));
        let decided = decided_change(change, ballot(1, &first), &[&first, &second]);
        chain.merge([&decided]);
        let prepare = |version, by: &Host| Request::Prepare {
            version,
            ballot: ballot(2, by),
        };
        let reply = vote(&store, &chain, &first, first.id(), &prepare(3, &first)).unwrap();
        assert!(matches!(reply, Reply::Promised { .. }), "{reply:?}");

        let store = disk.open();
        let chain = Chain::restore(read_chain(&store).unwrap().unwrap());
        let reply = vote(&store, &chain, &first, second.id(), &prepare(2, &second)).unwrap();
        assert_eq!(reply, Reply::Further(vec![decided]));
    }
}
