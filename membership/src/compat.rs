//! Deprecated names of earlier releases. Each module here is re-exported by the module that had these names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use redb::Database;

use crate::consensus::claim::{Acknowledgement, Claim};
use crate::consensus::config_change::{
    AcceptorState, AnchorEntry, Chain, ClusterConfig, ConfigAction, ConfigChange, DecidedChange, InvalidChange,
    MergeOutcome, Proposal, ProposerAction, Removal, Reply, Request, SignedAccept, StoredChain,
};
use crate::id::{Label, NodeId, Scope};
use crate::join::renewal_schedule::CurrentCertificate;
use crate::join::token::Tokens;
use crate::pki::Leaf;
use crate::record::node::{Anchors, Cluster};
use crate::record::signed::{Content, Raw, Signed, SignedError, Signer};
use crate::record::{Dot, Fact, Intent, Key};
use crate::replica::gc::{GcPlan, GcPlanner};
use crate::replica::history::Timeline;
use crate::replica::siblings::Siblings;
use crate::replica::{Replica, TombstoneSummary};
use crate::service::cluster::removal::InvalidatedWrite;
use crate::service::records::replicas::ReplicaPeers;
use crate::service::{FactWrite, Mark, Membership, WriteError};
use crate::store::{ClaimRow, Store, StoreError};
use crate::sync::Replicator;
use crate::wire::versions::{NoCommonVersion, Versions};

pub(crate) mod root {
    #[deprecated = "renamed to `config_change`"]
    pub use crate::consensus::config_change as decree;
}

pub(crate) mod pki_identity {
    #[deprecated = "renamed to `machine_hash`"]
    pub fn machine() -> Option<String> {
        crate::pki::identity::machine_hash()
    }
}

pub(crate) mod pki {
    use std::time::Duration;

    #[deprecated = "renamed to `LEAF_LIFETIME`"]
    pub const LEAF_LIFE: Duration = crate::pki::LEAF_LIFETIME;
    #[deprecated = "renamed to `USER_LIFETIME_MAX`"]
    pub const USER_LIFE_MAX: Duration = crate::pki::USER_LIFETIME_MAX;
}

pub(crate) mod record_node {
    #[deprecated = "renamed to `PreviousAnchors`"]
    pub type Earlier = crate::record::node::PreviousAnchors;
}

pub(crate) mod replica_gc {
    use std::collections::BTreeSet;

    use crate::id::{NodeId, Scope};
    use crate::replica::Replica;
    use crate::replica::gc::Statement;

    #[deprecated = "renamed to `WriterCounters`"]
    pub type Column = crate::replica::gc::WriterCounters;
    #[deprecated = "renamed to `GcPlan`"]
    pub type Next = crate::replica::gc::GcPlan;
    #[deprecated = "renamed to `GcPlanner`"]
    pub type Observer<'a> = crate::replica::gc::GcPlanner<'a>;
    #[deprecated = "renamed to `Statement`"]
    pub type Stated = Statement;
    #[deprecated = "renamed to `resync_sources`"]
    pub fn authorities(replica: &Replica, scope: &Scope, me: NodeId, members: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        crate::replica::gc::resync_sources(replica, scope, me, members)
    }
    #[deprecated = "renamed to `is_invalidated`"]
    pub fn is_void(replica: &Replica, scope: &Scope, node: NodeId) -> bool {
        crate::replica::gc::is_invalidated(replica, scope, node)
    }
    #[deprecated = "renamed to `own_statement`"]
    pub fn stated(replica: &Replica, scope: &Scope, writer: NodeId) -> Option<Statement> {
        crate::replica::gc::own_statement(replica, scope, writer)
    }
}

pub(crate) mod replica_history {
    #[deprecated = "renamed to `ChangeKind`"]
    pub use crate::replica::history::ChangeKind as Act;
    #[deprecated = "renamed to `ObjectState`"]
    pub use crate::replica::history::ObjectState as Then;
}

pub(crate) mod replica {
    #[deprecated = "renamed to `TombstoneSummary`"]
    pub type Survey = crate::replica::TombstoneSummary;
}

