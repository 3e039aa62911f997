//! `function test` runs `tls-sni-filter` on a ClientHello that is split at every position.

use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use etherparse::PacketBuilder;
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, step};
use serde_json::Value;

use super::author::Author;

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![step("sni_filter_handles_every_split_of_a_client_hello", splits)]
}

/// The sequence numbers wrap within the hello.
const SYN: u32 = u32::MAX - 100;

fn splits(_: &Lab) -> Result<()> {
    let author = Author::new()?;
    for (name, verdict) in [("www.good.test", "done"), ("www.bad.test", "reply")] {
        let hello = hello(name);
        let end = hello.len();
        let in_order: Vec<_> = (1..end).map(|at| vec![0..at, at..end]).collect();
        let reordered: Vec<_> = (1..end).map(|at| vec![at..end, 0..at, at..end]).collect();
        let overlapping: Vec<_> = (1..end).map(|at| vec![0..at, 0..end]).collect();
        for (connections, expected) in [
            (in_order, &["next", "next", verdict][..]),
            (reordered, &["next", "drop", "next", verdict]),
            (overlapping, &["next", "next", verdict]),
        ] {
            let verdicts = verdicts(&author, &pcap(&hello, &connections)?)?;
            ensure!(verdicts.len() == connections.len() * expected.len());
            for (segments, seen) in connections.iter().zip(verdicts.chunks(expected.len())) {
                ensure!(seen == expected, "{name} as {segments:?}: {seen:?}");
            }
        }
    }
    Ok(())
}

fn verdicts(author: &Author, pcap: &[u8]) -> Result<Vec<Value>> {
    std::fs::write(author.path("hellos.pcap"), pcap)?;
    let report =
        author.function(r#"test builtin/tls-sni-filter hellos.pcap --config {"deny":["*.bad.test"]} -o json"#)?;
    let report: Value = serde_json::from_str(&report)?;
    let packets = report["packets"].as_array().context("no packets")?;
    Ok(packets.iter().map(|packet| packet["verdict"].clone()).collect())
}

/// A ClientHello (RFC 8446 section 4.1.2) that ends with the server name, after a padding extension.
fn hello(name: &str) -> Vec<u8> {
    let field = |head: &[u8], body: &[u8]| [head, &(body.len() as u16).to_be_bytes(), body].concat();
    let server_name = field(&[0, 0], &field(&[], &field(&[0], name.as_bytes())));
    let extensions = [field(&[0, 21], &[0; 300]), server_name].concat();
    // Version, random, session identifier, one cipher suite and no compression.
    let fixed = [&[3, 3][..], &[7; 32], &[32; 33], &[0, 2, 0x13, 0x01, 1, 0]].concat();
    field(&[0x16, 3, 1], &field(&[1, 0], &field(&fixed, &extensions)))
}

/// Each connection has a SYN and then these parts of the hello.
pub(super) fn pcap(hello: &[u8], connections: &[Vec<Range<usize>>]) -> Result<Vec<u8>> {
    let mut file = [0xa1b2_c3d4, 0x0004_0002, 0, 0, 65535, 1]
        .map(u32::to_le_bytes)
        .concat();
    for (port, segments) in (10000..).zip(connections) {
        let tcp = |offset: usize| {
            let ethernet = PacketBuilder::ethernet2([2; 6], [4; 6]);
            let ip = match port % 2 {
                0 => ethernet.ipv4([10, 1, 0, 11], [10, 1, 0, 12], 64),
                _ => ethernet.ipv6([0xfd; 16], [0xfc; 16], 64),
            };
            ip.tcp(port, 443, SYN.wrapping_add(offset as u32), 65535)
        };
        let data = segments
            .iter()
            .map(|part| (tcp(1 + part.start).ack(1), &hello[part.clone()]));
        for (headers, payload) in [(tcp(0).syn(), &[][..])].into_iter().chain(data) {
            let length = u32::try_from(headers.size(payload.len()))?;
            file.extend([0, 0, length, length].map(u32::to_le_bytes).concat());
            headers.write(&mut file, payload)?;
        }
    }
    Ok(file)
}
