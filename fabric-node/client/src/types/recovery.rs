//! The JSON types for recovering from a lost quorum.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `POST /v1/cluster/recover`. With neither field, nothing changes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Recover {
    /// Makes this node the only anchor. Ignored with `token`.
    pub confirm: bool,
    /// A join token from a recovered node, whose configuration this node adopts.
    pub token: Option<String>,
}

impl fmt::Debug for Recover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recover")
            .field("confirm", &self.confirm)
            .finish_non_exhaustive()
    }
}

/// What a recovery has done, or would do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Recovered {
    /// Whether nothing was changed.
    pub dry_run: bool,
    /// The nodes that do not answer, and are removed.
    pub removed: Vec<String>,
    /// The other nodes that answer. Each must redeem the token.
    pub survivors: Vec<String>,
    /// The users whose certificates must be renewed.
    pub users: Vec<String>,
    /// A token for the survivors, valid for a day.
    pub token: Option<String>,
}
