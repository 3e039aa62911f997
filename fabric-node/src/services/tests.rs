//! The protocol details that real clients rarely reach. The `workloads` scenarios cover the rest.

use std::net::Ipv6Addr;

use datapath::Reason;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::RecordType;
use smoltcp::wire::DhcpPacket;

use super::dns::zone;
use super::fuzzing::{MAC, configure as dhcp, workload};
use super::queue::{DEPTH, FairQueue};
use crate::reconcile::directory::Domain;

/// Seeds for the DHCP fuzz target.
pub(crate) fn dhcp_requests() -> Vec<Vec<u8>> {
    let options = [
        &[53, 1, 1, 61, 2, 1, 2, 57, 2, 5, 0][..],
        &[53, 1, 3, 50, 4, 10, 0, 0, 5],
        &[53, 1, 8],
    ];
    let version6 = [1, 3, 4, 6, 11].map(|kind| message6(kind, "fd00::5"));
    options.map(message4).into_iter().chain(version6).collect()
}

/// Seeds for the DNS fuzz target: queries, and a response with compressed names.
pub(crate) fn dns_messages() -> Vec<Vec<u8>> {
    let service = query("_http._tcp.red.internal", RecordType::SRV);
    let response = zone::answer(&Domain::default(), &workload().network, &service)
        .unwrap()
        .datagram();
    vec![
        query("5.0.0.10.in-addr.arpa", RecordType::PTR),
        query("loop", RecordType::A),
        service,
        response,
    ]
}

fn message4(options: &[u8]) -> Vec<u8> {
    [
        &[1, 1, 6][..],
        &[0; 25],
        &MAC,
        &[0; 202],
        &[0x63, 0x82, 0x53, 0x63],
        options,
    ]
    .concat()
}

fn option4(message: &[u8], code: u8) -> Option<Vec<u8>> {
    DhcpPacket::new_checked(message)
        .unwrap()
        .options()
        .find(|it| it.kind == code)
        .map(|it| it.data.to_vec())
}

fn option(code: u16, data: &[u8]) -> Vec<u8> {
    [&code.to_be_bytes(), &(data.len() as u16).to_be_bytes(), data].concat()
}

fn lease6(address: &str, seconds: u32) -> Vec<u8> {
    option(
        5,
        &[
            &address.parse::<Ipv6Addr>().unwrap().octets()[..],
            &seconds.to_be_bytes(),
            &seconds.to_be_bytes(),
        ]
        .concat(),
    )
}

fn message6(kind: u8, address: &str) -> Vec<u8> {
    [
        vec![kind, 1, 2, 3],
        option(1, b"client"),
        option(3, &[vec![0; 12], lease6(address, 9)].concat()),
    ]
    .concat()
}

fn query(name: &str, kind: RecordType) -> Vec<u8> {
    let name = hickory_proto::rr::Name::from_ascii(name).unwrap();
    Message::new(1, MessageType::Query, OpCode::Query)
        .add_query(Query::query(name, kind))
        .to_vec()
        .unwrap()
}

#[test]
fn dhcp4_requests_are_acknowledged_only_for_the_own_address() {
    let ask = |options: &[u8]| {
        dhcp(&workload(), "0.0.0.0:68", &message4(options))
            .map(|reply| (option4(&reply, 53).unwrap()[0], option4(&reply, 51).is_some()))
    };
    assert_eq!(ask(&[53, 1, 3, 50, 4, 10, 0, 0, 5]), Ok((5, true)));
    assert_eq!(ask(&[53, 1, 3, 50, 4, 10, 0, 0, 6]), Ok((6, false)), "NAK");
    assert_eq!(ask(&[53, 1, 8]), Ok((5, false)), "INFORM gets no lease");
    assert_eq!(ask(&[53, 1, 3, 54, 4, 10, 0, 0, 9]), Err(Reason::ServiceRefused));
    assert_eq!(ask(&[53, 9, 1]), Err(Reason::ServiceMalformed));
}

#[test]
fn many_routes_keep_replies_small_and_the_default_route() {
    let offer = dhcp(&workload(), "0.0.0.0:68", &message4(&[53, 1, 1])).unwrap();
    assert!(offer.len() <= 548);
    assert!(option4(&offer, 121).unwrap().ends_with(&[0, 10, 0, 0, 1]));
    assert!(super::ra::frame(&workload(), MAC).unwrap().len() <= 1280);
}

