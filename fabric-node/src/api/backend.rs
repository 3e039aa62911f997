//! The interface between the API routes and the daemon. It lets the routes be tested without a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use async_trait::async_trait;
use futures::stream::BoxStream;
use membership::id::Label;
use membership::pki::Role;
use overlay::object::Kind;
use overlay::text::excerpt;

use super::types::anchors::Anchors;
use super::types::ca::{Ca, CaRotate};
use super::types::chain::Push;
use super::types::changes::{Conflicts, Diff, History, Resolved, RolledBack};
use super::types::encryption::ClusterEncryption;
use super::types::error::{ApiError, Code};
use super::types::moment::Moment;
use super::types::nodes::{NodeDrained, NodeRemoved, NodeSummary};
use super::types::observe::{CaptureRequest, Flows, FlowsQuery, PathMatrix, Trace, TraceQuery};
use super::types::quarantine::{Quarantined, Released};
use super::types::recovery::{Recover, Recovered};
use super::types::traffic::{PastTraffic, PeriodQuery, Proposal, ProposalQuery, UnusedRules};
use super::types::upgrade::Upgrade;
use super::types::version::{Precondition, Version};
use super::types::{
    Applied, Apply, Attach, Attached, DeleteQuery, Deleted, Detached, Drop, Function, FunctionLoad, FunctionRemoved,
    NodeIdentity, Object, Peer, Progress, Release, RemoveQuery, Status, Token, TokenInfo, TokenRequest,
    UserCertificate, UserInfo, UserRequest, UserRevoked,
};

/// Domains that have changed. If only some of a domain's endpoints, policies or load balancers have, it comes with them.
pub type ChangedDomains = BTreeMap<Label, Option<BTreeMap<Kind, BTreeSet<Label>>>>;

/// The caller of a request. Its `Display` form is recorded as the author of writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Author {
    /// A local user, connected over the unix socket.
    Local(String),
    /// The holder of a user certificate without a role, who is an admin.
    Certified(Label),
    /// The holder of a user certificate with the editor or viewer role. The other variants are admins.
    Restricted(Label, Role),
}

