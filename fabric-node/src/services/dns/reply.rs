//! Parses a forwarder's reply. Record data stays opaque, so that records which `hickory-proto` would reject pass
//! unchanged.

use hickory_proto::op::{Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::NULL;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder, BinEncodable as _, Restrict};

/// Returns `None` unless the bytes are a reply to this request. A corrupt reply becomes a SERVFAIL, and a truncated one
/// keeps its complete records.
pub(crate) fn parse(request: &Message, bytes: &[u8]) -> Option<Message> {
    let mut decoder = BinDecoder::new(bytes);
    let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
    let has_question = match counts.queries {
        // Errors and truncated replies may omit the question.
        0 => metadata.truncation || !matches!(metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain),
        1 => Query::read(&mut decoder).is_ok_and(|query| request.queries == [query]),
        _ => false,
    };
    if metadata.id != request.metadata.id || metadata.message_type != MessageType::Response || !has_question {
        return None;
    }
    let mut reply = Message::response(metadata.id, OpCode::Query);
    reply.metadata = metadata;
    let sections = [
        (counts.answers, &mut reply.answers),
        (counts.authorities, &mut reply.authorities),
        (counts.additionals, &mut reply.additionals),
    ];
    for (index, (count, section)) in sections.into_iter().enumerate() {
        section.extend((0..count).map_while(|_| record(&mut decoder)));
        if section.len() < count.into() {
            if index == 0 && !metadata.truncation {
                reply.metadata.response_code = ResponseCode::ServFail;
            }
            break;
        }
    }
    for section in [&mut reply.answers, &mut reply.authorities, &mut reply.additionals] {
        section.retain(|it| !matches!(it.record_type(), RecordType::OPT | RecordType::TSIG));
    }
    Some(reply)
}

fn record(decoder: &mut BinDecoder<'_>) -> Option<Record> {
    let (name, code) = (Name::read(decoder).ok()?, RecordType::read(decoder).ok()?);
    let (class, ttl) = (
        decoder.read_u16().ok()?.unverified(),
        decoder.read_u32().ok()?.unverified(),
    );
    let length = decoder.read_u16().ok()?.unverified();
    let (end, mut data) = (decoder.index() + usize::from(length), Vec::new());
    // Compressed names point into the original message, so they are expanded (RFC 3597 section 4).
    let (prefix, names) = match u16::from(code) {
        3 | 4 | 7..=9 | 39 => (0, 1), // MD, MF, MB, MG, MR, DNAME
        14 | 17 => (0, 2),            // MINFO, RP
        18 | 21 => (2, 1),            // AFSDB, RT
        33 => (6, 1),                 // SRV
        _ => (0, 0),
    };
    let typed = matches!(
        code,
        RecordType::NS | RecordType::CNAME | RecordType::PTR | RecordType::MX | RecordType::SOA | RecordType::NAPTR
    );
    let rdata = if typed {
        // These are compressed again when they are written.
        RData::read(decoder, code, Restrict::new(length)).ok()?
    } else {
        data.extend(decoder.read_slice(prefix).ok()?.unverified());
        for _ in 0..names {
            data.extend(Name::read(decoder).ok()?.to_bytes().ok()?);
        }
        data.extend(decoder.read_slice(end.checked_sub(decoder.index())?).ok()?.unverified());
        RData::Unknown {
            code,
            rdata: if data.is_empty() { NULL::new() } else { NULL::with(data) },
        }
    };
    let mut record = Record::from_rdata(name, ttl, rdata);
    record.dns_class = class.into();
    Some(record)
}
