//! Creates a node, by initializing a cluster or joining one with a token. An existing node is never overwritten.

use std::path::PathBuf;

use super::Config;
use super::restore::{self, Restored};
use crate::consensus::config_change::{Chain, ClusterConfig};
use crate::id::{ClusterId, Label, NodeId};
use crate::join::token::Token;
use crate::join::{self, Denied, JoinError};
use crate::pki::identity::{self, NodeKey};
use crate::pki::{Authority, PkiError};
use crate::record::node::{Anchors, Cluster};
use crate::store::data_dir::{AuthorityFiles, Bootstrap, DataDir, DataDirError, Manifest, NodeFiles};
use crate::wallclock;

/// The result of `init` or `join`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// A new node was created.
    Made {
        /// Its id.
        node: NodeId,
        /// Its cluster.
        cluster: Cluster,
    },
    /// The directory already holds a node of that cluster.
    Already {
        /// Its id.
        node: NodeId,
        /// Its cluster.
        cluster: Cluster,
    },
}

/// Failure of `init` or `join`.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The directory belongs to another cluster.
    #[error(
        "{path} belongs to cluster {name} ({id}); to use it for another one, run `fabric-node leave` if it has peers, \
         stop the daemon and run `fabric-node reset --yes`, or choose another --data"
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// Its cluster's name.
        name: Label,
        /// Its cluster's id.
        id: String,
    },
    /// A backup can only be restored into a new cluster.
    #[error(
        "{0} holds a node already, and nothing was restored: a restore creates a new cluster. To undo changes in this \
         one, use `fabricctl rollback`; to abandon it, run `fabric-node reset --yes` first; or choose another --data"
    )]
    NotRestored(PathBuf),
    /// The token cannot be parsed.
    #[error("not a join token: {0}; make one with `fabricctl token create` on an anchor")]
    BadToken(String),
    /// The anchor refused the token: unknown, used or expired.
    #[error("the cluster refused the token: {0}; make another one with `fabricctl token create`")]
    Refused(String),
    /// The anchor refused for a reason unrelated to the token, which stays valid.
    #[error("the cluster did not let this node in: {0}")]
    NotLetIn(String),
    /// Too few anchors agreed. The token stays valid.
    #[error("the cluster did not let this node in: {0}")]
    NoMajority(String),
    /// An address in the token answered, but did not authenticate as a node of the token's cluster.
    #[error(
        "the responding node is not in the token's cluster, or that cluster's CA was replaced since the token was \
         made: {0}; make another token there with `fabricctl token create`"
    )]
    Stranger(String),
    /// No address in the token answered.
    #[error(
        "the host where the token was made could not be reached: {0}; check that fabric-node runs there and that its \
         UDP port is reachable"
    )]
    Unreachable(String),
    /// A file of the data directory cannot be read or written.
    #[error("{0}: {1}")]
    Io(PathBuf, #[source] std::io::Error),
    /// Any other error, such as a damaged file or a concurrent setup.
    #[error("{0}")]
    Other(String),
}

