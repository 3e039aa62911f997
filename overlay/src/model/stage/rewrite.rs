//! Packet rewrites.
//!
//! Frames have already passed IP header parsing, so the header offsets are in bounds.

use crate::model::ETHERNET;
use crate::model::parse::checksum::{read, update_in_place};
use crate::model::parse::ip::Ip;
use crate::types::name::Mac;

/// The frame offsets of the IPv4 TTL and header checksum, and of the IPv6 hop limit.
const TTL: usize = ETHERNET + 8;
const CHECKSUM: usize = ETHERNET + 10;
const HOP_LIMIT: usize = ETHERNET + 7;

/// Rewrites the MAC addresses and decrements the TTL or hop limit (R8).
pub(crate) fn routed(frame: &[u8], v4: bool, router: Mac, to: Mac) -> Vec<u8> {
    let mut frame = frame.to_vec();
    set_macs(&mut frame, to, router);
    let hops = frame[if v4 { TTL } else { HOP_LIMIT }];
    set_hop_limit(&mut frame, v4, hops - 1);
    frame
}

/// Turns an echo request without options into its reply (R1).
pub(crate) fn echo_reply(frame: &[u8], ip: &Ip<'_>, requester: Mac, router: Mac) -> Vec<u8> {
    let v4 = ip.source.is_ipv4();
    let mut frame = frame.to_vec();
    set_macs(&mut frame, requester, router);
    let (source, length, upper) = if v4 { (12, 4, 20) } else { (8, 16, 40) };
    let (source, upper) = (ETHERNET + source, ETHERNET + upper);
    frame[source..source + 2 * length].rotate_left(length);
    set_hop_limit(&mut frame, v4, 64);
    let old = read(&frame, upper);
    frame[upper] = if v4 { 0 } else { 129 };
    update_in_place(&mut frame, upper + 2, upper, old);
    frame
}

/// Sets the ECN field (T20).
pub(crate) fn with_ecn(frame: &[u8], v4: bool, ecn: u8) -> Vec<u8> {
    let mut frame = frame.to_vec();
    if v4 {
        let old = read(&frame, ETHERNET);
        frame[ETHERNET + 1] = frame[ETHERNET + 1] & !0b11 | ecn;
        update_in_place(&mut frame, CHECKSUM, ETHERNET, old);
    } else {
        // Version (4 bits), traffic class (8), of which ECN is the last two.
        frame[ETHERNET + 1] = frame[ETHERNET + 1] & !0x30 | ecn << 4;
    }
    frame
}

fn set_macs(frame: &mut [u8], to: Mac, from: Mac) {
    frame[..6].copy_from_slice(&to.octets());
    frame[6..12].copy_from_slice(&from.octets());
}

fn set_hop_limit(frame: &mut [u8], v4: bool, hops: u8) {
    if v4 {
        let old = read(frame, TTL);
        frame[TTL] = hops;
        update_in_place(frame, CHECKSUM, TTL, old);
    } else {
        frame[HOP_LIMIT] = hops;
    }
}
