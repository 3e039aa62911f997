//! The protocol details that real clients rarely reach. The `workloads` scenarios cover the rest.

use std::net::Ipv6Addr;
use std::sync::Arc;

use datapath::{PortId, Reason};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::RecordType;
use overlay::fact::Binding;
use overlay::forwarding::{Port, PortOptions, Services};
use overlay::object::services::Record;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{from_value, json};
use smoltcp::wire::DhcpPacket;

use super::dhcp6::option;
use super::dns::zone;
use super::frame::{BROADCAST, Envelope, Payload, Request};
use super::queue::{DEPTH, FairQueue};
use crate::reconcile::directory::{Domain, Network, Workload};

const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

/// A routed workload with more routes than fit a reply.
fn workload() -> Workload {
    let records: Vec<Record> = from_value(json!([
        {"name": "loop", "type": "CNAME", "value": "loop"},
        {"name": "dangling", "type": "CNAME", "value": "nobody"},
        {"name": "_http._tcp", "type": "SRV", "value": "0 0 80 vm"},
    ]))
    .unwrap();
    let services = Services {
        subnets: from_value(json!(["10.0.0.0/24", "fd00::/64"])).unwrap(),
        dhcp: from_value(json!({"enabled": true})).unwrap(),
        dns: from_value(json!({"enabled": true})).unwrap(),
        multicast_rate: None,
    };
    let routes = (0..200).flat_map(|n| [format!("10.1.{n}.0/24"), format!("fd01:{n}::/64")]);
    let port = Port {
        network: "lan".parse().unwrap(),
        vni: 7.try_into().unwrap(),
        mac: MAC.try_into().unwrap(),
        addresses: from_value(json!({"10.0.0.5": 24, "fd00::5": 64})).unwrap(),
        gateways: from_value(json!(["10.0.0.1", "fd00::1"])).unwrap(),
        binding: Binding::Interface { name: "tap0".into() },
        options: PortOptions {
            routes: Arc::new(routes.map(|it| it.parse().unwrap()).collect()),
            ..PortOptions::default()
        },
    };
    let records = records
        .into_iter()
        .map(|it| (it.name().qualified("red"), vec![it]))
        .collect();
    let network = Network {
        mtu: 1280,
        mac: [2; 6],
        services: services.into(),
        zone: "red.internal".into(),
        records,
    };
    Workload {
        id: PortId::default(),
        domain: "red".parse().unwrap(),
        name: "vm".parse().unwrap(),
        port,
        network: network.into(),
    }
}

fn dhcp(workload: &Workload, client: &str, message: &[u8]) -> Result<Vec<u8>, Reason> {
    let client = client.parse().unwrap();
    let reply = Envelope {
        from_mac: BROADCAST,
        to_mac: MAC,
        from: client,
        to: client,
    };
    let frame = super::configure(
        workload,
        &Request {
            reply,
            payload: Payload::Udp(message),
        },
    )?;
    Ok(frame
        .map(|frame| frame[if client.is_ipv4() { 42 } else { 62 }..].to_vec())
        .unwrap_or_default())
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
        let answer = zone::answer(&Domain::default(), &workload().network, &query(name, kind)).unwrap();
        let response = Message::from_vec(&answer.datagram()).unwrap();
        assert_eq!(
            (response.metadata.response_code, response.answers.len()),
            (code, answers),
            "{name}"
        );
    }
}

#[test]
fn damaged_requests_get_a_valid_reply_or_none() {
    let (workload, mut rng) = (workload(), StdRng::seed_from_u64(0));
    let mut damage = |mut bytes: Vec<u8>| {
        for _ in 0..3 {
            let at = rng.random_range(0..bytes.len());
            bytes[at] = rng.random();
        }
        bytes.truncate(rng.random_range(0..4 * bytes.len()));
        bytes
    };
    for _ in 0..2000 {
        let v4 = dhcp(
            &workload,
            "0.0.0.0:68",
            &damage(message4(&[53, 1, 1, 61, 2, 1, 2, 57, 2, 5, 0])),
        )
        .unwrap_or_default();
        assert!(v4.is_empty() || option4(&v4, 53).is_some());
        let v6 = dhcp(&workload, "[fe80::2]:546", &damage(message6(1, "fd00::5")));
        assert!(matches!(v6.as_deref(), Err(_) | Ok([2 | 7, ..])));
        let dns = zone::answer(
            &Domain::default(),
            &workload.network,
            &damage(query("5.0.0.10.in-addr.arpa", RecordType::PTR)),
        );
        assert!(dns.is_none_or(|answer| Message::from_vec(&answer.datagram()).is_ok()));
    }
}

#[test]
fn a_full_queue_does_not_delay_other_endpoints() {
    let mut queue = FairQueue::default();
    assert_eq!((0..2 * DEPTH).filter(|_| queue.push(1, "flood").is_ok()).count(), DEPTH);
    assert_eq!(queue.push(2, "neighbour"), Ok(()));
    assert_eq!([queue.pop(), queue.pop()], [Some("flood"), Some("neighbour")]);
}
