//! Scripted differential tests: flow cache invalidation when the configuration changes between two packets, and
//! regression tests for each mismatch found so far. Each runs over IPv4 and IPv6, with VXLAN and Geneve. Verdicts,
//! bytes and counters are compared with the model, and each step also states its expected outcome.

use std::time::Duration;

use overlay::object::domain::DefaultPolicy;
use overlay::object::policy::{Action, Traffic};

use super::draft::Fragment;
use super::hosts::{B, C, HERE, node, vtep};
use super::plan::Plan;
use super::rules;
use super::scene::{ACK, API, APP, FAR, FIN, LOST, RST, STORE, SYN, WEB, play, tcp, udp};
use super::world::World;

fn deny(plan: &mut Plan) {
    plan.policies = rules::only(Action::Deny, Traffic::Any);
}

/// Client and server pairs: both local or one remote, switched or routed.
const PAIRS: [(usize, usize); 6] = [
    (WEB, API),
    (WEB, FAR),
    (FAR, WEB),
    (WEB, APP),
    (WEB, STORE),
    (STORE, WEB),
];

#[test]
fn policy_change_applies_to_cached_flows() {
    play(|at| {
        for (from, to) in PAIRS {
            let packets = at.connect(0, from, to);
            for (number, packet) in packets.iter().enumerate() {
                at.change("all is denied", &[0], |world| deny(&mut world.plans[0]));
                at.send(packet, "policy");
                at.send(packet, "policy");
                at.change("all is allowed", &[0], |world| world.plans[0].policies.clear());
                let to = if number == 0 { to } else { from };
                at.warm(packet, at.expected_verdict(0, to));
            }
        }
    });
}

#[test]
fn label_change_applies_to_cached_flows() {
    play(|at| {
        let one_way = |world: &mut World| {
            world.plans[0].policies = rules::one_way();
            world.plans[0].default_policy = DefaultPolicy::Deny;
        };
        at.change("web may open to api", &[0], one_way);
        let [forth, back] = at.connect(0, WEB, API);
        let other = at.between(0, API, WEB, udp(53, 53));
        at.send(&other, "policy");
        at.change("api loses its label", &[0], |world| {
            world.plans[0].endpoints[API].labels.clear()
        });
        at.send(&back, "policy");
        at.send(&forth, "policy");
        at.change("it has it again", &[0], |world| {
            world.plans[0].endpoints[API].labels.insert(API);
        });
        at.warm(&forth, "deliver");
        at.warm(&back, "deliver");
    });
}

#[test]
fn cached_flows_follow_migrating_endpoint() {
    play(|at| {
        for (near, far, original_host, other) in [(WEB, FAR, B, C), (WEB, STORE, C, B)] {
            let [forth, back] = at.connect(0, near, far);
            for (host, old) in [(other, original_host), (original_host, other)] {
                at.change("it moves", &[0], |world| {
                    world.plans[0].endpoints[far].host = Some(host)
                });
                at.warm(&forth, "encapsulate");
                let from_there = at.between(0, far, near, tcp((80, 40_000), ACK));
                at.warm(&from_there, "deliver");
                assert_eq!(
                    from_there.packet == back.packet,
                    old == other,
                    "the packet's outer source is the endpoint's current host"
                );
                if host == other {
                    at.send(&back, "wrong_vtep");
                }
            }
            at.change("it comes here", &[0], |world| {
                world.plans[0].endpoints[far].host = Some(HERE)
            });
            at.warm(&forth, "deliver");
            at.send(&back, "wrong_vtep");
            at.change("it goes home", &[0], |world| {
                world.plans[0].endpoints[far].host = Some(original_host)
            });
            at.warm(&forth, "encapsulate");
            at.warm(&back, "deliver");
        }
    });
}

#[test]
fn swapping_mac_addresses_invalidates_flows() {
    play(|at| {
        let [forth, back] = at.connect(0, WEB, API);
        let [out, into] = at.connect(0, WEB, FAR);
        at.change("api and far exchange their MAC addresses", &[0], |world| {
            let endpoints = &mut world.plans[0].endpoints;
            (endpoints[API].mac, endpoints[FAR].mac) = (endpoints[FAR].mac, endpoints[API].mac);
        });
        // Neither endpoint receives packets for the other's IP address.
        at.send(&forth, "destination_address");
        at.send(&back, "source_mac");
        at.send(&out, "destination_address");
        at.send(&into, "wrong_vtep");
        let forth = at.between(0, WEB, API, tcp((40_000, 80), ACK));
        at.warm(&forth, "deliver");
        let back = at.between(0, API, WEB, tcp((80, 40_000), ACK));
        at.warm(&back, "deliver");
    });
}

