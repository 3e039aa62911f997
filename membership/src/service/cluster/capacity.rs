//! The limit on the number of nodes in a cluster.

use crate::mesh::ring;

/// Every node keeps a connection to every other, and stores their records.
const MAX: usize = 2000;
/// While nodes gossip with all others, their list must fit in one message, with restarted nodes counted twice.
const FULL_GOSSIP_MAX: usize = 800;
/// Fill level, in tenths, at which the capacity alarm is raised.
const ALARM_TENTHS: usize = 6;

/// The most nodes at a cluster version.
pub(crate) fn limit(version: u16) -> usize {
    if version >= ring::SINCE { MAX } else { FULL_GOSSIP_MAX }
}

/// The alarm text, if the cluster is close to its limit.
pub(crate) fn alarm_message(nodes: usize, limit: usize) -> Option<String> {
    let what = if nodes < limit {
        "create another cluster in time for additional hosts"
    } else {
        "no node can join"
    };
    (nodes * 10 >= limit * ALARM_TENTHS).then(|| format!("the cluster has {nodes} of at most {limit} nodes: {what}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use futures::future::BoxFuture;

    use super::*;
    use crate::id::NodeId;
    use crate::record::node::NodeRecord;
    use crate::service::{Alarm, Config, Membership, SetupError, join, setup};
    use crate::store::data_dir::DataDir;

    #[test]
    fn limit_rises_with_bounded_gossip() {
        assert_eq!([7, 8].map(limit), [800, 2000]);
    }

    #[test]
    fn alarm_starts_at_sixty_percent() {
        let alarm_message = |nodes| alarm_message(nodes, 800);
        assert_eq!((alarm_message(0), alarm_message(479)), (None, None));
        assert!(alarm_message(480).is_some_and(|words| words.contains("480 of at most 800")));
        assert!(alarm_message(799).is_some_and(|words| words.contains("in time")));
        assert!(alarm_message(800).is_some_and(|words| words.contains("no node can join")));
    }

    /// A record for a node that does not exist.
    fn fake_node(number: u32) -> (NodeId, NodeRecord) {
        let mut key = [0; 32];
        key[..4].copy_from_slice(&number.to_le_bytes());
        let record = NodeRecord {
            name: format!("host-{number}").parse().unwrap(),
            certificate: Bytes::new(),
            addresses: Vec::new(),
            wire: (1, 1),
            intent: true,
            software: String::new(),
        };
        (NodeId::of_key(&key), record)
    }

    fn config(dir: &tempfile::TempDir) -> Config {
        Config {
            data: dir.path().join("data"),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: Vec::new(),
            certificate_life: crate::pki::LEAF_LIFETIME,
            intent: true,
            wire: crate::wire::Versions::SUPPORTED,
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn full_cluster_raises_alarm_and_refuses_joins() {
        let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        setup::init(&config(&dir), "one".parse().unwrap(), "lab".parse().unwrap(), None).unwrap();
        let mut bootstrap = DataDir::at(&config(&dir).data).node().unwrap().unwrap().bootstrap;
        bootstrap
            .nodes
            .extend((1..MAX).map(|n| fake_node(u32::try_from(n).unwrap())));
        let bytes = postcard::to_stdvec(&bootstrap).unwrap();
        std::fs::write(config(&dir).data.join("bootstrap.bin"), bytes).unwrap();

        let silent = |_: NodeId, _: Bytes| -> BoxFuture<'static, Result<Bytes, String>> {
            Box::pin(std::future::ready(Ok(Bytes::new())))
        };
        let full = Membership::start(config(&dir), Arc::new(silent)).await.unwrap();
        assert_eq!(full.members().len(), MAX);
        let filling = |alarm: &Alarm| alarm.name == "cell-filling" && alarm.message.contains("no node can join");
        assert!(full.alarms().iter().any(filling), "{:?}", full.alarms());
        let token = full.create_token(1, Duration::from_secs(60)).await.unwrap();
        let refused = join(&config(&other), "late".parse().unwrap(), &token).await;
        assert!(
            matches!(&refused, Err(SetupError::NotLetIn(why)) if why.contains("2000 nodes")),
            "{refused:?}"
        );
    }
}
