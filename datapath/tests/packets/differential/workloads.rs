//! Differential tests of shared addresses, additional MAC addresses, migration, stray resets and reordered fragments.

use std::net::IpAddr;

use membership::hlc::Stamp;
use overlay::object::domain::DefaultPolicy;
use overlay::view::workload::Announcement;

use super::draft::Fragment;
use super::flow::TestPacket;
use super::hosts::{B, HERE};
use super::plan::{SHARED, VIRTUAL_MAC, addresses};
use super::rules;
use super::scene::{ACK, API, APP, FAR, RST, SYN, Scene, WEB, play, tcp, udp};

fn share(at: &mut Scene<'_>, endpoints: &[usize]) {
    at.change("endpoints share", &[0], |world| {
        for (number, endpoint) in world.plans[0].endpoints.iter_mut().enumerate() {
            endpoint.shares = endpoints.contains(&number);
        }
    });
}

fn announce(at: &mut Scene<'_>, endpoint: usize, mac: Option<u8>, millis: u64) {
    let address: IpAddr = addresses(0, SHARED)[usize::from(!at.is_v4())];
    at.change("an announcement", &[0], |world| {
        let endpoint = &mut world.plans[0].endpoints[endpoint];
        let mac = [2, 0xaa, 0, 0, 0, mac.unwrap_or(endpoint.mac)];
        endpoint.learned.insert(Announcement {
            mac,
            address: Some(address),
            stamp: Stamp { millis, logical: 0 },
        });
    });
}

/// Builds a datagram in which the endpoint `who` uses other last octets for its MAC and IP address.
fn disguised(at: &mut Scene<'_>, (from, to): (usize, usize), who: usize, mac: Option<u8>, last: u8) -> TestPacket {
    let endpoint = &mut at.play.world.plans[0].endpoints[who];
    let real = endpoint.clone();
    (endpoint.mac, endpoint.last) = (mac.unwrap_or(real.mac), last);
    let sent = at.between(0, from, to, udp(1000 + from as u16, 53));
    at.play.world.plans[0].endpoints[who] = real;
    sent
}

/// Only web may open connections, and only to api.
fn one_way(at: &mut Scene<'_>, api_host: u8) {
    at.change("one-way policy", &[0], |world| {
        world.plans[0].policies = rules::one_way();
        world.plans[0].default_policy = DefaultPolicy::Deny;
        world.plans[0].endpoints[API].host = Some(api_host);
    });
}

#[test]
fn cached_routed_flow_follows_the_latest_announcement() {
    play(|at| {
        share(at, &[WEB, FAR]);
        let routed = disguised(at, (APP, WEB), WEB, None, SHARED);
        at.warm(&routed, "deliver");
        announce(at, FAR, None, 1);
        at.warm(&routed, "encapsulate");
        announce(at, WEB, Some(VIRTUAL_MAC), 2);
        at.warm(&routed, "deliver");
        announce(at, API, None, 3);
        share(at, &[FAR]);
        at.send(&routed, "encapsulate");
    });
}

#[test]
fn sharers_send_from_an_address_until_another_endpoint_owns_it() {
    play(|at| {
        share(at, &[WEB, FAR]);
        let packets = [(WEB, APP), (FAR, APP), (FAR, WEB)].map(|ends| disguised(at, ends, ends.0, None, SHARED));
        let stranger = disguised(at, (API, APP), API, None, SHARED);
        for (millis, holder) in [(1, FAR), (2, WEB)] {
            announce(at, holder, None, millis);
            packets.iter().for_each(|packet| at.warm(packet, "deliver"));
            at.send(&stranger, "source_address");
        }
        at.change("api gets the address", &[0], |world| {
            world.plans[0].endpoints[API].last = SHARED
        });
        for (packet, reason) in packets.iter().zip(["source_address", "wrong_vtep", "wrong_vtep"]) {
            at.send(packet, reason);
        }
    });
}

#[test]
fn only_the_holder_of_a_shared_mac_sends_from_it() {
    play(|at| {
        share(at, &[WEB, FAR]);
        let [web, far] = [WEB, FAR].map(|from| disguised(at, (from, API), from, Some(VIRTUAL_MAC), 10 + from as u8));
        let foreign_address = disguised(at, (WEB, API), WEB, Some(VIRTUAL_MAC), 12);
        let hairpin = disguised(at, (WEB, API), API, Some(VIRTUAL_MAC), SHARED);
        at.warm(&web, "deliver");
        at.send(&far, "wrong_vtep");
        at.send(&foreign_address, "source_address");
        at.send(&hairpin, "unknown_destination");
        announce(at, FAR, Some(VIRTUAL_MAC), 1);
        at.send(&web, "source_mac");
        at.warm(&far, "deliver");
    });
}

#[test]
fn mid_stream_packet_of_a_moved_endpoint_opens_no_connection() {
    play(|at| {
        one_way(at, B);
        at.change("web has moved", &[0], |world| {
            world.plans[0].endpoints[WEB].moved = true
        });
        at.send(&at.between(0, WEB, API, tcp((80, 50_000), ACK)), "encapsulate");
        at.send(&at.between(0, API, WEB, tcp((50_000, 80), ACK)), "policy");
        at.connect(0, WEB, API);
    });
}

#[test]
fn connection_resumes_after_an_ignored_reset_but_cannot_be_reversed() {
    play(|at| {
        one_way(at, HERE);
        let [_, back] = at.connect(0, WEB, API);
        let reset = at.between(0, API, WEB, tcp((80, 40_000), RST));
        at.send(&reset, "deliver");
        at.warm(&back, "deliver");
        at.send(&reset, "deliver");
        at.send(&at.between(0, API, WEB, tcp((80, 40_000), SYN)), "policy");
    });
}

#[test]
fn early_fragment_passes_only_between_ends_that_may_connect() {
    play(|at| {
        one_way(at, B);
        let cases = [
            (WEB, API, 64, "encapsulate"),
            (API, WEB, 64, "deliver"),
            (WEB, API, 63, "fragment_state"),
            (WEB, FAR, 64, "fragment_state"),
            (FAR, WEB, 64, "fragment_state"),
        ];
        for (from, to, offset, expected) in cases {
            let piece = Fragment {
                number: 7,
                offset,
                more: false,
                options: false,
            };
            at.send(&at.fragment(0, from, to, udp(0, 0), Some(piece)), expected);
        }
        at.send(&at.between(0, API, WEB, udp(0, 0)), "policy");
    });
}