pub(crate) mod replica_writer {
    #[deprecated = "renamed to `GroupCommit`"]
    pub type Turn = crate::replica::writer::GroupCommit;
}

pub(crate) mod service {
    use std::path::Path;

    use crate::service::{DataDirLock, StartError};

    #[deprecated = "renamed to `ConfigChangeError`"]
    pub use crate::service::cluster::reconfigure::ConfigChangeError as DecreeError;
    #[deprecated = "renamed to `InvalidatedWrite`"]
    pub type Void = crate::service::cluster::removal::InvalidatedWrite;
    #[deprecated = "renamed to `DataDirLock`"]
    pub use crate::service::DataDirLock as Hold;
    #[deprecated = "renamed to `delete_node`"]
    pub fn forget(data: &Path, hold: DataDirLock) -> Result<(), StartError> {
        crate::service::delete_node(data, hold)
    }
    #[deprecated = "renamed to `lock_data_dir`"]
    pub fn hold(data: &Path) -> Result<DataDirLock, StartError> {
        crate::service::lock_data_dir(data)
    }
    #[deprecated = "renamed to `ReplicaPeers`"]
    pub type Keepers = crate::service::records::replicas::ReplicaPeers;
    #[deprecated = "renamed to `ExpectedVersions`"]
    pub type Saw = crate::service::records::writing::ExpectedVersions;
}

pub(crate) mod sync {
    #[deprecated = "renamed to `Replicator`"]
    pub type Sync = crate::sync::Replicator;
    #[deprecated = "renamed to `ReplicationAlarm`"]
    pub use crate::sync::ReplicationAlarm as Trouble;
}

pub(crate) mod wire_versions {
    #[deprecated = "renamed to `NoCommonVersion`"]
    pub type NoCommon = crate::wire::versions::NoCommonVersion;
    #[deprecated = "renamed to `UnsupportedVersion`"]
    pub type Unspoken = crate::wire::versions::UnsupportedVersion;
}

impl Claim {
    #[deprecated = "renamed to `with_acknowledgements`"]
    pub fn with(&self, anchors: &Anchors, further: Vec<Acknowledgement>) -> Self {
        self.with_acknowledgements(anchors, further)
    }
}

impl Chain {
    #[deprecated = "renamed to `to_stored`"]
    pub fn keep(&self) -> StoredChain {
        self.to_stored()
    }

    #[deprecated = "renamed to `current`"]
    pub fn now(&self) -> &ClusterConfig {
        self.current()
    }

    #[deprecated = "renamed to `changes`"]
    pub fn steps(&self) -> &[DecidedChange] {
        self.changes()
    }

    #[deprecated = "renamed to `merge`"]
    pub fn take<'a>(&mut self, found: impl IntoIterator<Item = &'a DecidedChange>) -> MergeOutcome {
        self.merge(found)
    }
}

impl AcceptorState {
    #[deprecated = "renamed to `handle`"]
    pub fn answer(&mut self, chain: &Chain, signer: &dyn Signer, asker: NodeId, request: &Request) -> Reply {
        self.handle(chain, signer, asker, request)
    }
}

impl Proposal {
    #[deprecated = "renamed to `handle_reply`"]
    pub fn hear(&mut self, from: NodeId, answer: Reply) -> ProposerAction {
        self.handle_reply(from, answer)
    }

    #[deprecated = "renamed to `stop_waiting`"]
    pub fn settle(&mut self) -> Option<Request> {
        self.stop_waiting()
    }
}

impl ClusterConfig {
    #[deprecated = "renamed to `verify_and_apply`"]
    pub fn accept(&self, sealed: &DecidedChange) -> Result<Self, InvalidChange> {
        self.verify_and_apply(sealed)
    }

    #[deprecated = "renamed to `apply`"]
    pub fn after(&self, decree: &ConfigChange) -> Result<Self, InvalidChange> {
        self.apply(decree)
    }

    #[deprecated = "renamed to `initial`"]
    pub fn founding(cluster: &Cluster, keys: &BTreeMap<NodeId, [u8; 32]>) -> Option<Self> {
        Self::initial(cluster, keys)
    }

