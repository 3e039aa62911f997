//! Validates and filters gossip messages before chitchat reads them.
//!
//! chitchat trusts every peer: it stores every node that a message mentions, decompresses without a limit, and its task
//! exits on contradictory keys. Fabric's nodes gossip no keys, so a valid message is only a list of heartbeats.
//!
//! ```text
//!  message  b053 u16 | version 1 u8 | kind u8 | body             numbers are little-endian
//!           0 syn      digest | cluster id string
//!           1 syn-ack  digest | delta
//!           2 ack      delta                              only older releases send it
//!  digest   blocks of entries          delta     blocks; here always none
//!  blocks   { 1 u8 | length u16 | zstd } or { 2 u8 | length u16 | plain } … 0 u8
//!  entry    node string | generation u64 | 4 u8, ip or 6 u8, ip | port u16 |
//!           heartbeat u64 | last collected key version u64 | newest key version u64
//!  string   length u16 | UTF-8
//! ```

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::address;
use crate::id::NodeId;
use crate::mesh::frame::GOSSIP_MAX;

const MAGIC: u16 = 0xb053;
const VERSION: u8 = 1;
const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
const ACK: u8 = 2;

const END: u8 = 0;
const COMPRESSED: u8 = 1;
const PLAIN: u8 = 2;

/// Maximum decompressed size of one block.
const BLOCK_MAX: usize = u16::MAX as usize;
/// Maximum decompressed size of a digest: enough for 800 nodes with five generations each.
const DECOMPRESSED_MAX: usize = 256 * 1024;
/// The size of a re-encoded entry, which has a 12-character node ID and an IPv6 address.
const ENTRY_LEN: usize = 2 + 12 + 8 + 17 + 2 + 24;
/// Space reserved for the message header, block headers and cluster ID.
const OVERHEAD: usize = 256;
/// Maximum entries in a re-encoded message.
const ENTRIES_MAX: usize = (GOSSIP_MAX - OVERHEAD) / ENTRY_LEN;

/// Why a gossip message is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum InvalidGossip {
    /// It is not a valid gossip message.
    #[error("it cannot be read")]
    Malformed,
    /// It decompresses to more than the largest cluster needs.
    #[error("it unpacks to more than {DECOMPRESSED_MAX} bytes")]
    TooLarge,
    /// It has another cluster's ID.
    #[error("it belongs to another cluster")]
    OtherCluster,
    /// It contains keys or key versions, which Fabric does not use.
    #[error("it contains unexpected gossip keys")]
    Keys,
}

/// A node's heartbeat within one generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Heartbeat {
    /// Increases with each start of the node.
    pub(crate) generation: u64,
    /// A counter that only the node itself increments.
    pub(crate) heartbeat: u64,
}

/// A filtered message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Filtered {
    /// The re-encoded message for chitchat.
    pub(crate) message: Bytes,
    /// The number of entries that were invalid, rejected by `keep`, or did not fit.
    pub(crate) dropped: u64,
}

/// Parses and re-encodes a message. `keep` gets the latest generation of each node in it, and returns the heartbeat to
/// pass on, if any.
pub(crate) fn filter_message(
    message: &[u8],
    cluster: &str,
    mut keep: impl FnMut(NodeId, Heartbeat) -> Option<Heartbeat>,
) -> Result<Filtered, InvalidGossip> {
    let mut rest = Reader(message);
    if rest.u16()? != MAGIC || rest.u8()? != VERSION {
        return Err(InvalidGossip::Malformed);
    }
    let kind = rest.u8()?;
    let (digest, mut dropped) = match kind {
        SYN | SYN_ACK => entries(&rest.blocks()?)?,
        ACK => (BTreeMap::new(), 0),
        _ => return Err(InvalidGossip::Malformed),
    };
    match kind {
        SYN if rest.string()? != cluster => return Err(InvalidGossip::OtherCluster),
        SYN => {}
        _ if !rest.blocks()?.is_empty() => return Err(InvalidGossip::Keys),
        _ => {}
    }
    if !rest.0.is_empty() {
        return Err(InvalidGossip::Malformed);
    }
    let mut kept = Vec::new();
    for (node, beat) in digest {
        match keep(node, beat) {
            Some(beat) if kept.len() < ENTRIES_MAX => kept.push((node, beat)),
            _ => dropped += 1,
        }
    }
    let message = write(kind, cluster, &kept);
    Ok(Filtered { message, dropped })
}