#[test]
fn swapping_ip_addresses_invalidates_flows() {
    play(|at| {
        let [forth, back] = at.connect(0, APP, WEB);
        at.change("web and api exchange their addresses", &[0], |world| {
            let endpoints = &mut world.plans[0].endpoints;
            (endpoints[WEB].last, endpoints[API].last) = (endpoints[API].last, endpoints[WEB].last);
        });
        at.send(&back, "source_address");
        // A routed packet goes to the address's new owner.
        at.warm(&forth, "deliver");
        let from_api = at.between(0, API, APP, tcp((80, 40_000), ACK));
        at.warm(&from_api, "deliver");
    });
}

#[test]
fn reused_local_ids_inherit_no_state() {
    play(|at| {
        at.change_and_release("domains 1 and 2 go", &[1, 2], true, |world| {
            world.plans[1].removed = true;
            world.plans[2].removed = true;
        });
        at.change("domain 1 comes back", &[1], |world| world.plans[1].removed = false);
        let [_, back] = at.connect(1, WEB, API);
        let [_, into] = at.connect(1, WEB, FAR);
        at.change_and_release("domain 1 goes", &[1], true, |world| world.plans[1].removed = true);
        at.send(&back, "unknown_port");
        at.send(&into, "unknown_vni");
        at.change("domain 2 comes, by whose rules only web may open", &[2], |world| {
            world.plans[2].removed = false;
            world.plans[2].policies = rules::one_way();
            world.plans[2].default_policy = DefaultPolicy::Deny;
            world.plans[2].networks[0].vni = world.plans[1].networks[0].vni;
        });
        let answer = at.between(2, API, WEB, tcp((80, 40_000), ACK));
        assert_eq!(answer.packet, back.packet, "the same frame");
        at.send(&answer, "policy");
        at.send(&into, "policy");
        let about = at.error(2, API, WEB, &at.between(2, WEB, API, tcp((40_000, 80), ACK)));
        at.send(&about, "unrelated");
    });
}

#[test]
fn reassigned_vni_inherits_no_flows() {
    play(|at| {
        let [_, into] = at.connect(0, WEB, FAR);
        let [_, routed] = at.connect(0, WEB, STORE);
        let closed = |world: &mut World| {
            deny(&mut world.plans[1]);
            let [zero, one] = [0, 1].map(|of: usize| world.plans[of].networks[0].vni);
            world.plans[0].networks[0].vni = one;
            world.plans[1].networks[0].vni = zero;
        };
        at.change(
            "domain 1, which denies all, exchanges a VNI with domain 0",
            &[0, 1],
            closed,
        );
        // Packets on that VNI belong to domain 1 after the swap.
        at.send(&into, "policy");
        let router_of_0 = "wrong_vtep";
        at.send(&routed, router_of_0);
        let into = at.between(0, FAR, WEB, tcp((80, 40_000), ACK));
        at.warm(&into, "deliver");
    });
}

#[test]
fn later_fragments_follow_policy_changes() {
    play(|at| {
        let piece = |offset| {
            Some(Fragment {
                number: 7,
                offset,
                more: offset == 0,
                options: false,
            })
        };
        for (from, to) in PAIRS {
            let first = at.fragment(0, from, to, udp(1000, 53), piece(0));
            let later = at.fragment(0, from, to, udp(1000, 53), piece(9));
            at.send(&first, at.expected_verdict(0, to));
            at.send(&later, at.expected_verdict(0, to));
            at.change("all is denied", &[0], |world| deny(&mut world.plans[0]));
            at.send(&later, "policy");
            at.change("all is allowed", &[0], |world| world.plans[0].policies.clear());
            at.send(&later, at.expected_verdict(0, to));
            if from == FAR {
                at.change("the VNI goes to domain 1", &[0, 1], |world| {
                    let [zero, one] = [0, 1].map(|of: usize| world.plans[of].networks[0].vni);
                    world.plans[0].networks[0].vni = one;
                    world.plans[1].networks[0].vni = zero;
                });
                // Neither domain has seen a first fragment on its new VNI.
                at.send(&later, "fragment_state");
                let other = at.fragment(0, from, to, udp(1000, 53), piece(9));
                at.send(&other, "fragment_state");
            }
        }
    });
}

