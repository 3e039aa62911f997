//! What the API asks of the daemon. The routes know only this, so that they can be tested without a cluster.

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
use super::types::error::{ApiError, Code};
use super::types::moment::Moment;
use super::types::nodes::{NodeDrained, NodeRemoved};
use super::types::observe::{CaptureRequest, Flows, FlowsQuery, PathMatrix, Trace, TraceQuery};
use super::types::quarantine::{Quarantined, Released};
use super::types::upgrade::Upgrade;
use super::types::version::{Precondition, Version};
use super::types::{
    Applied, Apply, Attach, Attached, DeleteQuery, Deleted, Detached, Drop, Function, FunctionLoad, FunctionRemoved,
    NodeIdentity, Object, Peer, Progress, Release, RemoveQuery, Status, Token, TokenRequest, UserCertificate, UserInfo,
    UserRequest, UserRevoked,
};

/// Who asks. Shown as it is recorded with what is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Author {
    /// The user of this host at the other end of the socket.
    Local(String),
    /// Who holds a certificate that the cluster made for this name.
    Certified(Label),
    /// The holder of a certificate with a role. All others are admins.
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
            // A host may have a user of the same name.
            Self::Certified(name) | Self::Restricted(name, _) => write!(f, "user:{name}"),
        }
    }
}

/// A long answer, piece by piece. Making a piece takes no time to speak of.
pub type Chunks = Box<dyn Iterator<Item = Vec<u8>> + Send>;

/// The daemon behind the API. Every method is bounded in time by its implementation or by the server's limit.
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// This node, its cluster, its datapath.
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
    /// The other nodes, by name.
    async fn peers(&self) -> Result<Vec<Peer>, ApiError>;
    /// The drop counters that are not zero.
    async fn drops(&self) -> Result<Vec<Drop>, ApiError>;
    /// All that can be counted or measured, as OpenMetrics text.
    async fn metrics(&self) -> Result<String, ApiError>;
    /// The functions on this host, in the order in which they are asked.
    async fn functions(&self) -> Result<Vec<Function>, ApiError>;
    /// Loads a function on this host.
    async fn load_function(&self, author: &Author, load: FunctionLoad) -> Result<Function, ApiError>;
    /// Removes a function from this host.
    async fn remove_function(&self, author: &Author, domain: &Label, name: &Label)
    -> Result<FunctionRemoved, ApiError>;
    /// Objects of a kind in a domain, or, with `None`, in all of them; by domain and name.
    async fn list(&self, kind: Kind, domain: Option<&Label>) -> Result<Vec<Object>, ApiError>;
    /// One object; with `programmed`, the hosts that have it in force as well.
    async fn describe(&self, kind: Kind, domain: &Label, name: &Label, programmed: bool) -> Result<Object, ApiError>;
    /// Writes objects: all of a domain or nothing of it. `only_if` is asked of the one object there is then. Answers when so
    /// many other nodes have them on disk, too.
    async fn apply(
        &self,
        author: &Author,
        request: Apply,
        only_if: Option<Precondition>,
        replicas: usize,
    ) -> Result<Applied, ApiError>;
    /// Deletes an object, if it is as asked.
    async fn delete(
        &self,
        author: &Author,
        object: (Kind, &Label, &Label),
        ask: DeleteQuery,
        only_if: Option<Precondition>,
    ) -> Result<Deleted, ApiError>;
    /// Versions of a domain's objects, newest first, at most so many.
    async fn history(
        &self,
        domain: &Label,
        kind: Option<Kind>,
        name: Option<&Label>,
        limit: usize,
    ) -> Result<History, ApiError>;
    /// What a domain was at a moment, where that differs from what it is.
    async fn diff(&self, domain: &Label, at: Moment) -> Result<Diff, ApiError>;
    /// Writes the objects of a domain as they were at a moment; with `dry_run`, tells what that comes to.
    async fn rollback(
        &self,
        author: &Author,
        domain: &Label,
        to: Moment,
        dry_run: bool,
    ) -> Result<RolledBack, ApiError>;
    /// All objects of all domains as they are at this moment, as a file for `fabric-node init --restore`.
    async fn backup(&self) -> Result<Chunks, ApiError>;
    /// Objects whose versions disagree, of a domain or of all.
    async fn conflicts(&self, domain: Option<&Label>) -> Result<Conflicts, ApiError>;
    /// Settles a conflict by one of the versions.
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
    /// Makes a join token.
    async fn token(&self, author: &Author, request: TokenRequest) -> Result<Token, ApiError>;
    /// The anchors.
    async fn anchors(&self) -> Result<Anchors, ApiError>;
    /// Makes the node of this name or id an anchor.
    async fn add_anchor(&self, author: &Author, node: &str) -> Result<Anchors, ApiError>;
    /// Makes the anchor of this name or id an ordinary node.
    async fn drop_anchor(&self, author: &Author, node: &str) -> Result<Anchors, ApiError>;
    /// The roots by which nodes and users are known.
    async fn ca(&self) -> Result<Ca, ApiError>;
    /// Begins, finishes or gives up their replacement.
    async fn rotate_ca(&self, author: &Author, asked: CaRotate) -> Result<Ca, ApiError>;
    /// Removes the node of this name or id from the cluster.
    async fn remove_node(&self, author: &Author, node: &str, ask: RemoveQuery) -> Result<NodeRemoved, ApiError>;
    /// Has this node removed from the cluster.
    async fn leave(&self, author: &Author) -> Result<NodeRemoved, ApiError>;
    /// Domains that are left alone on this host because they crash what handles them.
    async fn quarantine(&self) -> Result<Vec<Quarantined>, ApiError>;
    /// Has such a domain handled again.
    async fn release(&self, author: &Author, domain: &Label) -> Result<Released, ApiError>;
    /// Who speaks which wire versions.
    async fn upgrade(&self) -> Result<Upgrade, ApiError>;
    /// Has the cluster agree on the next wire version.
    async fn finish_upgrade(&self, author: &Author) -> Result<Upgrade, ApiError>;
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
    /// Makes the certificate of an API user.
    async fn user(&self, author: &Author, name: &Label, request: UserRequest) -> Result<UserCertificate, ApiError>;
}
