//! The client's errors.

use std::path::PathBuf;

use crate::types::error::{ApiError, Code};

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No daemon listens on the unix socket.
    #[error("no daemon answers on {0}: start it with `systemctl start fabric-node`")]
    NoDaemon(PathBuf),
    /// The user lacks permission to open the socket.
    #[error("you may not use {0}: run as root or as a member of the socket's group")]
    Permission(PathBuf),
    /// The TCP connection failed, to every node if there are several.
    #[error("no daemon answers on {api} ({why})")]
    Unreachable { api: String, why: String },
    /// An `https` address was given without an identity file.
    #[error("{0} needs an identity file")]
    NoIdentity(String),
    /// The identity file is missing or malformed.
    #[error("{path}: {message}")]
    File { path: PathBuf, message: String },
    /// The identity is invalid, expired or inaccessible.
    #[error("{path}: {why}")]
    Identity { path: PathBuf, why: String },
    /// The server could not be verified as a node of the cluster.
    #[error("{api} could not be verified as a node of the identity's cluster: {why}")]
    Untrusted { api: String, why: String },
    /// The node rejected the client's certificate.
    #[error("{api} refused the identity: {why}")]
    Rejected { api: String, why: String },
    /// The request timed out, or the connection broke. A write may have taken effect.
    #[error("the daemon did not answer: {0}")]
    NoResponse(String),
    /// The daemon returned an error.
    #[error(transparent)]
    Api(#[from] ApiError),
}

impl Error {
    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Api(error) => error.code == Code::TryAgain,
            other => matches!(
                other,
                Self::NoDaemon(_) | Self::Unreachable { .. } | Self::NoResponse(_)
            ),
        }
    }

    /// Whether the object, domain or node does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Api(error) if error.code == Code::NotFound)
    }

    pub(crate) fn no_response(cause: impl ToString) -> Self {
        Self::NoResponse(cause.to_string())
    }
}