#[test]
fn icmp_errors_match_only_their_own_domain() {
    play(|at| {
        let [forth, _] = at.connect(0, WEB, API);
        let [out, _] = at.connect(0, WEB, FAR);
        for (domain, expected) in [(0, "deliver"), (1, "unrelated")] {
            let about = at.error(domain, API, WEB, &forth);
            at.send(&about, expected);
            let about = at.error(domain, FAR, WEB, &out);
            at.send(&about, expected);
        }
        at.change("all is denied", &[0], |world| deny(&mut world.plans[0]));
        at.send(&forth, "policy");
        // A denied connection keeps its conntrack entry, and related ICMP errors bypass the policy.
        let about = at.error(0, API, WEB, &forth);
        at.send(&about, "deliver");
        at.play.jump(Duration::from_secs(8000));
        at.send(&about, "unrelated");
    });
}

#[test]
fn cached_flows_follow_peer_address_changes() {
    play(|at| {
        let [out, into] = at.connect(0, WEB, FAR);
        at.change("host b has another address", &[0, 1, 2], |world| {
            world.hosts.insert(node(B), vtep(20 + B, true, false));
        });
        at.warm(&out, "encapsulate");
        at.send(&into, "unknown_vtep");
        let from_there = at.between(0, FAR, WEB, tcp((80, 40_000), ACK));
        at.warm(&from_there, "deliver");
        at.change("host c has the address that b had", &[0, 1, 2], |world| {
            world.hosts.insert(node(C), vtep(B, true, false));
        });
        at.send(&into, "wrong_vtep");
        at.warm(&out, "encapsulate");
        at.warm(&from_there, "deliver");
        at.change("there is no route to host b", &[0, 1, 2], |world| {
            world.unrouted.insert(node(B));
        });
        at.send(&out, "no_route");
        at.warm(&from_there, "deliver");
        at.change("the route is back", &[0, 1, 2], |world| world.unrouted.clear());
        at.warm(&out, "encapsulate");
    });
}

#[test]
fn detaching_network_from_router_invalidates_flows() {
    play(|at| {
        let [forth, back] = at.connect(0, WEB, APP);
        let [_, into] = at.connect(0, WEB, STORE);
        at.change("it leaves", &[0], |world| world.plans[0].networks[0].joined = false);
        at.send(&forth, "unknown_destination");
        at.send(&back, "unroutable");
        at.send(&into, "wrong_vtep");
        at.change("it joins", &[0], |world| world.plans[0].networks[0].joined = true);
        at.warm(&forth, "deliver");
        at.warm(&back, "deliver");
        at.warm(&into, "deliver");
    });
}

/// Regression: a denied connection was deleted, so a reply in flight opened a reversed one, whose replies passed.
#[test]
fn reply_in_flight_does_not_reverse_denied_connection() {
    play(|at| {
        for other in [API, APP] {
            let forth = at.between(0, WEB, other, udp(5000, 53));
            let back = at.between(0, other, WEB, udp(53, 5000));
            at.warm(&forth, "deliver");
            at.warm(&back, "deliver");
            at.change("web may open nothing", &[0], |world| {
                world.plans[0].policies = rules::deny_egress(WEB);
            });
            for _ in 0..5 {
                for packet in [&forth, &back, &forth] {
                    at.send(packet, "policy");
                }
                at.play.jump(Duration::from_secs(200));
            }
            at.change("it may", &[0], |world| world.plans[0].policies.clear());
            at.warm(&forth, "deliver");
            at.warm(&back, "deliver");
        }
    });
}

/// Regression: in the model, a denied SYN deleted the previous connection, and a reply in flight then reversed it.
#[test]
fn denied_syn_does_not_replace_ended_connection() {
    play(|at| {
        for (other, ends_here) in [(API, false), (API, true), (APP, false), (APP, true)] {
            let [_, back] = at.connect(0, WEB, other);
            let end = if ends_here {
                at.between(0, WEB, other, tcp((40_000, 80), FIN | ACK))
            } else {
                at.between(0, other, WEB, tcp((80, 40_000), RST | ACK))
            };
            at.send(&end, "deliver");
            at.change("web may open nothing", &[0], |world| {
                world.plans[0].policies = rules::deny_egress(WEB);
            });
            let syn = at.between(0, WEB, other, tcp((40_000, 80), SYN));
            for _ in 0..5 {
                for packet in [&syn, &back, &syn] {
                    at.send(packet, "policy");
                }
                at.play.jump(Duration::from_secs(7));
            }
            at.change("it may", &[0], |world| world.plans[0].policies.clear());
            at.send(&syn, "deliver");
            at.send(&back, "deliver");
            at.play.jump(Duration::from_secs(8000));
        }
    });
}

