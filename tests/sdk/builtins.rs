//! Drops packets to the configured port. The lengths are not constant, so the compiler calls the SDK's memset, memcpy and memmove.

#![no_std]
#![no_main]

mod fabric;

use fabric::{Packet, Verdict};

plain! {
    struct Config {
        port: u64,
    }
}

fn run(packet: &mut Packet, config: &Config) -> Verdict {
    // The protocol is UDP, so this is 2.
    let length = usize::from(packet.protocol & 1) + 1;
    let port = packet.responder_port().to_be_bytes();
    let mut bytes = [0xff; 9];
    bytes[..length + 5].fill(0);
    bytes[7..7 + length].copy_from_slice(&port[..length]);
    bytes.copy_within(7..7 + length, 6);
    let [word @ .., _] = bytes;
    if u64::from_be_bytes(word) == config.port {
        Verdict::Drop
    } else {
        Verdict::Done
    }
}

function!(run, config: Config, license: "Dual MIT/GPL");
