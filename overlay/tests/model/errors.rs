//! ICMP errors that workloads send and that Fabric generates (tables E and I in the `overlay::model` docs).

use std::net::IpAddr;

use etherparse::{NetSlice, SlicedPacket, TransportSlice};
use overlay::forwarding::Forwarding;
use overlay::model::{Model, Verdict};

use crate::campus::{DMZ, at, campus, mac_of, modify, net, outcome, port, vni};
use crate::fabric::sent;
use crate::frames::tunnelled;
use crate::lab::node;
use crate::packets::{ACK, CLIENT_PORT, Packets, SERVER_PORT, SYN};

fn forward(v6: bool) -> Packets {
    let (from, to) = if v6 {
        ("fd00::5", "fd01::5")
    } else {
        ("10.0.0.5", "10.0.1.5")
    };
    Packets::routed("web", from, to)
}

fn reverse(v6: bool) -> Packets {
    let (from, to) = if v6 {
        ("fd01::5", "fd00::5")
    } else {
        ("10.0.1.5", "10.0.0.5")
    };
    Packets::routed("app", from, to)
}

#[test]
fn workload_errors_must_quote_a_tracked_connection() {
    for (v6, unreachable) in [(false, 3), (true, 1)] {
        let question = forward(v6).udp(CLIENT_PORT, SERVER_PORT, 8);
        let error = |about: &[u8]| reverse(v6).error(unreachable, 3, about);
        let mut model = campus(&|_| ());
        let mut send = |who: &str, frame: &[u8]| outcome(&model.from_endpoint(&port(who), frame, at(0)));
        assert_eq!(send("app", &error(&question)), "unrelated", "no connection exists yet");
        assert_eq!(send("web", &question), "to app");
        assert_eq!(send("web", &forward(v6).echo(4, false)), "to app");
        let header = if v6 { 54 } else { 34 };
        let later = forward(v6).fragment(17, 1, 1, false, &question[header..]);
        let first = forward(v6).fragment(17, 1, 0, true, &question[header..]);
        let upper = if v6 { header + 8 } else { header };
        let table = [
            ("E4", question.clone(), "to web"),
            ("E4 an echo", forward(v6).echo(4, false), "to web"),
            ("E4 eight bytes", question[..header + 8].to_vec(), "to web"),
            ("E1 seven bytes", question[..header + 7].to_vec(), "unrelated"),
            ("E1 a later fragment", later, "unrelated"),
            ("E4 a first fragment", first.clone(), "to web"),
            ("E1 seven bytes of it", first[..upper + 7].to_vec(), "unrelated"),
            ("E2", reverse(v6).udp(SERVER_PORT, CLIENT_PORT, 8), "unrelated"),
            (
                "E3 another port",
                forward(v6).udp(CLIENT_PORT, SERVER_PORT + 1, 8),
                "unrelated",
            ),
            (
                "E3 another protocol",
                forward(v6).tcp(CLIENT_PORT, SERVER_PORT, SYN),
                "unrelated",
            ),
            ("E3 another echo", forward(v6).echo(5, false), "unrelated"),
        ];
        for (row, about, expected) in table {
            assert_eq!(send("app", &error(&about)), expected, "{row} {v6}");
        }
        let mut options = question.clone();
        options[14] = if v6 { 0x70 } else { 0x46 };
        assert_eq!(send("app", &error(&options)), "unrelated", "E1 {v6}");
    }
}

/// The outcome at alpha of a frame that beta tunnels to it in `lan`.
fn arrives(model: &mut Model, frame: &[u8]) -> String {
    let packet = tunnelled("192.0.2.2", "192.0.2.1", 8, 7, frame);
    outcome(&model.from_underlay(node("alpha"), &packet, at(0)))
}

