//! How long a domain's traffic history is kept.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::object::SpecError;
use crate::types::quantity;

const HOUR: u64 = 3600;

/// Whole hours, up to 90 days.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Retention {
    hours: u64,
}

impl Retention {
    #[must_use]
    pub fn get(self) -> Duration {
        Duration::from_secs(self.hours * HOUR)
    }
}

impl TryFrom<String> for Retention {
    type Error = SpecError;

    fn try_from(text: String) -> Result<Self, SpecError> {
        match quantity::duration(&text).map(|duration| duration.as_secs()) {
            Some(seconds) if (HOUR..=90 * 24 * HOUR).contains(&seconds) => Ok(Self {
                hours: seconds.div_ceil(HOUR),
            }),
            _ => Err(SpecError::Retention(text)),
        }
    }
}

impl From<Retention> for String {
    fn from(Retention { hours }: Retention) -> Self {
        match hours % 24 {
            0 => format!("{}d", hours / 24),
            _ => format!("{hours}h"),
        }
    }
}
