//! Reordered fragments under default deny: a datagram arrives only if a rule allows its port.

use std::net::IpAddr;

use anyhow::{Context as _, Result, bail, ensure};
use etherparse::{IpFragOffset, IpNumber, Ipv4Header, Ipv6FragmentHeader, Ipv6Header, UdpHeader};
use fabric_tests::deadline::DEADLINE;
use fabric_tests::frame::ethernet;
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Tenant, ingress, lan};
use fabric_tests::vm::{Vm, reaches};

use super::{CLIENT, SERVER};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![step("reordered_fragments_reach_only_allowed_ports", reordered)]
}

const ALLOWED: u16 = 5000;
const DENIED: u16 = 5001;
const FRAGMENT: u16 = 1000;
/// Fills three fragments, with the UDP header.
const PAYLOAD: [u8; 2992] = [7; 2992];
const ORDERS: [[u16; 3]; 6] = [[2, 1, 0], [2, 0, 1], [1, 2, 0], [1, 0, 2], [0, 2, 1], [0, 1, 2]];

fn reordered(lab: &Lab) -> Result<()> {
    let policy = ingress("{action: allow, protocol: udp, ports: [5000]}, {action: allow, protocol: tcp}");
    let tenant = Tenant::create(
        lab,
        "fragments",
        "deny",
        &[lan(""), policy, CLIENT.endpoint(""), SERVER.endpoint("")],
    )?;
    let (client, server) = (Vm::start(tenant, CLIENT, "fab1")?, Vm::start(tenant, SERVER, "fab2")?);
    reaches(&client.netns, &server.netns, &SERVER.addresses())?;
    let mut buffer = [0; 4000];
    for ip in SERVER.addresses() {
        let (allowed, denied) = (server.udp(ip, ALLOWED)?, server.udp(ip, DENIED)?);
        allowed.set_read_timeout(Some(DEADLINE))?;
        for (n, order) in (1..).zip(ORDERS) {
            let datagrams = [DENIED, ALLOWED].map(|port| order.map(|index| fragment(ip, port, port + 2 * n, index)));
            client.send(&datagrams.into_iter().flatten().collect::<Result<Vec<_>>>()?)?;
            let length = allowed
                .recv(&mut buffer)
                .with_context(|| format!("order {order:?} to {ip}"))?;
            ensure!(buffer[..length] == PAYLOAD, "order {order:?} to {ip} is corrupt");
        }
        ensure!(denied.recv(&mut buffer).is_err(), "the denied port of {ip} was reached");
    }
    Ok(())
}

/// One fragment of a datagram. `id` is also the source port, so every datagram starts a flow.
fn fragment(to: IpAddr, port: u16, id: u16, index: u16) -> Result<Vec<u8>> {
    let (offset, more) = (IpFragOffset::try_new(index * FRAGMENT / 8)?, index < 2);
    let (ether_type, headers, udp) = match (CLIENT.frame_addresses(to).ip, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let mut ip = Ipv4Header::new(FRAGMENT, 64, IpNumber::UDP, from.octets(), to.octets())?;
            (ip.identification, ip.fragment_offset) = (id, offset);
            (ip.dont_fragment, ip.more_fragments) = (false, more);
            ip.header_checksum = ip.calc_header_checksum();
            (
                0x0800,
                ip.to_bytes().to_vec(),
                UdpHeader::with_ipv4_checksum(id, port, &ip, &PAYLOAD)?,
            )
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let ip = Ipv6Header {
                payload_length: 8 + FRAGMENT,
                next_header: IpNumber::IPV6_FRAGMENTATION_HEADER,
                hop_limit: 64,
                source: from.octets(),
                destination: to.octets(),
                ..Ipv6Header::default()
            };
            let extension = Ipv6FragmentHeader::new(IpNumber::UDP, offset, more, id.into());
            let headers = [&ip.to_bytes()[..], &extension.to_bytes()].concat();
            (0x86dd, headers, UdpHeader::with_ipv6_checksum(id, port, &ip, &PAYLOAD)?)
        }
        _ => bail!("mixed address families"),
    };
    let datagram = [&udp.to_bytes()[..], &PAYLOAD].concat();
    let part = &datagram[usize::from(index * FRAGMENT)..][..FRAGMENT.into()];
    Ok(ethernet(
        CLIENT.mac(),
        SERVER.mac(),
        ether_type,
        &[&headers, part].concat(),
    ))
}
