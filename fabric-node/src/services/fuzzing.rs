//! Fuzz targets for what guests and forwarders send.

#![expect(clippy::unwrap_used, reason = "a fuzz target panics where it fails")]

use std::sync::{Arc, LazyLock};

use datapath::{PortId, Reason};
use dhcproto::{Decodable as _, v4};
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};
use overlay::fact::Binding;
use overlay::forwarding::{Port, PortOptions, Services};
use overlay::object::services::Record;
use serde_json::{from_value, json};

use super::dns::{reply, zone};
use super::frame::{BROADCAST, Envelope, Payload, Request};
use crate::reconcile::directory::{Domain, Network, Workload};

static WORKLOAD: LazyLock<Workload> = LazyLock::new(workload);

/// Handles the bytes as a frame, as a DHCPv4 request and as a DHCPv6 request, and checks that any reply is well-formed.
pub(crate) fn dhcp(bytes: &[u8]) {
    let _reply = Request::parse(bytes).and_then(|request| super::configure(&WORKLOAD, &request));
    let reply = configure(&WORKLOAD, "0.0.0.0:68", bytes).unwrap_or_default();
    assert!(reply.is_empty() || v4::Message::from_bytes(&reply).unwrap().opts().msg_type().is_some());
    let reply = configure(&WORKLOAD, "[fe80::2]:546", bytes);
    assert!(matches!(reply.as_deref(), Err(_) | Ok([2 | 7, ..])));
}

/// Handles the bytes as a guest's query, and as a forwarder's reply to the question that they contain.
pub(crate) fn dns(bytes: &[u8]) {
    if let Some(answer) = zone::answer(&Domain::default(), &WORKLOAD.network, bytes) {
        Message::from_vec(&answer.datagram()).unwrap();
    }
    if let Some((header, rest)) = bytes.split_first_chunk::<12>() {
        let mut request = Message::new(
            u16::from_be_bytes([header[0], header[1]]),
            MessageType::Query,
            OpCode::Query,
        );
        request.queries.extend(Query::read(&mut BinDecoder::new(rest)));
        let _relayed = reply::parse(&request, bytes).map(|reply| reply.to_vec());
    }
}

pub(super) const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

/// A routed workload with more routes than fit a reply.
pub(super) fn workload() -> Workload {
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
        ..Services::default()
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
        conntrack_zone: 0,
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

pub(super) fn configure(workload: &Workload, client: &str, message: &[u8]) -> Result<Vec<u8>, Reason> {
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
