//! Wire version negotiation. A version determines which messages exist and which record formats are written; see
//! `ALGORITHM.md`. No I/O: the supported ranges and the cluster version are passed in.

use std::fmt;

pub use crate::compat::wire_versions::*;
use serde::{Deserialize, Serialize};

/// The first version.
pub const FIRST: u16 = 1;
/// The highest possible version, because a frame stores it in one byte.
const LAST: u16 = 255;

/// The inclusive range of versions that a node supports. It is never empty and starts at [`FIRST`] or above.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    min: u16,
    max: u16,
}

/// A version that this software does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this software supports wire versions {own}, not {asked}", own = Versions::SUPPORTED)]
pub struct UnsupportedVersion {
    asked: u16,
}

/// Two nodes have no usable wire version in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoCommonVersion {
    /// The versions that this node supports.
    pub ours: Versions,
    /// The versions that the peer offers.
    pub theirs: Versions,
    /// The cluster version, as known to this node.
    pub agreed: u16,
}

impl Versions {
    /// The versions that this software supports. The range includes version 1, because released clusters start there.
    pub const SUPPORTED: Self = Self { min: FIRST, max: 8 };

    /// The range `min..=max`, or `None` if it is empty or out of bounds.
    #[must_use]
    pub fn new(min: u16, max: u16) -> Option<Self> {
        (FIRST <= min && min <= max && max <= LAST).then_some(Self { min, max })
    }

    /// The versions that this software supports, capped at `max`.
    pub fn up_to(max: u16) -> Result<Self, UnsupportedVersion> {
        let own = Self::SUPPORTED;
        match own.supports(max) {
            true => Ok(Self { max, ..own }),
            false => Err(UnsupportedVersion { asked: max }),
        }
    }

    /// The range as (oldest, newest), which is its encoded form.
    #[must_use]
    pub const fn pair(self) -> (u16, u16) {
        (self.min, self.max)
    }

    /// The newest version.
    #[must_use]
    pub fn max(self) -> u16 {
        self.max
    }

    /// Whether `version` is in the range.
    #[must_use]
    pub fn supports(self, version: u16) -> bool {
        (self.min..=self.max).contains(&version)
    }

    /// The range to offer a peer, starting at the cluster version `agreed`. A node that does not support that version
    /// offers its whole range.
    #[must_use]
    pub fn offered(self, agreed: u16) -> Self {
        match self.supports(agreed) {
            true => Self { min: agreed, ..self },
            false => self,
        }
    }

    /// The newest version that both sides support, provided that it is not below the cluster version `agreed`.
    pub fn common(self, theirs: Self, agreed: u16) -> Result<u16, NoCommonVersion> {
        let (newest, oldest) = (self.max.min(theirs.max), self.min.max(theirs.min).max(agreed));
        let ours = self;
        (oldest <= newest)
            .then_some(newest)
            .ok_or(NoCommonVersion { ours, theirs, agreed })
    }
}

impl NoCommonVersion {
    /// Whether the peer's newest version is older than this node's.
    #[must_use]
    pub fn peer_is_older(&self) -> bool {
        self.theirs.max < self.ours.max
    }
}

/// Formats as `1 to 2`, or as `2`.
impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.min == self.max {
            true => write!(f, "{}", self.max),
            false => write!(f, "{} to {}", self.min, self.max),
        }
    }
}

/// Validates a range that a node advertises.
impl TryFrom<(u16, u16)> for Versions {
    type Error = ();

    fn try_from((min, max): (u16, u16)) -> Result<Self, ()> {
        Self::new(min, max).ok_or(())
    }
}

/// The first message from each side of a connection. Later releases may append fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The oldest and newest wire versions that the sender supports.
    pub(crate) wire: (u16, u16),
}

impl Hello {
    pub(crate) fn new(versions: Versions) -> Self {
        Self { wire: versions.pair() }
    }

    /// The sender's process, which follows the hello.
    pub(crate) fn instance(bytes: &[u8]) -> Option<u64> {
        postcard::from_bytes::<(Self, u64)>(bytes)
            .ok()
            .map(|(_, instance)| instance)
    }

    /// Decodes a peer's hello, ignoring trailing bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Versions> {
        let hello: Self = postcard::from_bytes(bytes).ok()?;
        hello.wire.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn versions(min: u16, max: u16) -> Versions {
        Versions::new(min, max).unwrap()
    }

    #[test]
    fn negotiates_highest_common_version_not_below_cluster_version() {
        let (old, mixed, new) = (versions(1, 1), versions(1, 2), versions(2, 3));
        assert_eq!(mixed.common(mixed, 1), Ok(2));
        assert_eq!(mixed.common(old, 1), Ok(1));
        assert_eq!(new.common(mixed, 1), Ok(2));
        let apart = new.common(old, 1).unwrap_err();
        assert!(apart.peer_is_older());
        assert!(!old.common(new, 1).unwrap_err().peer_is_older());
        assert!(mixed.common(old, 2).is_err(), "the peer is below the cluster version");
        assert!(old.common(old, 2).is_err(), "an outdated node also refuses");
    }

    #[test]
    fn offered_version_range_starts_at_cluster_version() {
        assert_eq!(versions(1, 2).offered(1), versions(1, 2));
        assert_eq!(versions(1, 2).offered(2), versions(2, 2));
        assert_eq!(
            versions(1, 1).offered(2),
            versions(1, 1),
            "an outdated node offers its own range"
        );
    }

    #[test]
    fn version_cap_must_be_supported() {
        assert_eq!(Versions::up_to(1).map(Versions::pair), Ok((1, 1)));
        assert_eq!(Versions::up_to(8), Ok(Versions::SUPPORTED));
        let error = Versions::up_to(9).unwrap_err().to_string();
        assert_eq!(error, "this software supports wire versions 1 to 8, not 9");
        assert!(Versions::up_to(0).is_err());
    }

    #[test]
    fn hello_allows_trailing_bytes_and_rejects_invalid_ranges() {
        let encoded = postcard::to_stdvec(&Hello::new(Versions::SUPPORTED)).unwrap();
        assert_eq!(Hello::decode(&encoded), Some(Versions::SUPPORTED));
        assert_eq!(
            Hello::decode(&[&encoded[..], b"more"].concat()),
            Some(Versions::SUPPORTED)
        );
        for wire in [(0, 1), (2, 1), (1, 256)] {
            assert_eq!(Hello::decode(&postcard::to_stdvec(&Hello { wire }).unwrap()), None);
        }
    }

    proptest! {
        #[test]
        fn negotiation_is_symmetric(a in 1_u16..6, b in 0_u16..3, c in 1_u16..6, d in 0_u16..3, agreed in 1_u16..6) {
            let (one, two) = (versions(a, a + b), versions(c, c + d));
            let (here, there) = (one.common(two, agreed).ok(), two.common(one, agreed).ok());
            prop_assert_eq!(here, there);
            if let Some(version) = here {
                prop_assert!(one.supports(version) && two.supports(version) && version >= agreed);
                prop_assert!(!(one.supports(version + 1) && two.supports(version + 1)), "a higher common version exists");
            }
        }
    }
}
