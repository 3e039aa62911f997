//! Ends connections that have lost their translation. The daemon marks most of them (`TRANSLATION_DEAD`).

use datapath_common::Reason;
use datapath_common::connection::{FLAGS, RST, State, elapsed};
use datapath_common::nat::{TRANSLATION_DEAD, TRANSLATION_INBOUND, TRANSLATION_SERVICE};

use super::entries;
use crate::base::headers::protocol;
use crate::base::maps::TRANSLATIONS;
use crate::base::walk::{ANSWER_RESET, Walk};
use crate::base::words::copy;
use crate::conntrack::connection;

/// Seconds after a RST in which the connection's own segments may still be under way.
const RESET_IDLE: u32 = 2;

/// Whether the packet's translation is marked as dead.
#[inline(always)]
pub fn is_dead(walk: &Walk) -> bool {
    walk.nat.stateful && walk.nat.entry.flags & TRANSLATION_DEAD != 0
}

/// Whether a backend answers an outside client's segment with a RST, some time after their connection was reset. The
/// segment may be of a newer connection with the same tuple, which another gateway node has given to another backend.
/// If the RST is dropped and the translation removed, the client's retransmission starts a search for that backend.
#[inline(always)]
pub fn is_denied(walk: &Walk) -> bool {
    const FROM_OUTSIDE: u32 = TRANSLATION_INBOUND | TRANSLATION_SERVICE;
    walk.tracked.state == State::Reset as u32
        && walk.ip.tcp & FLAGS == RST
        && walk.nat.stateful
        && walk.nat.entry.flags & FROM_OUTSIDE == FROM_OUTSIDE
        && elapsed(walk.tracked.seen, walk.now) >= RESET_IDLE
}

/// Whether the packet is a TCP segment that a reset may answer.
#[inline(always)]
pub fn is_midstream(walk: &Walk) -> bool {
    walk.key.protocol == protocol::TCP.into() && !walk.is_syn() && walk.ip.tcp & RST == 0
}

/// Resets the sender. Other packets remove the connection, so that the next one opens a new one.
#[inline(always)]
pub fn end(walk: &mut Walk) -> Reason {
    if is_midstream(walk) {
        walk.answer = ANSWER_RESET;
    } else {
        forget(walk);
    }
    Reason::StaleConnection
}

#[inline(never)]
fn forget(walk: &Walk) {
    entries::remove(&walk.nat.subject);
    connection::forget(&walk.tuple);
}

/// Whether a workload's unroutable packet had a translation before its domain's last gateway or load balancer was deleted.
#[inline(never)]
pub fn was_translated(walk: &mut Walk) -> bool {
    connection::name(walk);
    copy(&mut walk.nat.subject, &walk.tuple);
    TRANSLATIONS.get_ptr(&walk.tuple).is_some()
}
