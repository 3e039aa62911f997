//! ICMP errors from workloads: who may send one about which connection, and at what rate.

use datapath_common::{LIMIT_RELATED, Neighbour, Reason, mapped};

use crate::fate::{Fate, dropped, other_family, to_namespace};
use crate::fixtures::{API, DB, RED, RED_DOMAIN, UNREACHABLE, WEB, Workload};
use crate::frames::{Tunnel, icmp_error, udp4, udp6};
use crate::harness::{Context, Harness};
use crate::rules::is_forwarded;

/// Encapsulates a frame as host B sends it.
fn inside(frame: &[u8]) -> Vec<u8> {
    Tunnel::inbound(RED).by_b(frame)
}

/// Builds an ICMP error about a frame, with `sender`'s MAC and IP address as its source.
fn error_of(sender: &Workload, about: &[u8]) -> Vec<u8> {
    let (address, kind) = if about[12..14] == [0x08, 0] {
        (mapped(sender.v4), (3, 1))
    } else {
        (sender.v6, (1, 3))
    };
    let mut error = icmp_error(about, Some(address), kind, 0);
    error[6..12].copy_from_slice(&sender.mac);
    error
}

/// Opens connections by sending these frames from host B.
fn opened(harness: &Harness, frames: &[Vec<u8>]) {
    for frame in frames {
        let outcome = harness.fate("from_underlay", "it is opened", &inside(frame), Context::default());
        assert!(matches!(outcome, Fate::Redirected(..)), "{outcome:?}");
    }
}

#[test]
fn local_workload_sends_errors_only_about_own_connections() {
    let mut harness = Harness::on_devices();
    let behind = WEB.with([172, 16, 1, 1], WEB.v6);
    let owner = Neighbour { mac: WEB.mac, flags: 0 };
    harness.prefix(RED, 4, mapped([172, 16, 0, 0]), 96 + 16, owner);
    let own = [udp4(&DB, &WEB), udp6(&DB, &WEB), udp4(&DB, &behind)];
    let anothers = [udp4(&DB, &API), udp6(&DB, &API)];
    opened(&harness, &own);
    opened(&harness, &anothers);
    for about in &own {
        for sender in [WEB, behind] {
            let outcome = harness.fate(
                "from_endpoint",
                "its own",
                &error_of(&sender, about),
                Context::default(),
            );
            assert!(matches!(outcome, Fate::Redirected(..)), "{outcome:?}");
        }
    }
    let refused = |about: &Vec<u8>, sender| {
        let error = error_of(sender, about);
        ("another's", error, dropped(Reason::Unrelated))
    };
    harness.table(
        "from_endpoint",
        anothers
            .iter()
            .flat_map(|about| [&WEB, &behind].map(|sender| refused(about, sender)))
            .collect(),
    );
}

#[test]
fn peer_cannot_send_errors_about_other_connections() {
    let mut harness = Harness::on_devices();
    let outside = DB.with([192, 0, 2, 200], DB.v6);
    let near = [udp4(&WEB, &API), udp6(&WEB, &API), udp4(&WEB, &UNREACHABLE)];
    let far = [udp4(&WEB, &DB), udp6(&WEB, &DB), udp4(&WEB, &outside)];
    let owner = Neighbour { mac: DB.mac, flags: 0 };
    harness.prefix(RED, 4, mapped([192, 0, 2, 0]), 96 + 24, owner);
    for frame in near.iter().chain(&far) {
        // Conntrack runs before the route check, so a packet dropped as `no_route` still opens a connection.
        let _ = harness.fate("from_endpoint", "it is opened", frame, Context::default());
    }
    assert!(is_forwarded(&harness, "host B is reachable", &far[0]));
    let unrelated = Fate::Dropped(Reason::Unrelated, RED_DOMAIN, WEB.endpoint);
    let forged = near.iter().map(|about| {
        let error = error_of(&DB, about);
        ("about another", inside(&error), unrelated.clone())
    });
    harness.table("from_underlay", forged.collect());
    let honest = far.iter().map(|about| {
        let error = error_of(&DB, about);
        (
            "about its own address or a prefix that it routes",
            inside(&error),
            if about == &far[1] {
                other_family(&error)
            } else {
                to_namespace(&error)
            },
        )
    });
    harness.table("from_underlay", honest.collect());
    let beyond = error_of(&DB.with([192, 0, 2, 1], DB.v6), &far[2]);
    harness.table(
        "from_underlay",
        vec![("a router behind it", inside(&beyond), to_namespace(&beyond))],
    );
}

#[test]
fn icmp_errors_are_rate_limited_per_sender() {
    let mut harness = Harness::on_devices();
    let (inward, outward) = (udp4(&DB, &WEB), udp4(&WEB, &DB));
    opened(&harness, std::slice::from_ref(&inward));
    assert!(is_forwarded(&harness, "the other way", &outward));
    harness.exhaust(WEB.endpoint, LIMIT_RELATED);
    harness.table(
        "from_endpoint",
        vec![("too many", error_of(&WEB, &inward), dropped(Reason::RateLimit))],
    );
    let theirs = error_of(&DB, &outward);
    harness.table(
        "from_underlay",
        vec![("another sender's quota", inside(&theirs), to_namespace(&theirs))],
    );
    let station = harness.remote_station(RED, DB.mac);
    harness.exhaust(station, LIMIT_RELATED);
    let too_many = Fate::Dropped(Reason::RateLimit, RED_DOMAIN, WEB.endpoint);
    harness.table(
        "from_underlay",
        vec![("too many from there", inside(&theirs), too_many)],
    );
}
