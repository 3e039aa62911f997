//! Records the TCP and UDP connections of floating IPs. They work without these entries, which serve a move of the address:
//! exchanges in progress finish with the former holder, and the daemon then ends what is left.

use datapath_common::connection::RST;
use datapath_common::nat::{TRANSLATION_FLOATING, TRANSLATION_INBOUND, TRANSLATION_REPLY};

use super::{dnat, entries};
use crate::base::headers::protocol;
use crate::base::nat::reverse_into;
use crate::base::walk::Walk;

/// Creates the entries from a packet of either direction that the policy has allowed.
#[inline(never)]
pub fn record(walk: &mut Walk) {
    let has_ports = matches!(walk.key.protocol as u8, protocol::TCP | protocol::UDP);
    if !has_ports || !dnat::may_open(walk) || walk.ip.tcp & RST != 0 {
        return;
    }
    let (nat, reply) = (&mut walk.nat, walk.tracked.reply);
    nat.search.flags = TRANSLATION_FLOATING
        | if reply { TRANSLATION_REPLY } else { 0 }
        | if reply != nat.inbound { TRANSLATION_INBOUND } else { 0 };
    reverse_into(&mut nat.key, &nat.leaves);
    entries::remove(&nat.key);
    entries::reserve(walk);
}
