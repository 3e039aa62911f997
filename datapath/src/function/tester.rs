//! Runs a function on captured frames, without a datapath.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::{fmt, io};

use aya::maps::{Array, IterableMap as _, MapData};
use datapath_common::abi::{self, Context, Headers};
use datapath_common::connection::{FLAGS, SYN};
use datapath_common::step::{STEP_MIRRORS, STEP_STATEFUL, STEP_WRITES};
use etherparse::{Ethernet2Header, NetSlice, SlicedPacket, TcpHeaderSlice, UdpHeader, ip_number};
use overlay::function::{Config, FunctionManifest};

use super::check::{self, InvalidFunction};
use super::instance::{self, Counters};
use super::verifier::{self, Program};
use crate::lower::steps::function_flags;
use crate::table::tables::{address, ip};

/// Protocol, source and destination.
type Tuple = (u8, SocketAddr, SocketAddr);

/// A function with its own context and flow state. The first sender of each connection counts as the selected endpoint.
pub struct Tester {
    program: Program,
    counters: Counters,
    context: Array<MapData, Context>,
    flags: u32,
    /// The state of each connection, or none once the function is done with it.
    flows: HashMap<Tuple, Option<[u64; 4]>>,
}

/// What a function did with a frame.
#[derive(Debug, Default)]
pub struct TestOutcome {
    /// The packet's addresses, if it is IP.
    pub tuple: Option<Tuple>,
    /// The verdict's name, `skipped` or `failed`.
    pub verdict: &'static str,
    /// Why it failed.
    pub failure: Option<String>,
    /// The DSCP that it set.
    pub dscp: Option<u8>,
    /// The offsets and bytes of its edits.
    pub edits: Vec<(u32, Vec<u8>)>,
    /// The payload of its reply.
    pub reply: Vec<u8>,
}

impl Tester {
    /// Loads a function with all checks that a host makes.
    pub fn load(object: &[u8], manifest: &FunctionManifest, config: &Config) -> Result<Self, InvalidFunction> {
        check::check_portable(object)?;
        let context =
            Array::create(1, 0).map_err(|error| format!("cannot create an eBPF map, which needs root: {error}"))?;
        let (program, counters) = instance::load(object, manifest, config, context.map())?;
        Ok(Self {
            program,
            counters,
            context,
            flags: function_flags(manifest),
            flows: HashMap::new(),
        })
    }

    /// Runs the function on an Ethernet frame.
    pub fn run(&mut self, frame: &[u8]) -> io::Result<TestOutcome> {
        let mut headers = parse(frame).map_err(io::Error::other)?;
        let (source, destination) = (
            (ip(headers.source), headers.ports[0]).into(),
            (ip(headers.destination), headers.ports[1]).into(),
        );
        let (forward, reverse) = (
            (headers.protocol, source, destination),
            (headers.protocol, destination, source),
        );
        let tuple = (headers.ip_version != 0).then_some(forward);
        let reply = tuple.is_some() && self.flows.contains_key(&reverse);
        headers.flags |= if reply { abi::FROM_RESPONDER } else { abi::OUTGOING };
        if u32::from(headers.tcp_flags) & FLAGS == SYN {
            self.flows.remove(&forward);
        }
        let flow = self
            .flows
            .entry(if reply { reverse } else { forward })
            .or_insert(Some([0; 4]));
        let Some(state) = *flow else {
            return Ok(TestOutcome {
                tuple,
                verdict: "skipped",
                ..TestOutcome::default()
            });
        };
        self.context
            .set(
                0,
                Context {
                    headers,
                    state,
                    ..Context::ZERO
                },
                0,
            )
            .map_err(io::Error::other)?;
        let verdict = verifier::run(&self.program, frame)?;
        let context = self.context.get(&0, 0).map_err(io::Error::other)?;
        if !context.is_valid(&headers, verdict, self.flags) {
            return Ok(TestOutcome {
                tuple,
                verdict: "failed",
                failure: Some(failure(&context, &headers, verdict, self.flags)),
                ..TestOutcome::default()
            });
        }
        if self.flags & STEP_STATEFUL != 0 {
            *flow = (verdict != abi::DONE).then_some(context.state);
        }
        Ok(TestOutcome {
            tuple,
            verdict: ["next", "drop", "done", "mirror", "reply"][verdict as usize],
            failure: None,
            dscp: (context.set_dscp != 0).then_some(context.set_dscp as u8 & 0x3f),
            edits: context.edits[..context.edit_count.into()]
                .iter()
                .map(|it| (it.offset, it.bytes[..it.length as usize].into()))
                .collect(),
            reply: if verdict == abi::REPLY {
                context.reply[..context.reply_length as usize].into()
            } else {
                Vec::new()
            },
        })
    }