#[test]
fn errors_are_accepted_only_from_the_connection_path() {
    let to_app = Packets::routed("web", "10.0.0.5", "10.0.1.5").udp(CLIENT_PORT, SERVER_PORT, 8);
    let beyond = Packets::routed("web", "10.0.0.5", "10.9.1.1").udp(CLIENT_PORT, SERVER_PORT, 8);
    let table = [
        ("the peer", "app", "10.0.1.5", &to_app, true),
        ("an uninvolved endpoint", "store", "10.0.1.6", &to_app, false),
        ("a router that is not on the path", "gate", "10.9.1.1", &to_app, false),
        (
            "an endpoint that is not the next hop",
            "store",
            "10.0.1.6",
            &beyond,
            false,
        ),
        ("the next hop", "gate", "10.0.1.7", &beyond, true),
        ("a router behind the next hop", "gate", "10.9.0.1", &beyond, true),
        ("the peer behind the next hop", "gate", "10.9.1.1", &beyond, true),
    ];
    for (row, who, source, about, passes) in table {
        let mut model = campus(&|_| ());
        for question in [&to_app, &beyond] {
            let (_, verdict) = model.forward_end_to_end(&port("web"), question, at(0));
            assert!(outcome(&verdict).starts_with("to "), "{row}: {verdict:?}");
        }
        let error = Packets::routed(who, source, "10.0.0.5").error(3, 3, about);
        let actual = outcome(&model.from_endpoint(&port(who), &error, at(0)));
        let expected = match (passes, who) {
            (true, "app") => "to web",
            (true, _) => "by alpha in 7",
            (false, _) => "unrelated",
        };
        assert_eq!(actual, expected, "{row}");
        if who == "app" {
            continue;
        }
        let sent_on = Packets::from_router("web", source, "10.0.0.5").error(3, 3, about);
        let actual = arrives(&mut model, &sent_on);
        assert_eq!(
            actual,
            if passes { "to web" } else { "unrelated" },
            "{row}, checked by the receiving host"
        );
    }
    let store_carries = |domain: &mut Forwarding| {
        let store = domain.stations.get_mut(&(vni(DMZ), mac_of("store"))).unwrap();
        store.prefixes.insert(net("10.0.0.0/24"));
    };
    let mut model = campus(&store_carries);
    assert_eq!(outcome(&model.from_endpoint(&port("web"), &to_app, at(0))), "to app");
    let carried = Packets::from_router("web", "10.0.1.6", "10.0.0.5").error(3, 4, &to_app);
    assert_eq!(
        arrives(&mut model, &carried),
        "to web",
        "an appliance that is allowed to forward web's packets"
    );
}

/// Parses an ICMP error into its type, code, rest of header, source address and quoted packet.
fn parse_icmp_error(frame: &[u8]) -> (u8, u8, [u8; 4], IpAddr, Vec<u8>) {
    let seen = SlicedPacket::from_ethernet(frame).unwrap();
    match (seen.net.unwrap(), seen.transport.unwrap()) {
        (NetSlice::Ipv4(ip), TransportSlice::Icmpv4(icmp)) => {
            let header = ip.header().to_header();
            assert_eq!(header.header_checksum, header.calc_header_checksum());
            assert_eq!(header.time_to_live, 64);
            let own = icmp.header();
            assert_eq!(own.checksum, own.icmp_type.calc_checksum(icmp.payload()));
            let source = header.source.into();
            (
                icmp.type_u8(),
                icmp.code_u8(),
                icmp.bytes5to8(),
                source,
                icmp.payload().to_vec(),
            )
        }
        (NetSlice::Ipv6(ip), TransportSlice::Icmpv6(icmp)) => {
            let header = ip.header();
            assert!(icmp.is_checksum_valid(header.source(), header.destination()));
            assert_eq!(header.hop_limit(), 64);
            let source = header.source_addr().into();
            (
                icmp.type_u8(),
                icmp.code_u8(),
                icmp.bytes5to8(),
                source,
                icmp.payload().to_vec(),
            )
        }
        other => panic!("{other:?}"),
    }
}

fn icmp_error_for(model: &Model, who: &str, frame: &[u8]) -> Option<Vec<u8>> {
    match sent(model, &port(who), frame) {
        Verdict::Drop { error, .. } => error,
        other => panic!("{other:?}"),
    }
}

fn without_router(domain: &mut Forwarding) {
    domain.routers.clear();
    for segment in domain.networks.values_mut() {
        segment.router = None;
    }
}