impl From<DataDirError> for SetupError {
    fn from(error: DataDirError) -> Self {
        match error {
            DataDirError::Io(path, error) => Self::Io(path, error),
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<PkiError> for SetupError {
    fn from(error: PkiError) -> Self {
        Self::Other(error.to_string())
    }
}

/// Creates a single-node cluster, optionally with restored objects.
pub(crate) fn init(
    config: &Config,
    node_name: Label,
    cluster_name: Label,
    objects: Option<Vec<Restored>>,
) -> Result<Outcome, SetupError> {
    let data_dir = DataDir::at(&config.data);
    let _alone = data_dir.begin_setup()?;
    if let Some(manifest) = data_dir.manifest()? {
        if objects.is_some() {
            return Err(SetupError::NotRestored(config.data.clone()));
        }
        let same = manifest.cluster_name == cluster_name;
        return existing_node(config, &data_dir, &manifest, same);
    }
    let (key, now) = (NodeKey::generate(), wallclock::since_epoch());
    let restored = objects.is_some();
    if let Some(objects) = objects {
        restore::write(&data_dir.temp_store_path(), &key, objects)?;
    }
    let id = ClusterId::from_random(rand::random());
    let called = Some(node_name.clone());
    let authority = Authority::create(id, NodeKey::generate(), now)?;
    let cluster = Cluster {
        id,
        name: cluster_name,
        roots: vec![authority.certificate().clone()],
        anchors: Anchors::new(1, vec![key.id()]),
    };
    let founding = ClusterConfig::initial(&cluster, &[(key.id(), key.public())].into());
    let stored_chain =
        founding.map(|cluster_config| Chain::new(cluster_config.with_wire(config.wire.max())).to_stored());
    let mut manifest = Manifest::new(key.id(), node_name, &cluster, identity::machine_hash());
    manifest.has_store = restored;
    let files = NodeFiles {
        manifest,
        certificate: authority.issue(called.as_ref(), &key.public(), config.certificate_life, now)?,
        bootstrap: Bootstrap {
            cluster,
            nodes: Vec::new(),
            decrees: stored_chain,
        },
        authorities: vec![AuthorityFiles {
            certificate: authority.certificate().clone(),
            key: authority.into_key(),
            made_for: None,
        }],
        key,
    };
    create_node(&data_dir, &files)
}

/// Joins the cluster that issued the token. A member only learns the addresses in the token.
pub(super) async fn join(config: &Config, node_name: Label, token: &str) -> Result<Outcome, SetupError> {
    let token = parse_token(token)?;
    let data_dir = DataDir::at(&config.data);
    let _alone = data_dir.begin_setup()?;
    if let Some(manifest) = data_dir.manifest()? {
        let same = manifest.cluster == token.cluster;
        if same {
            data_dir.store_seeds(token.anchor, &token.seeds)?;
        }
        return existing_node(config, &data_dir, &manifest, same);
    }
    let key = data_dir.pending_key()?;
    let now = wallclock::since_epoch();
    let grant = join::join(&token, &key, &node_name, (config.listen.ip(), config.wire), now)
        .await
        .map_err(to_setup_error)?;
    let files = NodeFiles {
        manifest: Manifest::new(key.id(), node_name, &grant.bootstrap.cluster, identity::machine_hash()),
        certificate: grant.certificate,
        bootstrap: grant.bootstrap,
        authorities: Vec::new(),
        key,
    };
    create_node(&data_dir, &files)
}

fn create_node(data_dir: &DataDir, files: &NodeFiles) -> Result<Outcome, SetupError> {
    data_dir.create_node(files)?;
    Ok(Outcome::Made {
        node: files.key.id(),
        cluster: files.bootstrap.cluster.clone(),
    })
}

fn existing_node(config: &Config, data_dir: &DataDir, manifest: &Manifest, same: bool) -> Result<Outcome, SetupError> {
    if !same {
        let (name, id) = (manifest.cluster_name.clone(), manifest.cluster.to_string());
        return Err(SetupError::OtherCluster {
            path: config.data.clone(),
            name,
            id,
        });
    }
    Ok(Outcome::Already {
        node: manifest.node,
        cluster: data_dir.bootstrap()?.cluster,
    })
}

pub(super) fn parse_token(text: &str) -> Result<Token, SetupError> {
    text.parse().map_err(|error| SetupError::BadToken(format!("{error}")))
}

pub(super) fn to_setup_error(error: JoinError) -> SetupError {
    match error {
        JoinError::Denied(Denied::Token(refusal)) => SetupError::Refused(refusal.to_string()),
        JoinError::Denied(denied @ Denied::NoMajority(..)) => SetupError::NoMajority(denied.to_string()),
        JoinError::Denied(denied) => SetupError::NotLetIn(denied.to_string()),
        JoinError::Unreachable(why) => SetupError::Unreachable(why),
        JoinError::Busy => SetupError::Unreachable(error.to_string()),
        JoinError::WrongCluster(why) => SetupError::Stranger(why),
        JoinError::Certificate(_) | JoinError::Local(_) => SetupError::Other(error.to_string()),
    }
}
