//! Scripted differential tests of address ownership: frames whose IP and MAC address belong to different endpoints, and
//! who may send ICMP errors about a connection. As in `cases`, each step is compared with the model and states its
//! expected outcome.

use overlay::object::domain::DefaultPolicy;

use super::draft::Fragment;
use super::rules;
use super::scene::{ACK, API, APP, FAR, STORE, SYN, WEB, play, tcp, udp};
use super::world::World;

/// Allows only connections from web to api.
fn one_way(world: &mut World) {
    world.plans[0].policies = rules::one_way();
    world.plans[0].default_policy = DefaultPolicy::Deny;
}

#[test]
fn frame_with_another_endpoints_ip_is_dropped() {
    play(|at| {
        for (from, to, gets) in [(WEB, FAR, API), (WEB, API, FAR), (FAR, API, WEB), (FAR, WEB, API)] {
            let honest = at.between(0, from, gets, udp(1000, 53));
            at.warm(&honest, at.expected_verdict(0, gets));
            let astray = at.misaddressed(0, from, to, gets, udp(1000, 53));
            for _ in 0..2 {
                at.send(&astray, "destination_address");
            }
        }
    });
}

#[test]
fn policy_applies_to_the_mac_addresses_owner() {
    play(|at| {
        // The destination IP is in another network, so the frame's receiver may be acting as a router.
        let [to_api, to_far] = [API, FAR].map(|gets| at.misaddressed(0, WEB, STORE, gets, udp(1000, 53)));
        at.send(&to_api, "deliver");
        at.send(&to_far, "encapsulate");
        at.change("web may open to api only", &[0], one_way);
        at.send(&to_api, "deliver");
        at.send(&to_far, "policy");
        at.change("api loses its label, far gets it", &[0], |world| {
            world.plans[0].endpoints[API].labels.clear();
            world.plans[0].endpoints[FAR].labels = [API].into();
        });
        at.send(&to_api, "policy");
        at.send(&to_far, "encapsulate");
    });
}

#[test]
fn reply_cannot_be_redirected_to_another_endpoint() {
    play(|at| {
        at.change("web may open to api and far only", &[0], |world| {
            one_way(world);
            world.plans[0].endpoints[FAR].labels = [API].into();
        });
        let [_, back] = at.connect(0, WEB, FAR);
        at.warm(&back, "deliver");
        // Only web may connect to api. Far sends a reply of web's connection to api's MAC address.
        let astray = at.misaddressed(0, FAR, WEB, API, tcp((80, 40_000), ACK));
        at.send(&astray, "destination_address");
        let opens = at.between(0, FAR, API, tcp((80, 40_000), SYN));
        at.send(&opens, "policy");
    });
}

#[test]
fn icmp_errors_from_third_parties_are_dropped() {
    play(|at| {
        for (to, strangers) in [
            (API, [FAR, APP, STORE]),
            (FAR, [API, APP, STORE]),
            (APP, [API, FAR, STORE]),
        ] {
            let [forth, _] = at.connect(0, WEB, to);
            let error = at.error(0, to, WEB, &forth);
            at.send(&error, "deliver");
            for stranger in strangers {
                let forged = at.error(0, stranger, WEB, &forth);
                at.send(&forged, "unrelated");
            }
            at.send(&error, "deliver");
        }
    });
}

/// Path MTU discovery for fragmented datagrams depends on such errors.
#[test]
fn icmp_errors_may_quote_only_first_fragments() {
    play(|at| {
        let piece = |offset| {
            Some(Fragment {
                number: 7,
                offset,
                more: true,
                options: false,
            })
        };
        for to in [API, FAR] {
            let first = at.fragment(0, WEB, to, udp(1000, 53), piece(0));
            at.send(&first, at.expected_verdict(0, to));
            let about = at.error(0, to, WEB, &first);
            at.send(&about, "deliver");
            let later = at.fragment(0, WEB, to, udp(1000, 53), piece(9));
            let about = at.error(0, to, WEB, &later);
            at.send(&about, "unrelated");
            let unknown = at.fragment(0, WEB, to, udp(1001, 53), piece(0));
            let about = at.error(0, to, WEB, &unknown);
            at.send(&about, "unrelated");
        }
    });
}

#[test]
fn reassigned_address_is_delivered_to_its_new_owner() {
    play(|at| {
        let astray = at.misaddressed(0, WEB, API, FAR, udp(1000, 53));
        at.send(&astray, "destination_address");
        at.change("api and far exchange their addresses", &[0], |world| {
            let endpoints = &mut world.plans[0].endpoints;
            (endpoints[API].last, endpoints[FAR].last) = (endpoints[FAR].last, endpoints[API].last);
        });
        at.warm(&astray, "encapsulate");
        at.change("and back", &[0], |world| {
            let endpoints = &mut world.plans[0].endpoints;
            (endpoints[API].last, endpoints[FAR].last) = (endpoints[FAR].last, endpoints[API].last);
        });
        at.send(&astray, "destination_address");
    });
}

/// Regression: in the model, a dropped broadcast first fragment admitted the later fragments.
#[test]
fn misaddressed_first_fragment_admits_no_later_ones() {
    play(|at| {
        let piece = |offset| {
            Some(Fragment {
                number: 7,
                offset,
                more: offset == 0,
                options: false,
            })
        };
        let mut first = at.fragment(0, FAR, WEB, udp(1000, 53), piece(0));
        // Overwrite the inner destination MAC address, after the outer and tunnel headers.
        first.packet[14 + 20 + 8 + 8..][..6].fill(0xff);
        let later = at.fragment(0, FAR, WEB, udp(1000, 53), piece(9));
        at.send(&first, "destination_address");
        at.send(&later, "fragment_state");
    });
}