#[test]
fn generated_icmp_errors_are_correct() {
    let mtu = |mtu: u16| u32::from(mtu).to_be_bytes();
    let web = |source: &str, destination: &str| Packets::routed("web", source, destination);
    let l2 = |size| Packets::direct("web", "10.0.0.5", "db", "10.0.0.6").udp(CLIENT_PORT, SERVER_PORT, size);
    let table = [
        (
            "R3",
            web("10.0.0.5", "10.0.1.5").hops(1).udp(CLIENT_PORT, SERVER_PORT, 8),
            (11, 0, [0; 4], "10.0.0.1"),
        ),
        (
            "R3 IPv6",
            web("fd00::5", "fd01::5").hops(0).udp(CLIENT_PORT, SERVER_PORT, 8),
            (3, 0, [0; 4], "fd00::1"),
        ),
        (
            "R4",
            web("10.0.0.5", "10.5.0.1").udp(CLIENT_PORT, SERVER_PORT, 8),
            (3, 0, [0; 4], "10.0.0.1"),
        ),
        (
            "R4 IPv6",
            web("fd00::5", "fd05::1").udp(CLIENT_PORT, SERVER_PORT, 8),
            (1, 0, [0; 4], "fd00::1"),
        ),
        (
            "R6",
            web("10.0.0.5", "10.0.1.77").udp(CLIENT_PORT, SERVER_PORT, 0),
            (3, 1, [0; 4], "10.0.0.1"),
        ),
        (
            "R6 IPv6",
            web("fd00::5", "fd01::77").udp(CLIENT_PORT, SERVER_PORT, 0),
            (1, 3, [0; 4], "fd00::1"),
        ),
        (
            "P18 routed",
            web("10.0.0.5", "10.0.1.5").udp(CLIENT_PORT, SERVER_PORT, 1373),
            (3, 4, mtu(1400), "10.0.0.1"),
        ),
        (
            "P18 routed, IPv6",
            web("fd00::5", "fd01::5").udp(CLIENT_PORT, SERVER_PORT, 1353),
            (2, 0, mtu(1400), "fd00::1"),
        ),
        ("P18", l2(1403), (3, 4, mtu(1430), "10.0.0.1")),
        (
            "a short payload",
            web("10.0.0.5", "10.5.0.1").protocol(99),
            (3, 0, [0; 4], "10.0.0.1"),
        ),
    ];
    let model = campus(&|_| ());
    for (row, frame, (kind, code, rest, source)) in table {
        let error = icmp_error_for(&model, "web", &frame).unwrap_or_else(|| panic!("{row}: no ICMP error"));
        assert_eq!((&error[..6], &error[6..12]), (&frame[6..12], &frame[..6]), "{row}");
        let least = if frame[12] == 8 { 28 } else { 48 };
        let quote = frame[14..][..least].to_vec();
        assert_eq!(
            parse_icmp_error(&error),
            (kind, code, rest, source.parse().unwrap(), quote),
            "{row}"
        );
    }
    let flat = campus(&without_router);
    let (.., source, _) = parse_icmp_error(&icmp_error_for(&flat, "web", &l2(1403)).unwrap());
    assert_eq!(source, "10.0.0.6".parse::<IpAddr>().unwrap());
}

#[test]
fn underlay_mtu_limits_tunnelled_packets() {
    let mut model = campus(&|domain| {
        for segment in domain.networks.values_mut() {
            segment.mtu = 9000;
        }
    });
    let frame = |size| Packets::direct("web", "10.0.0.5", "db", "10.0.0.6").udp(CLIENT_PORT, SERVER_PORT, size);
    assert_eq!(outcome(&sent(&model, &port("web"), &frame(1450 - 28))), "by beta in 7");
    assert_eq!(
        outcome(&sent(&model, &port("web"), &[frame(1450 - 28), vec![0]].concat())),
        "mtu and told"
    );
    let (kind, code, rest, ..) = parse_icmp_error(&icmp_error_for(&model, "web", &frame(1451 - 28)).unwrap());
    assert_eq!((kind, code, rest), (3, 4, 1450_u32.to_be_bytes()));
    modify(&mut model, &|domain| {
        domain.hosts.clear();
    });
    assert_eq!(outcome(&sent(&model, &port("web"), &frame(8))), "no_route");
}

#[test]
fn no_icmp_error_for_errors_redirects_or_later_fragments() {
    let model = campus(&|_| ());
    let error =
        Packets::routed("web", "10.0.0.5", "10.5.0.1").error(3, 3, &forward(false).udp(CLIENT_PORT, SERVER_PORT, 8));
    let redirect = Packets::routed("web", "fd00::5", "fd05::1").icmp(137, 0, [0; 4], &[0; 32]);
    let long = forward(false).fragment(17, 1, 3, true, &[0; 1400]);
    let first = forward(false).fragment(17, 1, 0, true, &[0; 24]);
    assert_eq!(
        (
            icmp_error_for(&model, "web", &error),
            icmp_error_for(&model, "web", &redirect)
        ),
        (None, None)
    );
    let mut model = model;
    assert_eq!(outcome(&model.from_endpoint(&port("web"), &first, at(0))), "to app");
    assert_eq!(outcome(&model.from_endpoint(&port("web"), &long, at(0))), "mtu");
}

#[test]
fn icmp_errors_are_limited_to_100_per_second() {
    let mut model = campus(&|_| ());
    let frame = Packets::routed("web", "10.0.0.5", "10.5.0.1").tcp(CLIENT_PORT, SERVER_PORT, ACK);
    let mut count = |second: u64| {
        let gets_error =
            |_: &u32| outcome(&model.from_endpoint(&port("web"), &frame, at(second))) == "unroutable and told";
        (0..250).filter(gets_error).count()
    };
    assert_eq!([count(10), count(10), count(11), count(100)], [100, 0, 100, 100]);
}
