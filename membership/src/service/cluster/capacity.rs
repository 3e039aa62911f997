//! The limit on the number of nodes in a cluster.
//!
//! The list of all nodes must fit in one gossip message, with recently restarted nodes counted twice. Otherwise gossip
//! stops on all nodes at once.

/// Maximum number of nodes in a cluster.
pub(crate) const MAX: usize = 800;
/// Fill level, in tenths, at which the capacity alarm is raised.
const ALARM_TENTHS: usize = 6;

/// Whether a cluster of this size can admit another node.
pub(crate) fn has_room(nodes: usize) -> bool {
    nodes < MAX
}

/// The alarm text, if the cluster is close to its limit.
pub(crate) fn alarm_message(nodes: usize) -> Option<String> {
    let what = if has_room(nodes) {
        "create another cluster in time for additional hosts"
    } else {
        "no node can join"
    };
    (nodes * 10 >= MAX * ALARM_TENTHS).then(|| format!("the cluster has {nodes} of at most {MAX} nodes: {what}"))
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
    fn has_room_only_below_the_limit() {
        assert!(has_room(0) && has_room(MAX - 1));
        assert!(!has_room(MAX) && !has_room(MAX + 1));
    }

    #[test]
    fn alarm_starts_at_sixty_percent() {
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
            matches!(&refused, Err(SetupError::NotLetIn(why)) if why.contains("800 nodes")),
            "{refused:?}"
        );
    }
}
