//! The move counter of an endpoint, and damping of frequent moves.
//!
//! Two hosts publish the same counter only if the endpoint was attached on both before either learned of the other. The
//! lower node ID then wins, and the other host detaches the endpoint and logs it. Every node derives the same winner
//! from the two facts, in any order of arrival. Workload liveness cannot break the tie: if a host raised the counter
//! again whenever its interface exists, both would do so, because both were just attached.

use std::time::Duration;

use membership::hlc::Stamp;
use membership::id::NodeId;
use overlay::fact::{Attachment, Binding};

/// Moves that are allowed within [`WINDOW`].
const MOVES_IN_WINDOW: usize = 4;
/// See [`MOVES_IN_WINDOW`].
const WINDOW: Duration = Duration::from_secs(180);
/// The number of move timestamps that an attachment carries.
const STAMPS: usize = 5;

/// Why an endpoint cannot be attached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it moved {MOVES_IN_WINDOW} times within {} s; two hosts may be competing for it; detach it first, or try again in {wait} s", WINDOW.as_secs())]
pub(crate) struct TooManyMoves {
    /// Seconds until it can move again.
    wait: u64,
}

/// What an attach has to publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    /// Nothing: the endpoint is already attached here with this binding.
    Same,
    /// A new attachment.
    Say(Attachment),
}

/// Computes the attachment that supersedes `current`. For a detached endpoint, the move counter continues from `ended`,
/// the counter of the latest stored detachment, or 0.
pub(crate) fn next(
    current: Option<&(NodeId, Attachment)>,
    ended: u64,
    here: NodeId,
    binding: Binding,
    now: Stamp,
) -> Result<Next, TooManyMoves> {
    let Some((host, attachment)) = current else {
        return Ok(Next::Say(Attachment {
            counter: ended.saturating_add(1),
            moves: Vec::new(),
            binding,
        }));
    };
    if *host == here && attachment.binding == binding {
        return Ok(Next::Same);
    }
    let counter = attachment.counter.saturating_add(1);
    if *host == here {
        return Ok(Next::Say(Attachment {
            counter,
            moves: attachment.moves.clone(),
            binding,
        }));
    }
    let window = u64::try_from(WINDOW.as_millis()).unwrap_or(u64::MAX);
    let recent = |stamp: &&Stamp| now.millis.saturating_sub(stamp.millis) < window;
    let recent: Vec<&Stamp> = attachment.moves.iter().filter(recent).collect();
    if recent.len() >= MOVES_IN_WINDOW {
        let oldest = recent[recent.len() - MOVES_IN_WINDOW].millis;
        let wait = (oldest.min(now.millis) + window - now.millis).div_ceil(1000);
        return Err(TooManyMoves { wait });
    }
    let keep = attachment.moves.len().saturating_sub(STAMPS - 1);
    let moves = attachment.moves[keep..].iter().copied().chain([now]).collect();
    Ok(Next::Say(Attachment {
        counter,
        moves,
        binding,
    }))
}

/// The attachment that restores `before` after `failed` replaced it. The counter never decreases.
pub(crate) fn back(before: &Attachment, failed: &Attachment) -> Attachment {
    Attachment {
        counter: failed.counter.saturating_add(1),
        ..before.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(seed: u8) -> NodeId {
        NodeId::of_key(&[seed; 32])
    }

    fn tap(name: &str) -> Binding {
        Binding::Interface { name: name.to_owned() }
    }

    fn at(seconds: u64) -> Stamp {
        Stamp {
            millis: seconds * 1000,
            logical: 0,
        }
    }

    fn said(next: Result<Next, TooManyMoves>) -> Attachment {
        match next {
            Ok(Next::Say(attachment)) => attachment,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn first_attach_is_not_a_move() {
        let first = said(next(None, 0, node(1), tap("t0"), at(1)));
        assert_eq!((first.counter, first.moves.len()), (1, 0));
        let again = said(next(None, 2, node(1), tap("t0"), at(1)));
        assert_eq!(again.counter, 3, "the counter exceeds that of the detachment");
    }

    #[test]
    fn reattach_is_idempotent_and_rebinding_is_not_a_move() {
        let current = (node(1), said(next(None, 0, node(1), tap("t0"), at(1))));
        assert_eq!(next(Some(&current), 0, node(1), tap("t0"), at(2)), Ok(Next::Same));
        let other = said(next(Some(&current), 0, node(1), tap("t1"), at(2)));
        assert_eq!((other.counter, other.moves.len()), (2, 0));
    }

    #[test]
    fn rollback_uses_a_higher_counter() {
        let before = said(next(None, 0, node(1), tap("t0"), at(1)));
        let failed = said(next(Some(&(node(1), before.clone())), 0, node(1), tap("lo"), at(2)));
        let again = back(&before, &failed);
        assert_eq!((again.binding, again.counter), (tap("t0"), 3));
    }

    #[test]
    fn fifth_move_within_the_window_is_refused() {
        let mut current = (node(0), said(next(None, 0, node(0), tap("t0"), at(0))));
        for turn in 1..=4u8 {
            let here = node(turn % 2);
            current = (
                here,
                said(next(Some(&current), 0, here, tap("t0"), at(u64::from(turn)))),
            );
        }
        assert_eq!(current.1.moves, [at(1), at(2), at(3), at(4)]);
        assert_eq!(
            next(Some(&current), 0, node(1), tap("t0"), at(10)),
            Err(TooManyMoves { wait: 171 })
        );
        let later = said(next(Some(&current), 0, node(1), tap("t0"), at(181)));
        assert_eq!((later.counter, later.moves.len()), (6, 5));
        let much_later = said(next(Some(&(node(1), later)), 0, node(0), tap("t0"), at(999)));
        assert_eq!(much_later.moves, [at(2), at(3), at(4), at(181), at(999)]);
    }
}
