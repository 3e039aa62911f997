//! Numbers the attachments of an endpoint, and limits how often it may move between hosts.
//!
//! Each new attachment has a higher counter than the one it replaces, and the highest wins. Counters are equal only if
//! two hosts attached the endpoint before either learned of the other. The lower node ID then wins on every node, and
//! the other host detaches the endpoint and logs it. Preferring the host whose workload is alive would not break the
//! tie: both have just attached one, so both would keep raising the counter.

use std::time::Duration;

use membership::hlc::Stamp;
use membership::id::NodeId;
use overlay::fact::{Attachment, Binding};

/// How many times an endpoint may move between hosts within [`WINDOW`].
const MOVES_IN_WINDOW: usize = 4;
/// The period within which an endpoint may move between hosts at most [`MOVES_IN_WINDOW`] times.
const WINDOW: Duration = Duration::from_secs(180);
/// How many of an endpoint's latest moves between hosts have their time recorded in its attachment.
const MOVE_HISTORY_LEN: usize = 5;

/// An attach was refused because the endpoint has recently moved between hosts too often.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it moved {MOVES_IN_WINDOW} times within {} s; two hosts may be competing for it; detach it first, or try again in {wait} s", WINDOW.as_secs())]
pub(crate) struct TooManyMoves {
    /// Seconds until the endpoint may move again.
    wait: u64,
}

/// What this host has to publish in order to attach an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    /// Nothing needs publishing: the endpoint is already attached to the same interface or namespace on this host.
    Unchanged,
    /// This new attachment must be published.
    Publish(Attachment),
}

/// Computes the attachment that this host must publish to attach an endpoint. To win, it gets a higher counter than
/// `current`, the attachment in effect. For a detached endpoint it exceeds `ended`, the counter of the last attachment
/// (0 if there was none).
pub(crate) fn next(
    current: Option<&(NodeId, Attachment)>,
    ended: u64,
    here: NodeId,
    binding: Binding,
    now: Stamp,
) -> Result<Next, TooManyMoves> {
    let Some((host, attachment)) = current else {
        return Ok(Next::Publish(Attachment {
            counter: ended.saturating_add(1),
            moves: Vec::new(),
            binding,
        }));
    };
    if *host == here && attachment.binding == binding {
        return Ok(Next::Unchanged);
    }
    let counter = attachment.counter.saturating_add(1);
    if *host == here {
        return Ok(Next::Publish(Attachment {
            counter,
            moves: attachment.moves.clone(),
            binding,
        }));
    }
    let window = u64::try_from(WINDOW.as_millis()).unwrap_or(u64::MAX);
    let recent = |stamp: &&Stamp| now.millis.abs_diff(stamp.millis) < window;
    let recent: Vec<&Stamp> = attachment.moves.iter().filter(recent).collect();
    if recent.len() >= MOVES_IN_WINDOW {
        let oldest = recent[recent.len() - MOVES_IN_WINDOW].millis;
        let wait = (oldest.min(now.millis) + window - now.millis).div_ceil(1000);
        return Err(TooManyMoves { wait });
    }
    let keep = attachment.moves.len().saturating_sub(MOVE_HISTORY_LEN - 1);
    let moves = attachment.moves[keep..].iter().copied().chain([now]).collect();
    Ok(Next::Publish(Attachment {
        counter,
        moves,
        binding,
    }))
}

/// The attachment that undoes a failed attach: a copy of `before` with a counter above that of `failed`, because the
/// attachment with the highest counter wins.
pub(crate) fn roll_back(before: &Attachment, failed: &Attachment) -> Attachment {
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

    fn published(next: Result<Next, TooManyMoves>) -> Attachment {
        match next {
            Ok(Next::Publish(attachment)) => attachment,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn first_attach_does_not_count_as_a_move_between_hosts() {
        let first = published(next(None, 0, node(1), tap("t0"), at(1)));
        assert_eq!((first.counter, first.moves.len()), (1, 0));
        let again = published(next(None, 2, node(1), tap("t0"), at(1)));
        assert_eq!(again.counter, 3, "the counter exceeds that of the detachment");
    }

    #[test]
    fn attaching_again_on_the_same_host_does_not_count_as_a_move() {
        let current = (node(1), published(next(None, 0, node(1), tap("t0"), at(1))));
        assert_eq!(next(Some(&current), 0, node(1), tap("t0"), at(2)), Ok(Next::Unchanged));
        let other = published(next(Some(&current), 0, node(1), tap("t1"), at(2)));
        assert_eq!((other.counter, other.moves.len()), (2, 0));
    }

    #[test]
    fn rollback_restores_previous_interface_with_counter_above_the_failed_attachment() {
        let before = published(next(None, 0, node(1), tap("t0"), at(1)));
        let failed = published(next(Some(&(node(1), before.clone())), 0, node(1), tap("lo"), at(2)));
        let again = roll_back(&before, &failed);
        assert_eq!((again.binding, again.counter), (tap("t0"), 3));
    }

    #[test]
    fn fifth_move_of_an_endpoint_within_three_minutes_is_refused() {
        let mut current = (node(0), published(next(None, 0, node(0), tap("t0"), at(0))));
        for turn in 1..=4u8 {
            let here = node(turn % 2);
            current = (
                here,
                published(next(Some(&current), 0, here, tap("t0"), at(u64::from(turn)))),
            );
        }
        assert_eq!(current.1.moves, [at(1), at(2), at(3), at(4)]);
        assert_eq!(
            next(Some(&current), 0, node(1), tap("t0"), at(10)),
            Err(TooManyMoves { wait: 171 })
        );
        let later = published(next(Some(&current), 0, node(1), tap("t0"), at(181)));
        assert_eq!((later.counter, later.moves.len()), (6, 5));
        let much_later = published(next(Some(&(node(1), later)), 0, node(0), tap("t0"), at(999)));
        assert_eq!(much_later.moves, [at(2), at(3), at(4), at(181), at(999)]);
    }
}