/// Converts an outgoing message of version 0, whose digest is a count and plain entries, to the version that peers accept.
/// chitchat's own encoding of that version always compresses.
pub(crate) fn to_version_1(message: Bytes) -> Option<Bytes> {
    let mut rest = Reader(&message);
    let [_, _, 0, kind @ (SYN | SYN_ACK)] = rest.array().ok()? else {
        return Some(message);
    };
    let count = rest.u16().ok()?;
    let digest = rest.take(usize::from(count) * ENTRY_LEN).ok()?;
    let length = u16::try_from(digest.len()).ok()?.to_le_bytes();
    let parts: [&[u8]; 6] = [
        &MAGIC.to_le_bytes(),
        &[VERSION, kind, PLAIN],
        &length,
        digest,
        &[END],
        rest.0,
    ];
    Some(parts.concat().into())
}

/// The latest generation of each node in a digest, and the number of entries with an invalid ID or address.
fn entries(digest: &[u8]) -> Result<(BTreeMap<NodeId, Heartbeat>, u64), InvalidGossip> {
    let (mut rest, mut latest, mut nobodys) = (Reader(digest), BTreeMap::new(), 0);
    while !rest.0.is_empty() {
        let (node, beat) = rest.entry()?;
        match node {
            Some(node) => {
                let held = latest.entry(node).or_insert(beat);
                *held = beat.max(*held);
            }
            None => nobodys += 1,
        }
    }
    Ok((latest, nobodys))
}

fn write(kind: u8, cluster: &str, kept: &[(NodeId, Heartbeat)]) -> Bytes {
    let mut out = Vec::with_capacity(OVERHEAD + kept.len() * ENTRY_LEN);
    out.extend(MAGIC.to_le_bytes());
    out.extend([VERSION, kind]);
    if kind != ACK {
        for entries in kept.chunks(BLOCK_MAX / ENTRY_LEN) {
            out.push(PLAIN);
            // A chunk fits in one block, so its length fits in a u16.
            out.extend(
                u16::try_from(entries.len() * ENTRY_LEN)
                    .unwrap_or(u16::MAX)
                    .to_le_bytes(),
            );
            entries
                .iter()
                .for_each(|(node, beat)| write_entry(&mut out, *node, *beat));
        }
        out.push(END);
    }
    if kind == SYN {
        write_string(&mut out, cluster);
    } else {
        out.push(END);
    }
    out.into()
}

fn write_entry(out: &mut Vec<u8>, node: NodeId, beat: Heartbeat) {
    let address = address::of(node);
    write_string(out, node.as_str());
    out.extend(beat.generation.to_le_bytes());
    match address.ip() {
        IpAddr::V4(ip) => {
            out.push(4);
            out.extend(ip.octets());
        }
        IpAddr::V6(ip) => {
            out.push(6);
            out.extend(ip.octets());
        }
    }
    out.extend(address.port().to_le_bytes());
    out.extend(beat.heartbeat.to_le_bytes());
    out.extend([0; 16]);
}

/// Writes a length-prefixed string. Node and cluster IDs are short enough never to be truncated.
fn write_string(out: &mut Vec<u8>, text: &str) {
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    out.extend(length.to_le_bytes());
    out.extend(text.as_bytes().iter().take(length.into()));
}