impl Author {
    /// Refuses a user whose role does not cover the domain. The answer does not depend on whether it exists.
    pub(crate) fn check(&self, domain: &str, edits: bool) -> Result<(), ApiError> {
        match self {
            Self::Restricted(_, role)
                if edits && !role.edits || !role.domains.iter().any(|it| it.as_str() == domain) =>
            {
                Err(ApiError::new(
                    Code::Forbidden,
                    format!(
                        "{self} may not {} domain {}",
                        if edits { "change" } else { "read" },
                        excerpt(domain)
                    ),
                ))
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(name) => f.write_str(name),
            // The prefix distinguishes it from a local user of the same name.
            Self::Certified(name) | Self::Restricted(name, _) => write!(f, "user:{name}"),
        }
    }
}

/// A streamed response body. Producing a chunk must be fast.
pub type Chunks = Box<dyn Iterator<Item = Vec<u8>> + Send>;

/// The daemon behind the API. Every method is bounded in time, by its implementation or by the request timeout.
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// The status of this node, its cluster and its datapath.
    async fn status(&self) -> Result<Status, ApiError>;
    /// This node's ID and name.
    async fn identity(&self) -> Result<NodeIdentity, ApiError> {
        let node = self.status().await?.node;
        Ok(NodeIdentity {
            id: node.id,
            name: node.name,
            cluster_version: None,
        })
    }
    /// The status of every node, by name.
    async fn nodes(&self) -> Vec<NodeSummary> {
        Vec::new()
    }
    /// The other nodes, by name.
    async fn peers(&self) -> Result<Vec<Peer>, ApiError>;
    /// The drop counters that are not zero.
    async fn drops(&self) -> Result<Vec<Drop>, ApiError>;
    /// All metrics, as OpenMetrics text.
    async fn metrics(&self) -> Result<String, ApiError>;
    /// The functions on this host, in the order in which they run.
    async fn functions(&self) -> Result<Vec<Function>, ApiError>;
    /// Loads a function on this host.
    async fn load_function(&self, author: &Author, load: FunctionLoad) -> Result<Function, ApiError>;
    /// Removes a function from this host.
    async fn remove_function(&self, author: &Author, domain: &Label, name: &Label)
    -> Result<FunctionRemoved, ApiError>;
    /// The objects of a kind in a domain (`None` for all domains), sorted by domain and name.
    async fn list(&self, kind: Kind, domain: Option<&Label>) -> Result<Vec<Object>, ApiError>;
    /// Like [`Self::list`], but optionally only for some names. Status that comes from other hosts may be a second old.
    async fn list_cached(
        &self,
        _kind: Kind,
        _domain: &Label,
        _names: Option<&BTreeSet<Label>>,
    ) -> Result<Vec<Object>, ApiError> {
        Err(ApiError::refused("this server cannot watch"))
    }
    /// Yields all domains, and from then on those whose records or applied state have changed.
    fn changed_domains(&self) -> Result<BoxStream<'static, ChangedDomains>, ApiError> {
        Err(ApiError::refused("this server cannot watch"))
    }
    /// One object. With `programmed`, also reports which hosts have applied it.
    async fn describe(&self, kind: Kind, domain: &Label, name: &Label, programmed: bool) -> Result<Object, ApiError>;
    /// Writes objects, atomically per domain. `only_if` requires a request with exactly one object. Returns when
    /// `replicas` other nodes also have the objects on disk.
    async fn apply(
        &self,
        author: &Author,
        request: Apply,
        only_if: Option<Precondition>,
        replicas: usize,
    ) -> Result<Applied, ApiError>;
    /// Deletes an object if it meets the precondition.
    async fn delete(
        &self,
        author: &Author,
        object: (Kind, &Label, &Label),
        ask: DeleteQuery,
        only_if: Option<Precondition>,
    ) -> Result<Deleted, ApiError>;
    /// Up to `limit` versions of a domain's objects, newest first.
    async fn history(
        &self,
        domain: &Label,
        kind: Option<Kind>,
        name: Option<&Label>,
        limit: usize,
    ) -> Result<History, ApiError>;
    /// The differences between a domain at an earlier time and its current state.
    async fn diff(&self, domain: &Label, at: Moment) -> Result<Diff, ApiError>;
    /// Restores a domain's objects to an earlier time. With `dry_run`, only reports the changes.
    async fn rollback(
        &self,
        author: &Author,
        domain: &Label,
        to: Moment,
        dry_run: bool,
    ) -> Result<RolledBack, ApiError>;
    /// A snapshot of the objects of all domains, as a file for `fabric-node init --restore`.
    async fn backup(&self) -> Result<Chunks, ApiError>;
    /// The objects with conflicting versions, in one domain or in all.
    async fn conflicts(&self, domain: Option<&Label>) -> Result<Conflicts, ApiError>;
    /// Resolves a conflict in favour of the version `take`.
    async fn resolve(
        &self,
        author: &Author,
        object: (Kind, &Label, &Label),
        take: Version,
        only_if: Option<Precondition>,
    ) -> Result<Resolved, ApiError>;
    /// Binds an endpoint to an interface or namespace of this host.
    async fn attach(&self, author: &Author, domain: &Label, name: &Label, how: Attach) -> Result<Attached, ApiError>;
    /// Undoes `attach` on this host.
    async fn detach(&self, author: &Author, domain: &Label, name: &Label) -> Result<Detached, ApiError>;
    /// Detaches an endpoint if it is on this host, and succeeds if it is not.
    async fn release_endpoint(
        &self,
        _author: &Author,
        _domain: &Label,
        _name: &Label,
        _only: Release,
    ) -> Result<Detached, ApiError> {
        Err(ApiError::refused("this server cannot release endpoints"))
    }
    /// Hands a node's gateways over to other nodes, or takes them back.
    async fn drain(&self, _author: &Author, _node: &str, _drained: bool) -> Result<NodeDrained, ApiError> {
        Err(ApiError::refused("this server cannot drain nodes"))
    }
    /// Distributes a package and writes its Function.
    async fn push(&self, _author: &Author, _push: Push) -> Result<Applied, ApiError> {
        Err(ApiError::refused("this server cannot store packages"))
    }
    /// Traces a connection.
    async fn trace(&self, _domain: &Label, _query: TraceQuery) -> Result<Trace, ApiError> {
        Err(ApiError::refused("this server cannot trace"))
    }
    /// Lists connections or recent drops across hosts.
    async fn flows(&self, _domain: &Label, _query: FlowsQuery) -> Result<Flows, ApiError> {
        Err(ApiError::refused("this server cannot list flows"))
    }
    /// Lists the traffic history.
    async fn traffic(&self, _domain: &Label, _query: PeriodQuery) -> Result<PastTraffic, ApiError> {
        Err(ApiError::refused("this server has no traffic history"))
    }
    /// Proposes policies from it.
    async fn proposal(&self, _domain: &Label, _query: ProposalQuery) -> Result<Proposal, ApiError> {
        Err(ApiError::refused("this server has no traffic history"))
    }
    /// Lists the rules that it does not need.
    async fn unused_rules(&self, _domain: &Label, _query: PeriodQuery) -> Result<UnusedRules, ApiError> {
        Err(ApiError::refused("this server has no traffic history"))
    }
    /// Streams an endpoint's packets as pcapng.
    async fn capture(
        &self,
        _author: &Author,
        _domain: &Label,
        _request: CaptureRequest,
    ) -> Result<BoxStream<'static, Vec<u8>>, ApiError> {
        Err(ApiError::refused("this server cannot capture"))
    }
    /// The peers of every node.
    async fn paths(&self) -> Result<PathMatrix, ApiError> {
        Err(ApiError::refused("this server cannot query other nodes"))
    }
    /// The key and the encrypted tunnels of every node.
    async fn encryption(&self) -> Result<ClusterEncryption, ApiError> {
        Err(ApiError::refused("this server cannot encrypt"))
    }
    /// Starts a rotation of the tunnel keys.
    async fn rotate_keys(&self, _author: &Author) -> Result<(), ApiError> {
        Err(ApiError::refused("this server cannot encrypt"))
    }
    /// The usable join tokens that this node has created.
    async fn tokens(&self) -> Result<Vec<TokenInfo>, ApiError> {
        Ok(Vec::new())
    }
    /// Revokes one of those.
    async fn revoke_token(&self, _author: &Author, _id: String) -> Result<(), ApiError> {
        Err(ApiError::refused("this server cannot revoke tokens"))
    }
    /// Creates a join token.
    async fn token(&self, author: &Author, request: TokenRequest) -> Result<Token, ApiError>;
    /// The anchors.
    async fn anchors(&self) -> Result<Anchors, ApiError>;
    /// Makes a node, given by name or ID, an anchor.
    async fn add_anchor(&self, author: &Author, node: &str) -> Result<Anchors, ApiError>;
    /// Makes an anchor, given by name or ID, an ordinary node.
    async fn drop_anchor(&self, author: &Author, node: &str) -> Result<Anchors, ApiError>;
    /// The root certificates that authenticate nodes and users.
    async fn ca(&self) -> Result<Ca, ApiError>;
    /// Begins, finishes or cancels a CA rotation.
    async fn rotate_ca(&self, author: &Author, asked: CaRotate) -> Result<Ca, ApiError>;
    /// Removes a node, given by name or ID, from the cluster.
    async fn remove_node(&self, author: &Author, node: &str, ask: RemoveQuery) -> Result<NodeRemoved, ApiError>;
    /// Requests the removal of this node from the cluster.
    async fn leave(&self, author: &Author) -> Result<NodeRemoved, ApiError>;
    /// The domains that this host has quarantined because processing them crashed.
    async fn quarantine(&self) -> Result<Vec<Quarantined>, ApiError>;
    /// Releases a domain from quarantine.
    async fn release(&self, author: &Author, domain: &Label) -> Result<Released, ApiError>;
    /// The wire versions that each node supports.
    async fn upgrade(&self) -> Result<Upgrade, ApiError>;
    /// Raises the cluster version.
    async fn finish_upgrade(&self, author: &Author) -> Result<Upgrade, ApiError>;
    /// Recovers from a lost quorum.
    async fn recover(&self, _author: &Author, _request: Recover) -> Result<Recovered, ApiError> {
        Err(ApiError::refused("this server cannot recover a cluster"))
    }
    /// The user certificates that are valid.
    fn users(&self) -> Vec<UserInfo> {
        Vec::new()
    }
    /// Revokes all certificates of a user.
    async fn revoke(&self, _author: &Author, _name: &Label) -> Result<UserRevoked, ApiError> {
        Err(ApiError::refused("this server cannot revoke certificates"))
    }
    /// Whether a user's certificate is revoked.
    fn is_revoked(&self, _name: &Label, _certificate: &[u8]) -> bool {
        false
    }
    /// The progress of a running apply.
    fn progress(&self, _id: u32) -> Progress {
        Progress::default()
    }
    /// Issues a certificate to an API user.
    async fn user(&self, author: &Author, name: &Label, request: UserRequest) -> Result<UserCertificate, ApiError>;
}
