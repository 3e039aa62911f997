//! The replication protocol's messages and their encoding: one message per frame, as a version byte and postcard.
//!
//! Only complete frames within the size limit are decoded, and no allocation is sized by a length that exceeds the
//! frame. The version determines which messages exist. A message's encoding never changes, so a frame can be relayed
//! under another version. [`versions`] negotiates the version between two nodes.

#[cfg(test)]
mod golden_tests;
pub mod versions;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::versions::FIRST;
pub use self::versions::Versions;
use crate::id::{NodeId, Scope};
use crate::record::batch::RawFacts;
use crate::record::signed::Raw;
use crate::record::{Digest, VersionVector};

/// Largest frame, in bytes.
pub const FRAME_MAX: usize = 1024 * 1024;

/// The first wire version with [`Message::NotTaken`].
pub(crate) const SINCE_NOT_TAKEN: u16 = 2;
/// Maximum characters shown of the reason in [`Message::NotTaken`].
const REASON_MAX: usize = 200;

/// The first half of a digest, which is enough to detect differences.
pub(crate) type ShortDigest = [u8; 16];

pub(crate) fn short_digest(digest: &Digest) -> ShortDigest {
    let mut short = ShortDigest::default();
    let len = short.len();
    short.copy_from_slice(&digest.0[..len]);
    short
}

/// One frame's content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// A digest of the sender's whole replicated state. The receiver replies with `Roots` if its own differs.
    Hello { root: Digest },
    /// The root hashes of the sender's scopes, `System` first.
    Roots(Vec<(Scope, Digest)>),
    /// Requests the records of a scope that the sender lacks.
    Pull(Pull),
    /// Asks the sender of pull `id` to pull again and list these differing buckets.
    Detail { id: u64, buckets: Vec<u8> },
    /// One part of the response to a pull.
    Part(Part),
    /// A batch that was just written.
    Push(RawBatch),
    /// Tells a node that its records are being refused, and why. Since version 2.
    NotTaken { why: String },
}

impl Message {
    /// The first version that has this message.
    fn min_version(&self) -> u16 {
        match self {
            Self::Hello { .. }
            | Self::Roots(_)
            | Self::Pull(_)
            | Self::Detail { .. }
            | Self::Part(_)
            | Self::Push(_) => FIRST,
            Self::NotTaken { .. } => SINCE_NOT_TAKEN,
        }
    }
}

/// Sanitises text from a peer for display: strips control characters and truncates it.
pub(crate) fn sanitize_peer_text(words: &str) -> String {
    let shown = words.chars().filter(|c| !c.is_control());
    shown.take(REASON_MAX).collect()
}

/// Summarises the sender's state of a scope, so that the receiver can compute what the sender lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pull {
    /// Chosen by the sender and echoed in the response.
    pub(crate) id: u64,
    pub(crate) scope: Scope,
    /// The version that the sender stores of each node's facts.
    pub(crate) vector: Vec<HeadSummary>,
    /// The digest sums of the sender's non-empty buckets.
    pub(crate) sums: Vec<(u8, ShortDigest)>,
    /// The contents of some buckets. An empty bucket needs no listing.
    pub(crate) listed: Vec<BucketListing>,
    /// If set, the responder skips differing buckets that are not listed.
    pub(crate) partial: bool,
    /// Allows the receiver to pull in return if it lacks records that the sender has.
    pub(crate) back: bool,
}

/// Identifies the version that the sender stores of the facts published by the node `origin`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeadSummary {
    pub(crate) origin: NodeId,
    pub(crate) epoch: u64,
    pub(crate) seq: u64,
    pub(crate) head: Digest,
}

/// The objects in one bucket, as (hash of the key, hash of its versions).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketListing {
    pub(crate) bucket: u8,
    pub(crate) objects: Vec<(ShortDigest, ShortDigest)>,
}

/// One part of the response to a pull.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The ID of the pull.
    pub(crate) id: u64,
    /// The position in the response, from 0.
    pub(crate) index: u32,
    /// No part follows.
    pub(crate) last: bool,
    /// The response was truncated at its size limit; pull again for the rest.
    pub(crate) more: bool,
    pub(crate) items: Vec<Item>,
}

/// One record of a response. A node's facts follow their signed summary (`Head`), in ascending order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Item {
    Head(Raw),
    Fact(Raw),
    Intent(Raw),
}

impl Item {
    pub(crate) fn len(&self) -> usize {
        let (Self::Head(raw) | Self::Fact(raw) | Self::Intent(raw)) = self;
        raw.len()
    }
}

/// The wire form of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RawBatch {
    Facts(RawFacts),
    /// `after` holds the writer's causal dependencies in the scope. A receiver that lacks them must pull instead.
    Intents {
        scope: Scope,
        after: VersionVector,
        versions: Vec<Raw>,
    },
}