/// A cursor over the unread bytes.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], InvalidGossip> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(InvalidGossip::Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], InvalidGossip> {
        self.take(N)?.try_into().map_err(|_| InvalidGossip::Malformed)
    }

    fn u8(&mut self) -> Result<u8, InvalidGossip> {
        Ok(u8::from_le_bytes(self.array()?))
    }

    fn u16(&mut self) -> Result<u16, InvalidGossip> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    fn u64(&mut self) -> Result<u64, InvalidGossip> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn string(&mut self) -> Result<&'a str, InvalidGossip> {
        let length = self.u16()?;
        std::str::from_utf8(self.take(length.into())?).map_err(|_| InvalidGossip::Malformed)
    }

    fn address(&mut self) -> Result<SocketAddr, InvalidGossip> {
        let ip: IpAddr = match self.u8()? {
            4 => self.array::<4>()?.into(),
            6 => self.array::<16>()?.into(),
            _ => return Err(InvalidGossip::Malformed),
        };
        Ok(SocketAddr::new(ip, self.u16()?))
    }

    /// Reads an entry. The node is `None` if its ID is invalid or does not match its address.
    fn entry(&mut self) -> Result<(Option<NodeId>, Heartbeat), InvalidGossip> {
        let (name, generation, address) = (self.string()?, self.u64()?, self.address()?);
        let (heartbeat, collected, newest) = (self.u64()?, self.u64()?, self.u64()?);
        if (collected, newest) != (0, 0) {
            return Err(InvalidGossip::Keys);
        }
        let node = name.parse().ok().filter(|node| address::of(*node) == address);
        Ok((node, Heartbeat { generation, heartbeat }))
    }

    /// Reads and decompresses blocks up to the end marker.
    fn blocks(&mut self) -> Result<Vec<u8>, InvalidGossip> {
        let mut unpacked = Vec::new();
        loop {
            let kind = self.u8()?;
            if kind == END {
                return Ok(unpacked);
            }
            let length = self.u16()?;
            let block = self.take(length.into())?;
            match kind {
                PLAIN => unpacked.extend_from_slice(block),
                COMPRESSED => {
                    unpacked.extend(zstd::bulk::decompress(block, BLOCK_MAX).map_err(|_| InvalidGossip::Malformed)?)
                }
                _ => return Err(InvalidGossip::Malformed),
            }
            if unpacked.len() > DECOMPRESSED_MAX {
                return Err(InvalidGossip::TooLarge);
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::id::ClusterId;

    pub(crate) const CLUSTER: &str = "01010101010101010101010101010101";

    pub(crate) fn node(n: u8) -> NodeId {
        NodeId::of_key(&[n; 32])
    }

    #[test]
    fn version_0_is_converted_without_compression() {
        let kept = [(node(1), beat(3, 4)), (node(2), beat(5, 6))];
        let mut message = [&MAGIC.to_le_bytes()[..], &[0, SYN, 2, 0]].concat();
        kept.iter()
            .for_each(|(node, beat)| write_entry(&mut message, *node, *beat));
        write_string(&mut message, CLUSTER);
        let expected = write(SYN, CLUSTER, &kept);
        assert_eq!(to_version_1(message.into()), Some(expected.clone()));
        assert_eq!(to_version_1(expected.clone()), Some(expected));
    }

    fn beat(generation: u64, heartbeat: u64) -> Heartbeat {
        Heartbeat { generation, heartbeat }
    }

    /// An uncompressed SYN message with these (node, generation, heartbeat) entries.
    pub(crate) fn syn(entries: &[(NodeId, u64, u64)]) -> Bytes {
        let entries: Vec<_> = entries.iter().map(|(id, g, h)| (*id, beat(*g, *h))).collect();
        write(SYN, CLUSTER, &entries)
    }

    /// A SYN message for `cluster` that lists `nodes`.
    pub(crate) fn syn_of(cluster: ClusterId, nodes: &[NodeId]) -> Bytes {
        let entries: Vec<_> = nodes.iter().map(|id| (*id, beat(1, 1))).collect();
        write(SYN, &cluster.to_string(), &entries)
    }

    /// A message of each kind for the cluster ID `cluster`, plus one that is compressed as chitchat would do it.
    pub(crate) fn valid_messages() -> Vec<Vec<u8>> {
        let entries: Vec<_> = (1..4).map(|n| (node(n), beat(n.into(), 7))).collect();
        let mut plain = Vec::new();
        entries
            .iter()
            .for_each(|(id, beat)| write_entry(&mut plain, *id, *beat));
        let packed = block(COMPRESSED, &zstd::bulk::compress(&plain, 0).unwrap());
        let mut all: Vec<_> = [SYN, SYN_ACK, ACK]
            .iter()
            .map(|kind| write(*kind, "cluster", &entries).to_vec())
            .collect();
        all.push(message(SYN_ACK, &[&packed, &[END, END]]));
        all
    }

    fn read(message: &[u8]) -> Result<Vec<(NodeId, Heartbeat)>, InvalidGossip> {
        let mut read = Vec::new();
        filter_message(message, CLUSTER, |node, beat| {
            read.push((node, beat));
            Some(beat)
        })?;
        Ok(read)
    }

    /// A message of this kind with a raw body.
    fn message(kind: u8, body: &[&[u8]]) -> Vec<u8> {
        [&[0x53, 0xb0, 1, kind][..], &body.concat()].concat()
    }

    fn entry(node: NodeId, newest: u64) -> Vec<u8> {
        let mut out = Vec::new();
        write_entry(&mut out, node, beat(1, 1));
        let at = out.len() - 8;
        out[at..].copy_from_slice(&newest.to_le_bytes());
        out
    }

    fn block(kind: u8, bytes: &[u8]) -> Vec<u8> {
        let length = u16::try_from(bytes.len()).unwrap();
        [&[kind][..], &length.to_le_bytes(), bytes].concat()
    }

    #[test]
    fn output_round_trips_and_keeps_only_latest_generation() {
        let entries = [(node(1), 7, 3), (node(2), 1, 1), (node(1), 6, 900)];
        let filtered = filter_message(&syn(&entries), CLUSTER, |_, beat| Some(beat)).unwrap();
        let mut kept = read(&filtered.message).unwrap();
        kept.sort_by_key(|(_, beat)| beat.generation);
        assert_eq!(kept, [(node(2), beat(1, 1)), (node(1), beat(7, 3))]);
        assert_eq!(filtered.dropped, 0);
    }

    #[test]
    fn callback_can_drop_and_modify_entries() {
        let message = syn(&[(node(1), 1, 10), (node(2), 1, 10)]);
        let filtered = filter_message(&message, CLUSTER, |id, _| (id == node(1)).then_some(beat(1, 5))).unwrap();
        assert_eq!(filtered.dropped, 1);
        assert_eq!(read(&filtered.message).unwrap(), [(node(1), beat(1, 5))]);
    }

    #[test]
    fn entries_with_mismatched_address_are_dropped() {
        let mut stolen = entry(node(1), 0);
        let at = stolen.len() - 24 - 2 - 1;
        stolen[at] ^= 1;
        let body = [block(PLAIN, &stolen), block(PLAIN, &entry(node(2), 0)), vec![END]].concat();
        let mut id = Vec::new();
        write_string(&mut id, CLUSTER);
        let filtered = filter_message(&message(SYN, &[&body, &id]), CLUSTER, |_, beat| Some(beat)).unwrap();
        assert_eq!(filtered.dropped, 1);
        assert_eq!(read(&filtered.message).unwrap(), [(node(2), beat(1, 1))]);
    }

    #[test]
    fn message_is_rejected_if_malformed_from_another_cluster_or_with_key_values() {
        let mut id = Vec::new();
        write_string(&mut id, "another");
        let whole = syn(&[(node(1), 1, 1)]);
        let bad = [
            (message(SYN, &[&[END], &id]), InvalidGossip::OtherCluster),
            (message(ACK, &[&block(PLAIN, b"keys"), &[END]]), InvalidGossip::Keys),
            (
                message(SYN_ACK, &[&[END], &block(PLAIN, b"keys"), &[END]]),
                InvalidGossip::Keys,
            ),
            (
                message(SYN_ACK, &[&block(PLAIN, &entry(node(1), 9)), &[END, END]]),
                InvalidGossip::Keys,
            ),
            (message(ACK, &[&[END, END]]), InvalidGossip::Malformed),
            (message(ACK, &[&block(9, b""), &[END]]), InvalidGossip::Malformed),
            (
                message(SYN_ACK, &[&block(COMPRESSED, b"no zstd"), &[END, END]]),
                InvalidGossip::Malformed,
            ),
            (message(3, &[]), InvalidGossip::Malformed),
            ([&whole[..], &[0]].concat(), InvalidGossip::Malformed),
            (whole[..whole.len() - 1].to_vec(), InvalidGossip::Malformed),
            (Vec::new(), InvalidGossip::Malformed),
        ];
        for (message, poison) in bad {
            assert_eq!(read(&message), Err(poison), "{message:?}");
        }
        assert_eq!(read(&message(ACK, &[&[END]])), Ok(Vec::new()));
        assert_eq!(read(&message(SYN_ACK, &[&[END, END]])), Ok(Vec::new()));
    }

    #[test]
    fn decompression_bomb_is_rejected() {
        let bomb = zstd::bulk::compress(&[0; BLOCK_MAX], 19).unwrap();
        let blocks = block(COMPRESSED, &bomb).repeat(GOSSIP_MAX / (bomb.len() + 3) - 1);
        assert!(blocks.len() > 40_000 && blocks.len() < GOSSIP_MAX);
        assert_eq!(read(&message(ACK, &[&blocks, &[END]])), Err(InvalidGossip::TooLarge));
    }

    #[test]
    fn output_fits_size_limit_and_largest_cluster() {
        let ids = |n: usize| {
            NodeId::of_key(&{
                let mut key = [0; 32];
                key[..8].copy_from_slice(&n.to_le_bytes());
                key
            })
        };
        let all: Vec<_> = (0..1_500).map(|n| (ids(n), beat(u64::MAX, u64::MAX))).collect();
        let mut plain = Vec::new();
        all.iter().for_each(|(id, beat)| write_entry(&mut plain, *id, *beat));
        let blocks: Vec<u8> = plain
            .chunks(16_384)
            .flat_map(|chunk| block(COMPRESSED, &zstd::bulk::compress(chunk, 0).unwrap()))
            .collect();
        let filtered = filter_message(&message(SYN_ACK, &[&blocks, &[END, END]]), CLUSTER, |_, beat| {
            Some(beat)
        })
        .unwrap();
        assert!(filtered.message.len() <= GOSSIP_MAX);
        assert_eq!(read(&filtered.message).unwrap().len(), ENTRIES_MAX);
        const { assert!(ENTRIES_MAX > 800) };
    }
}