#[test]
fn dhcp6_revokes_an_address_that_the_endpoint_lost() {
    let replies = |kind, address, part: Vec<u8>| {
        dhcp(&workload(), "[fe80::2]:546", &message6(kind, address))
            .unwrap()
            .windows(part.len())
            .any(|it| it == part)
    };
    assert!(
        replies(6, "fd00::6", [lease6("fd00::5", 86_400), lease6("fd00::6", 0)].concat()),
        "REBIND"
    );
    assert!(replies(4, "fd00::6", option(13, &[0, 4])), "CONFIRM");
    assert!(replies(4, "fd00::5", option(13, &[0, 0])), "CONFIRM");
}

#[test]
fn dns_corner_cases_get_their_response_codes() {
    let cases = [
        ("loop.red.internal", RecordType::A, ResponseCode::ServFail, 0),
        ("dangling.red.internal", RecordType::A, ResponseCode::NXDomain, 1),
        ("_tcp.red.internal", RecordType::SRV, ResponseCode::NoError, 0),
        ("_HTTP._tcp.Red.internal", RecordType::SRV, ResponseCode::NoError, 1),
        ("red.internal", RecordType::AXFR, ResponseCode::Refused, 0),
        ("vm.infrared.internal", RecordType::A, ResponseCode::Refused, 0),
    ];
    for (name, kind, code, answers) in cases {
        let (network, mut domain) = (workload().network, Domain::default());
        domain.records.clone_from(&network.records);
        let answer = zone::answer(&domain, &network, &query(name, kind)).unwrap();
        let response = Message::from_vec(&answer.datagram()).unwrap();
        assert_eq!(
            (response.metadata.response_code, response.answers.len()),
            (code, answers),
            "{name}"
        );
    }
}

#[test]
fn a_full_queue_does_not_delay_other_endpoints() {
    let mut queue = FairQueue::default();
    assert_eq!((0..2 * DEPTH).filter(|_| queue.push(1, "flood").is_ok()).count(), DEPTH);
    assert_eq!(queue.push(2, "neighbour"), Ok(()));
    assert_eq!([queue.pop(), queue.pop()], [Some("flood"), Some("neighbour")]);
}

#[test]
fn endpoint_settings_replace_the_networks() {
    let mut workload = workload();
    workload.port.options.routes = Default::default();
    workload.port.options.hostname = "web.cloud.test".parse().ok();
    let settings = serde_json::json!({"dnsServers": ["192.0.2.53"], "nextServer": "10.0.0.69", "options": [
        {"code": 3, "addresses": ["10.0.0.9"]},
        {"code": 26},
        {"code": 51, "hex": "00000040"},
        {"code": 67, "text": "boot.efi"},
        {"code": 59, "ipv6": true, "text": "tftp://boot"},
    ]});
    workload.port.options.dhcp = serde_json::from_value(settings).unwrap();
    let offer = dhcp(&workload, "0.0.0.0:68", &message4(&[53, 1, 1])).unwrap();
    for (code, expected) in [
        (3, &[10, 0, 0, 9][..]),
        (121, &[0, 10, 0, 0, 9]),
        (6, &[192, 0, 2, 53]),
        (12, b"web"),
        (15, b"cloud.test"),
        (51, &[0, 0, 0, 64]),
        (58, &[0, 0, 0, 32]),
        (67, b"boot.efi"),
    ] {
        assert_eq!(option4(&offer, code).as_deref(), Some(expected), "option {code}");
    }
    assert_eq!(option4(&offer, 26), None);
    let header = DhcpPacket::new_checked(&offer[..]).unwrap();
    assert_eq!(header.server_ip().octets(), [10, 0, 0, 69]);
    assert_eq!(header.get_boot_file(), Ok("boot.efi"));

    let reply = dhcp(&workload, "[fe80::2]:546", &message6(11, "fd00::5")).unwrap();
    let resolver = "fd00::1".parse::<Ipv6Addr>().unwrap().octets();
    for expected in [
        option(59, b"tftp://boot"),
        option(23, &resolver),
        option(24, b"\x05cloud\x04test\0"),
    ] {
        assert!(reply.windows(expected.len()).any(|bytes| bytes == expected));
    }
}
