//! Netlink dumps.

use std::io;

use futures::StreamExt as _;
use rtnetlink::packet_core::{
    Emitable as _, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader, NetlinkMessage,
    NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage as Message;
use rtnetlink::sys::Socket;
use rtnetlink::{Error, Handle};

const ATTEMPTS: usize = 4;

/// Dumps a table. An interrupted dump may lack unrelated entries, so it is repeated. If every attempt is interrupted,
/// the result has the entries of all attempts, oldest first; the notifications of the changes then cause another dump.
pub(super) async fn dump(handle: &Handle, query: Message) -> Result<Vec<Message>, Error> {
    let mut request = NetlinkMessage::from(query);
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    let mut entries = Vec::new();
    for _ in 0..ATTEMPTS {
        let replies = handle.clone().request(request.clone())?.collect().await;
        if merge(&mut entries, replies)? {
            break;
        }
    }
    Ok(entries)
}

/// Dumps a table for which `rtnetlink` has no message type, and returns the payloads. The request has `length` zero bytes.
/// It does not block, because the kernel writes each part of a dump while the previous one is read.
pub(super) fn raw_dump(
    protocol: i32,
    (request_type, length): (u16, usize),
    reply_type: u16,
) -> io::Result<Vec<Vec<u8>>> {
    let mut header = NetlinkHeader::default();
    let mut request = vec![0; header.buffer_len() + length];
    header.length = request.len() as u32;
    (header.message_type, header.flags) = (request_type, NLM_F_REQUEST | NLM_F_DUMP);
    header.emit(&mut request);
    let socket = Socket::new(protocol as isize)?;
    socket.send(&request, 0)?;
    let mut payloads = Vec::new();
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = &datagram[..];
        while !rest.is_empty() {
            let message = NetlinkBuffer::new_checked(&rest).map_err(io::Error::other)?;
            if message.message_type() != reply_type {
                return Ok(payloads);
            }
            payloads.push(message.payload().to_vec());
            let length = (message.length() as usize).next_multiple_of(4);
            rest = rest.get(length..).unwrap_or_default();
        }
    }
}

/// Adds the replies of one attempt, and returns whether it was complete.
fn merge(entries: &mut Vec<Message>, replies: Vec<NetlinkMessage<Message>>) -> Result<bool, Error> {
    let is_complete = replies.iter().all(|reply| reply.header.flags & NLM_F_DUMP_INTR == 0);
    if is_complete {
        entries.clear();
    }
    for reply in replies {
        match reply.payload {
            NetlinkPayload::InnerMessage(entry) => entries.push(entry),
            NetlinkPayload::Error(error) => return Err(Error::NetlinkError(error)),
            _ => return Err(Error::RequestFailed),
        }
    }
    Ok(is_complete)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_dumps_accumulate_until_one_is_complete() {
        let mut entries = Vec::new();
        for (flags, is_complete, count) in [(NLM_F_DUMP_INTR, false, 1), (NLM_F_DUMP_INTR, false, 2), (0, true, 1)] {
            let mut reply = NetlinkMessage::from(Message::NewLink(Default::default()));
            reply.header.flags = flags;
            assert_eq!(merge(&mut entries, vec![reply]).expect("no error"), is_complete);
            assert_eq!(entries.len(), count);
        }
    }
}
