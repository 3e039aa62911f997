//! my-function: refuses connections to one port.

#![no_std]
#![no_main]

mod fabric;

use fabric::{Packet, Verdict};

// Config members and counters are in the order of function.yaml.
plain! {
    struct Config {
        port: u64,
    }
}
const BLOCKED: u32 = 0;

fn run(packet: &mut Packet, config: &Config) -> Verdict {
    // For ping, the port fields hold the echo identifier.
    let is_icmp = matches!(packet.protocol, fabric::ICMP | fabric::ICMPV6);
    if is_icmp || u64::from(packet.responder_port()) != config.port {
        return Verdict::Done;
    }

    fabric::count(BLOCKED, 1);
    match packet.protocol {
        // An empty reply to TCP is a RST.
        fabric::TCP => Verdict::Reply,
        _ => Verdict::Drop,
    }
}

function!(run, config: Config, license: "Dual MIT/GPL");
