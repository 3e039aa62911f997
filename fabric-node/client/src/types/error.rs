//! API errors, with their HTTP statuses and exit codes.

use hyper::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Object;
use crate::exit::Exit;

/// Why a request failed. No part of it took effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The machine-readable error category.
    pub code: Code,
    /// A human-readable description of the problem and its remedy.
    pub message: String,
    /// The individual problems, for errors that can have several.
    #[serde(default)]
    pub details: Vec<Detail>,
}

/// One problem in a request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Detail {
    /// The file, as given by the client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// Number of the document in the file, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document: Option<usize>,
    /// The object, as `Network red/front`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// The field, as `spec.subnets[0]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// Line in the file, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
    /// What is wrong.
    pub message: String,
    /// After a failed version precondition: the stored object, if it exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<Box<Object>>,
}

/// The category of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// The request is malformed.
    BadRequest,
    /// A manifest is invalid.
    InvalidManifest,
    /// The requested object, domain or node does not exist.
    NotFound,
    /// There is no such resource or method.
    NoSuchResource,
    /// The current state does not allow the request.
    Refused,
    /// The object does not have the expected version; `details` has its current state.
    PreconditionFailed,
    /// The user lacks permission.
    Forbidden,
    /// The body is larger than accepted.
    TooLarge,
    /// A temporary failure: the same request may succeed later.
    TryAgain,
    /// A bug or a system failure.
    Internal,
}

impl Code {
    /// The corresponding HTTP status (RFC 9110 section 15).
    #[must_use]
    pub const fn status(self) -> StatusCode {
        match self {
            Self::BadRequest => StatusCode::BAD_REQUEST,
            Self::InvalidManifest => StatusCode::UNPROCESSABLE_ENTITY,
            Self::NotFound | Self::NoSuchResource => StatusCode::NOT_FOUND,
            Self::Refused => StatusCode::CONFLICT,
            Self::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::TryAgain => StatusCode::SERVICE_UNAVAILABLE,
            Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// The corresponding exit status of `fabricctl`.
    #[must_use]
    pub const fn exit(self) -> Exit {
        match self {
            Self::BadRequest => Exit::Usage,
            Self::InvalidManifest | Self::TooLarge => Exit::InvalidManifest,
            Self::NotFound | Self::NoSuchResource | Self::Refused | Self::PreconditionFailed | Self::Internal => {
                Exit::Refused
            }
            Self::Forbidden => Exit::Permission,
            Self::TryAgain => Exit::TryAgain,
        }
    }
}

impl ApiError {
    /// An error without details.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            details: Vec::new(),
        }
    }

    /// The request is malformed.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(Code::BadRequest, message)
    }

    /// The target of the request does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(Code::NotFound, message)
    }

    /// The current state does not allow the request.
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(Code::Refused, message)
    }

    /// A temporary failure.
    pub fn try_again(message: impl Into<String>) -> Self {
        Self::new(Code::TryAgain, message)
    }

    /// A bug or a system failure.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(Code::Internal, message)
    }
}

#[cfg(feature = "axum")]
impl axum::response::IntoResponse for ApiError {
    fn into_response(self) -> axum::response::Response {
        (self.code.status(), axum::Json(self)).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_map_to_http_status_and_exit_code() {
        let table = [
            (Code::BadRequest, 400, 2),
            (Code::InvalidManifest, 422, 65),
            (Code::NotFound, 404, 1),
            (Code::NoSuchResource, 404, 1),
            (Code::Refused, 409, 1),
            (Code::PreconditionFailed, 412, 1),
            (Code::Forbidden, 403, 77),
            (Code::TooLarge, 413, 65),
            (Code::TryAgain, 503, 75),
            (Code::Internal, 500, 1),
        ];
        for (code, status, exit) in table {
            assert_eq!((code.status().as_u16(), code.exit().code()), (status, exit), "{code:?}");
        }
    }
}
