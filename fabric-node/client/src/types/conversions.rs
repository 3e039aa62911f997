//! Converts the errors and values of `membership` and `overlay` to the API's.

use membership::history::ChangeKind;
use membership::service::{HistoryError, WriteError};
use overlay::fact::FactError;
use overlay::forwarding;
use overlay::model::trace::Decision;

use super::Direction;
use super::changes::Written;
use super::error::{ApiError, Code};
use super::observe::DecidingRule;

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::TooLarge(_) | WriteError::NotHere(_) | WriteError::Removed | WriteError::Superseded(_) => {
                Self::refused(error.to_string())
            }
            WriteError::Store(_) => Self::internal(error.to_string()),
            WriteError::Changed(_) => Self::new(Code::PreconditionFailed, error.to_string()),
            WriteError::Closed | WriteError::Clock(_) | WriteError::Leaving => Self::try_again(error.to_string()),
        }
    }
}

impl From<FactError> for ApiError {
    fn from(error: FactError) -> Self {
        Self::bad_request(error.to_string())
    }
}

impl From<HistoryError> for ApiError {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::Store(_) => Self::internal(error.to_string()),
            HistoryError::Closed => Self::try_again(error.to_string()),
        }
    }
}

impl From<ChangeKind> for Written {
    fn from(act: ChangeKind) -> Self {
        match act {
            ChangeKind::Created => Self::Created,
            ChangeKind::Changed => Self::Configured,
            ChangeKind::Deleted => Self::Deleted,
        }
    }
}

impl From<Decision> for DecidingRule {
    fn from(
        Decision {
            direction,
            allows,
            rejects,
            rule,
        }: Decision,
    ) -> Self {
        let (policy, index) = rule.map(|(policy, index)| (policy.to_string(), index)).unzip();
        Self {
            direction: direction.into(),
            allows,
            rejects,
            policy,
            index,
        }
    }
}

impl From<forwarding::Direction> for Direction {
    fn from(direction: forwarding::Direction) -> Self {
        match direction {
            forwarding::Direction::Ingress => Self::Ingress,
            forwarding::Direction::Egress => Self::Egress,
        }
    }
}