/// Regression: an ACK before the SYN-ACK was cached, so the handshake's final ACK took the fast path.
#[test]
fn early_ack_does_not_hide_final_handshake_ack() {
    play(|at| {
        for other in [API, APP] {
            at.change("the other may open nothing", &[0], |world| {
                world.plans[0].policies = rules::deny_egress(other);
            });
            let forth = |flags| at.between(0, WEB, other, tcp((40_000, 80), flags));
            let back = |flags| at.between(0, other, WEB, tcp((80, 40_000), flags));
            let [syn, both, ack] = [forth(SYN), back(SYN | ACK), forth(ACK)];
            let late = back(ACK);
            for packet in [&syn, &ack, &ack, &both, &ack] {
                at.send(packet, "deliver");
            }
            at.play.jump(Duration::from_secs(400));
            at.send(&late, "deliver");
            at.play.jump(Duration::from_secs(8000));
        }
    });
}

/// Regression: the responder's denied SYN ended the closed connection, but its packets still matched the cached flow.
#[test]
fn connection_ended_by_denied_syn_leaves_no_cached_flow() {
    play(|at| {
        at.change("nobody may open to web", &[0], |world| {
            world.plans[0].policies = rules::deny_ingress(WEB);
        });
        for other in [API, APP, FAR, STORE] {
            let [_, back] = at.connect(0, WEB, other);
            let end = at.between(0, WEB, other, tcp((40_000, 80), RST));
            at.send(&end, at.expected_verdict(0, other));
            let syn = at.between(0, other, WEB, tcp((80, 40_000), SYN));
            for packet in [&syn, &back, &syn, &back] {
                at.send(packet, "policy");
            }
            at.play.jump(Duration::from_secs(8000));
        }
    });
}

/// Regression: after a SYN replaced a closed connection, the peer's ACK matched the old cached flow and did not
/// establish the new connection.
#[test]
fn replacement_connection_ignores_old_cached_flows() {
    play(|at| {
        at.change("nobody may open to web", &[0], |world| {
            world.plans[0].policies = rules::deny_ingress(WEB);
        });
        for other in [API, APP, FAR, STORE] {
            let [_, back] = at.connect(0, WEB, other);
            let forth = |flags| at.between(0, WEB, other, tcp((40_000, 80), flags));
            for packet in [forth(RST), forth(SYN)] {
                at.send(&packet, at.expected_verdict(0, other));
            }
            at.send(&back, "deliver");
            at.play.jump(Duration::from_secs(75));
            at.send(&back, "deliver");
            at.play.jump(Duration::from_secs(8000));
            at.send(&back, "policy");
        }
    });
}

#[test]
fn fragments_cannot_overwrite_inspected_headers() {
    play(|at| {
        for (number, options) in [(7, false), (8, true)] {
            let piece = |offset| {
                Some(Fragment {
                    number,
                    offset,
                    more: offset == 0,
                    options,
                })
            };
            for (from, to) in PAIRS {
                let first = at.fragment(0, from, to, udp(1000, 53), piece(0));
                at.send(&first, at.expected_verdict(0, to));
                // The headers take 8 bytes for UDP, plus 8 for IPv6 destination options.
                let header = if options && !at.is_v4() { 2 } else { 1 };
                for offset in 1..4 {
                    let later = at.fragment(0, from, to, udp(1000, 53), piece(offset));
                    let expected = if offset < header {
                        "tiny_fragment"
                    } else {
                        at.expected_verdict(0, to)
                    };
                    at.send(&later, expected);
                }
            }
        }
    });
}

/// Regression: endpoints on hosts without a tunnel had no FDB entry, so the drop reason was `unknown_destination`.
#[test]
fn host_without_tunnel_drops_as_no_route() {
    play(|at| {
        for from in [WEB, APP] {
            let lost = at.between(0, from, LOST, udp(1000, 53));
            at.send(&lost, "no_route");
        }
    });
}

/// Regression: of three concurrent policy versions, the one with a different priority counted twice, and the denying
/// one was not evaluated.
#[test]
fn policy_versions_with_different_priorities_must_all_allow() {
    play(|at| {
        let packet = at.between(0, WEB, API, udp(1000, 53));
        at.send(&packet, "deliver");
        at.change("one of three versions denies", &[0], |world| {
            world.plans[0].default_policy = DefaultPolicy::Deny;
            world.plans[0].policies =
                rules::versions(&[(1000, Action::Allow), (2000, Action::Allow), (1000, Action::Deny)]);
        });
        at.send(&packet, "policy");
        at.change("all of them allow", &[0], |world| {
            world.plans[0].policies =
                rules::versions(&[(1000, Action::Allow), (2000, Action::Allow), (7, Action::Allow)]);
        });
        at.warm(&packet, "deliver");
    });
}