/// Why a frame cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("a frame of {0} bytes is larger than {FRAME_MAX}")]
    TooLarge(usize),
    #[error("a frame has wire version {0}, this node supports {1}")]
    Version(u8, Versions),
    #[error("a frame is malformed")]
    Malformed,
}

/// Encodes a message under the first version that defines it.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn encode(message: &Message) -> Result<Bytes, FrameError> {
    encode_as(message, message.min_version())
}

/// Encodes a message under `version`. Fails if that version does not define it.
pub(crate) fn encode_as(message: &Message, version: u16) -> Result<Bytes, FrameError> {
    if version < message.min_version() {
        return Err(FrameError::Malformed);
    }
    let version = u8::try_from(version).map_err(|_| FrameError::Malformed)?;
    let frame = postcard::to_extend(message, vec![version]).map_err(|_| FrameError::Malformed)?;
    if frame.len() > FRAME_MAX {
        return Err(FrameError::TooLarge(frame.len()));
    }
    Ok(frame.into())
}

/// Replaces a frame's version byte. The caller ensures that `version` defines the message.
pub(crate) fn relabel(frame: &Bytes, version: u16) -> Bytes {
    match (frame.split_first(), u8::try_from(version)) {
        (Some((&labelled, message)), Ok(version)) if labelled != version => [&[version], message].concat().into(),
        _ => frame.clone(),
    }
}

/// Decodes a frame of any version that this software supports.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn decode(frame: &[u8]) -> Result<Message, FrameError> {
    decode_as(frame, Versions::SUPPORTED)
}

/// Decodes a frame whose version is in `supported`.
pub(crate) fn decode_as(frame: &[u8], supported: Versions) -> Result<Message, FrameError> {
    if frame.len() > FRAME_MAX {
        return Err(FrameError::TooLarge(frame.len()));
    }
    match frame {
        [version, message @ ..] if supported.supports((*version).into()) => match postcard::take_from_bytes(message) {
            Ok((message, [])) if Message::min_version(&message) <= (*version).into() => Ok(message),
            _ => Err(FrameError::Malformed),
        },
        [version, ..] => Err(FrameError::Version(*version, supported)),
        [] => Err(FrameError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn message_round_trips_and_bad_frames_are_rejected() {
        let message = Message::Detail {
            id: 7,
            buckets: vec![0, 255],
        };
        let frame = encode(&message).unwrap();
        assert_eq!(decode(&frame), Ok(message));
        assert_eq!(decode(&[&frame[..], &[0]].concat()), Err(FrameError::Malformed));
        assert_eq!(decode(&frame[..frame.len() - 1]), Err(FrameError::Malformed));
        assert_eq!(decode(&[9, 0]), Err(FrameError::Version(9, Versions::SUPPORTED)));
        assert_eq!(
            decode(&vec![1; FRAME_MAX + 1]),
            Err(FrameError::TooLarge(FRAME_MAX + 1))
        );
    }

    #[test]
    fn message_requires_version_that_defines_it() {
        let message = Message::NotTaken { why: "so".to_owned() };
        let frame = encode(&message).unwrap();
        assert_eq!(decode(&frame), Ok(message.clone()));
        assert_eq!(encode_as(&message, 1), Err(FrameError::Malformed));
        assert_eq!(
            decode(&relabel(&frame, 1)),
            Err(FrameError::Malformed),
            "version 1 does not define this message"
        );
        let old = Versions::up_to(1).unwrap();
        assert_eq!(decode_as(&frame, old), Err(FrameError::Version(2, old)));
        let root = Digest::of(&[b"root"]);
        let hello = encode_as(&Message::Hello { root }, 2).unwrap();
        assert_eq!(hello[0], 2);
        assert_eq!(decode_as(&relabel(&hello, 1), old), Ok(Message::Hello { root }));
        assert_eq!(relabel(&relabel(&hello, 1), 2), hello);
    }

    #[test]
    fn peer_text_is_sanitised_and_truncated() {
        assert_eq!(sanitize_peer_text("a\u{1b}[31mb\n"), "a[31mb");
        assert_eq!(sanitize_peer_text(&"ä".repeat(1_000)).chars().count(), REASON_MAX);
    }

    #[test]
    fn length_beyond_frame_is_malformed() {
        // A `Roots` message whose length field claims 2^63 entries.
        let frame = [1, 1, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 1];
        assert_eq!(decode(&frame), Err(FrameError::Malformed));
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(mut frame in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Some(first) = frame.first_mut() {
                *first = 1 + *first % 2;
            }
            if let Ok(message) = decode(&frame) {
                prop_assert!(encode(&message).is_ok());
            }
        }
    }
}