    /// The function's counters.
    #[must_use]
    pub fn counters(&self) -> BTreeMap<String, u64> {
        self.counters.read()
    }
}

impl fmt::Debug for Tester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tester").finish_non_exhaustive()
    }
}

/// Why [`Context::is_valid`] refuses a function's result.
fn failure(context: &Context, headers: &Headers, verdict: u32, flags: u32) -> String {
    let lacks =
        |action: &str, capability: &str| format!("it {action}, but function.yaml lacks `capabilities: [{capability}]`");
    let edits = context.edits.iter().take(context.edit_count.into());
    let edits = Vec::from_iter(edits.map(|it| format!("{} bytes at {}", it.length, it.offset))).join(", ");
    match verdict {
        abi::MIRROR if flags & STEP_MIRRORS == 0 => lacks("returned MIRROR", "mirror"),
        abi::REPLY if flags & STEP_WRITES == 0 => lacks("returned REPLY", "write"),
        abi::REPLY if context.reply_length as usize > context.reply.len() => {
            format!("its reply exceeds {} bytes", context.reply.len())
        }
        _ if verdict > abi::REPLY => format!("it returned {}, which is no verdict", verdict.cast_signed()),
        _ if flags & STEP_WRITES == 0 => lacks("edited the packet", "write"),
        _ if usize::from(context.edit_count) > context.edits.len() => {
            format!("it made more than {} edits", context.edits.len())
        }
        _ if headers.payload == headers.transport || headers.flags & abi::FRAGMENT != 0 => {
            "it edited a packet that is a fragment, or neither TCP nor UDP".into()
        }
        _ => format!(
            "its edits ({edits}) must lie in the TCP options or the payload, which ends at {}",
            headers.length
        ),
    }
}

fn parse(frame: &[u8]) -> Result<Headers, etherparse::err::packet::SliceError> {
    let (packet, start) = (SlicedPacket::from_ethernet(frame)?, Ethernet2Header::LEN as u16);
    let ether_type = u16::from_be_bytes([frame[12], frame[13]]);
    let mut headers = Headers {
        ether_type,
        length: frame.len() as u32,
        transport: start,
        payload: start,
        endpoint: 1,
        ..Headers::ZERO
    };
    let (source, destination, class, later, payload): (IpAddr, IpAddr, _, _, _) = match &packet.net {
        Some(NetSlice::Ipv4(it)) => {
            let ip = it.header();
            (
                ip.source_addr().into(),
                ip.destination_addr().into(),
                ip.slice()[1],
                ip.fragments_offset().value() != 0,
                it.payload(),
            )
        }
        Some(NetSlice::Ipv6(it)) => {
            let (ip, mut extensions) = (it.header(), it.extensions().clone().into_iter());
            let later = extensions.any(
                |it| matches!(it, etherparse::Ipv6ExtensionSlice::Fragment(it) if it.fragment_offset().value() != 0),
            );
            (
                ip.source_addr().into(),
                ip.destination_addr().into(),
                ip.traffic_class(),
                later,
                it.payload(),
            )
        }
        _ => return Ok(headers),
    };
    let offset = payload.payload.as_ptr().addr() - frame.as_ptr().addr();
    (headers.source, headers.destination, headers.dscp) = (address(source), address(destination), class >> 2);
    (headers.ip_version, headers.protocol) = (if source.is_ipv4() { 4 } else { 6 }, payload.ip_number.0);
    (headers.transport, headers.payload, headers.length) =
        (offset as u16, offset as u16, (offset + payload.payload.len()) as u32);
    headers.flags = if payload.fragmented { abi::FRAGMENT } else { 0 };
    match later {
        true => headers.flags |= abi::LATER_FRAGMENT,
        false => _ = transport(&mut headers, payload.payload),
    }
    Ok(headers)
}

fn transport(headers: &mut Headers, bytes: &[u8]) -> Option<()> {
    let word = |offset| Some(u16::from_be_bytes(*bytes.get(offset..)?.first_chunk()?));
    headers.ports = match headers.protocol.into() {
        ip_number::TCP | ip_number::UDP | etherparse::IpNumber::SCTP => [word(0)?, word(2)?],
        ip_number::ICMP | ip_number::IPV6_ICMP => [word(4)?; 2],
        _ => return None,
    };
    if headers.protocol == ip_number::TCP.0 {
        let tcp = TcpHeaderSlice::from_slice(bytes).ok()?;
        (headers.tcp_flags, headers.tcp_sequence) = (bytes[13], tcp.sequence_number());
        headers.payload += tcp.slice().len() as u16;
    } else if headers.protocol == ip_number::UDP.0 {
        headers.payload += UdpHeader::LEN.min(bytes.len()) as u16;
    }
    Some(())
}