    #[deprecated = "renamed to `wants_more_anchors`"]
    pub fn grows(&self) -> bool {
        self.wants_more_anchors()
    }

    #[deprecated = "renamed to `is_valid_accept`"]
    pub fn is_sealed(&self, seal: &SignedAccept, ballot: crate::config_change::Ballot, decree: &ConfigChange) -> bool {
        self.is_valid_accept(seal, ballot, decree)
    }

    #[deprecated = "renamed to `next_change`"]
    pub fn next(&self, act: ConfigAction) -> ConfigChange {
        self.next_change(act)
    }

    #[deprecated = "renamed to `anchor`"]
    pub fn seat(&self, node: NodeId) -> Option<&AnchorEntry> {
        self.anchor(node)
    }

    #[deprecated = "renamed to `anchors`"]
    pub fn seats(&self) -> &[AnchorEntry] {
        self.anchors()
    }
}

impl CurrentCertificate {
    #[deprecated = "renamed to `is_expired`"]
    pub fn is_over(&self, now: Duration) -> bool {
        self.is_expired(now)
    }

    #[deprecated = "renamed to `remaining`"]
    pub fn left(&self, now: Duration) -> Duration {
        self.remaining(now)
    }
}

impl Tokens {
    #[deprecated = "renamed to `recently_admitted`"]
    pub fn fresh(&self, now: Duration) -> impl Iterator<Item = (NodeId, &Label)> {
        self.recently_admitted(now)
    }

    #[deprecated = "renamed to `reserve_name`"]
    pub fn promise(&mut self, node: NodeId, name: Label, now: Duration) {
        self.reserve_name(node, name, now)
    }

    #[deprecated = "renamed to `decode`"]
    pub fn read(bytes: &[u8]) -> Result<Self, postcard::Error> {
        Self::decode(bytes)
    }
}

impl Leaf {
    #[deprecated = "renamed to `lifetime`"]
    pub fn life(&self) -> Duration {
        self.lifetime()
    }
}

impl Anchors {
    #[deprecated = "renamed to `new`"]
    pub fn of(version: u64, nodes: Vec<NodeId>) -> Self {
        Self::new(version, nodes)
    }
}

impl<T: Content> Signed<T> {
    #[deprecated = "renamed to `decode_unverified`"]
    pub fn trust(raw: Raw) -> Result<Self, SignedError> {
        Self::decode_unverified(raw)
    }
}

impl GcPlanner<'_> {
    #[deprecated = "renamed to `blocking_members`"]
    pub fn missing(&self) -> BTreeSet<NodeId> {
        self.blocking_members()
    }

    #[deprecated = "renamed to `plan`"]
    pub fn next(&self) -> GcPlan {
        self.plan()
    }
}

impl Timeline {
    #[deprecated = "renamed to `new`"]
    pub fn of(versions: impl IntoIterator<Item = Signed<Intent>>) -> Self {
        Self::new(versions)
    }
}

impl Replica {
    #[deprecated = "renamed to `facts_with_key`"]
    pub fn facts_about(&self, scope: &Scope, key: &Key) -> impl Iterator<Item = &Fact> {
        self.facts_with_key(scope, key)
    }

    #[deprecated = "renamed to `add_key`"]
    pub fn learn(&mut self, public: &[u8; 32]) -> Option<NodeId> {
        self.add_key(public)
    }

    #[deprecated = "renamed to `changelog_position`"]
    pub fn moment(&self, scope: &Scope) -> u64 {
        self.changelog_position(scope)
    }

    #[deprecated = "renamed to `change_count`"]
    pub fn moment_of_all(&self) -> u64 {
        self.change_count()
    }

    #[deprecated = "renamed to `changed_since`"]
    pub fn touched(&self, scope: &Scope, since: u64) -> Option<BTreeSet<Key>> {
        self.changed_since(scope, since)
    }

    #[deprecated = "renamed to `is_removed`"]
    pub fn is_out(&self, node: NodeId) -> bool {
        self.is_removed(node)
    }

    #[deprecated = "renamed to `is_invalidated`"]
    pub fn is_void(&self, dot: Dot) -> bool {
        self.is_invalidated(dot)
    }

