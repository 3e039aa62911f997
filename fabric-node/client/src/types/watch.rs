//! The JSON types of the watch stream.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Object;

/// utoipa takes the name `Object` for its own free-form schema.
type StoredObject = Object;

/// `GET /v1/watch?kinds=endpoints&domain=shop`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct WatchQuery {
    /// Kinds as in `/v1/kinds`, separated by commas; all by default.
    pub kinds: Option<String>,
    /// Only this domain, which need not exist yet; by default all that the caller may read.
    pub domain: Option<String>,
    /// End the stream after this time, but not before the first `synced`.
    pub seconds: Option<u16>,
}

/// One line of the stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum WatchEvent {
    /// The object existed when the stream began, or was created since.
    Added { object: StoredObject },
    /// Its spec or status has changed.
    Modified { object: StoredObject },
    /// It was deleted.
    Deleted { kind: String, domain: String, name: String },
    /// The preceding events add up to the node's state. It is repeated as a heartbeat.
    Synced,
}