    #[deprecated = "renamed to `invalidated_by`"]
    pub fn void_after(&self, removal: &Removal) -> Vec<Signed<Intent>> {
        self.invalidated_by(removal)
    }

    #[deprecated = "renamed to `tombstone_summary`"]
    pub fn survey(&self, scope: &Scope) -> TombstoneSummary {
        self.tombstone_summary(scope)
    }
}

impl Siblings {
    #[deprecated = "renamed to `visible`"]
    pub fn shown(&self) -> &Intent {
        self.visible()
    }
}

impl TombstoneSummary {
    #[deprecated = "renamed to `has_conflict`"]
    pub fn is_open(&self, writer: NodeId, upto: u64) -> bool {
        self.has_conflict(writer, upto)
    }

    #[deprecated = "renamed to `cap_below_conflict`"]
    pub fn settled(&self, writer: NodeId, upto: u64) -> u64 {
        self.cap_below_conflict(writer, upto)
    }
}

impl Membership {
    #[deprecated = "renamed to `is_quorum_reachable`"]
    pub fn is_majority_there(&self) -> bool {
        self.is_quorum_reachable()
    }

    #[deprecated = "renamed to `invalidated_writes`"]
    pub async fn void_records(&self) -> Result<Vec<InvalidatedWrite>, String> {
        self.invalidated_writes().await
    }

    #[deprecated = "renamed to `begin_release`"]
    pub async fn give_up(&self, scope: &Scope, key: &str) -> Result<(), WriteError> {
        self.begin_release(scope, key).await
    }

    #[deprecated = "renamed to `keys_being_released`"]
    pub async fn keys_given_up(&self) -> Result<Vec<(Scope, String)>, WriteError> {
        self.keys_being_released().await
    }

    #[deprecated = "renamed to `replica_peers`"]
    pub fn keepers(&self) -> ReplicaPeers {
        self.replica_peers()
    }

    #[deprecated = "renamed to `replace_facts`"]
    pub async fn write_facts_instead(
        &self,
        scope: Scope,
        writes: Vec<(FactWrite, (u64, u64))>,
    ) -> Result<Option<Mark>, WriteError> {
        self.replace_facts(scope, writes).await
    }
}

impl Store {
    #[deprecated = "renamed to `replace_ledger`"]
    pub fn take_seat(&self, claims: &[ClaimRow], table: &str, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.replace_ledger(claims, table, key, value)
    }

    #[deprecated = "renamed to `from_database`"]
    pub fn with(database: Database) -> Result<Self, StoreError> {
        Self::from_database(database)
    }

    #[deprecated = "renamed to `record_invalidated`"]
    pub fn keep_void(&self, void: &[Signed<Intent>]) -> Result<(), StoreError> {
        self.record_invalidated(void)
    }

    #[deprecated = "renamed to `invalidated`"]
    pub fn void(&self) -> Result<Vec<Signed<Intent>>, StoreError> {
        self.invalidated()
    }
}

impl Replicator {
    #[deprecated = "renamed to `is_initial_sync_done`"]
    pub fn has_met(&self) -> bool {
        self.is_initial_sync_done()
    }

    #[deprecated = "renamed to `set_cluster_version`"]
    pub fn agree(&mut self, version: u16) {
        self.set_cluster_version(version)
    }

    #[deprecated = "renamed to `with_wire_versions`"]
    pub fn speaking(self, versions: Versions) -> Self {
        self.with_wire_versions(versions)
    }

    #[deprecated = "renamed to `set_peer_version`"]
    pub fn speaks(&mut self, peer: NodeId, version: u16) {
        self.set_peer_version(peer, version)
    }
}

impl Versions {
    #[deprecated = "renamed to `SUPPORTED`"]
    pub const OWN: Self = Self::SUPPORTED;

    #[deprecated = "renamed to `supports`"]
    pub fn speaks(self, version: u16) -> bool {
        self.supports(version)
    }
}

impl NoCommonVersion {
    #[deprecated = "renamed to `peer_is_older`"]
    pub fn they_are_older(&self) -> bool {
        self.peer_is_older()
    }
}
