//! Netlink dumps.

use std::io;

use futures::{Stream, StreamExt as _, TryStreamExt as _, future};
use rtnetlink::Error;
use rtnetlink::packet_core::{
    Emitable as _, ErrorMessage, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader,
    NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::RouteNetlinkMessage as Message;
use rtnetlink::packet_route::address::AddressMessage;
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::proto::NetlinkProtoError;
use rtnetlink::sys::{Socket, SocketAddr};
use tracing::debug;

use super::netlink::Netlink;

const ATTEMPTS: usize = 4;

type Reply = NetlinkMessage<Message>;

impl Netlink {
    /// Dumps a table. An interrupted dump may lack unrelated entries, so it is repeated. If every attempt is interrupted,
    /// the result has the entries of all attempts, oldest first; the notifications of the changes then cause another dump.
    pub(super) async fn dump(&self, query: Message) -> Result<Vec<Message>, Error> {
        let mut entries = Vec::new();
        for _ in 0..ATTEMPTS {
            if merge(&mut entries, self.replies(query.clone()).try_collect().await?)? {
                break;
            }
        }
        Ok(entries)
    }

    /// The routes of all tables, from one dump.
    pub(crate) fn dump_routes(&self, family: AddressFamily) -> impl Stream<Item = Result<RouteMessage, Error>> {
        let mut query = RouteMessage::default();
        query.header.address_family = family;
        self.replies(Message::GetRoute(query)).try_filter_map(move |reply| {
            future::ready(entry(reply).map(|entry| match entry {
                // The kernel dumps all families if it lacks the requested one.
                Some(Message::NewRoute(route)) if route.header.address_family == family => Some(route),
                _ => None,
            }))
        })
    }

    /// The addresses of all interfaces, from one dump.
    pub(crate) fn dump_addresses(&self) -> impl Stream<Item = Result<AddressMessage, Error>> {
        let replies = self.replies(Message::GetAddress(AddressMessage::default()));
        replies.try_filter_map(|reply| {
            future::ready(entry(reply).map(|entry| match entry {
                Some(Message::NewAddress(address)) => Some(address),
                _ => None,
            }))
        })
    }

    /// Skips entries that cannot be decoded, so that another program's unusual interface or route does not hide the rest.
    fn replies(&self, query: Message) -> impl Stream<Item = Result<Reply, Error>> {
        let mut request = NetlinkMessage::from(query);
        request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
        let replies = future::ready(self.dumps.request(request, SocketAddr::new(0, 0)));
        future::TryFutureExt::try_flatten_stream(replies).filter_map(|reply| {
            future::ready(match reply {
                Err(NetlinkProtoError::MalformedMessage { error, .. }) => {
                    debug!(%error, "skipped an entry of a netlink dump");
                    None
                }
                other => Some(other.map_err(Error::NetlinkProtoError)),
            })
        })
    }
}

/// Dumps a table for which `rtnetlink` has no message type, and returns the payloads. The request has `length` zero bytes.
/// It does not block, because the kernel writes each part of a dump while the previous one is read.
pub(super) fn raw_dump(
    protocol: i32,
    (request_type, length): (u16, usize),
    reply_type: u16,
) -> io::Result<Vec<Vec<u8>>> {
    let mut header = NetlinkHeader::default();
    header.length = (NetlinkHeader::LEN + length) as u32;
    (header.message_type, header.flags) = (request_type, NLM_F_REQUEST | NLM_F_DUMP);
    let mut request = Vec::new();
    header.emit(&mut request).map_err(io::Error::other)?;
    request.resize(header.length as usize, 0);
    let socket = Socket::new(protocol)?;
    socket.send(&request, 0)?;
    let mut payloads = Vec::new();
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = &datagram[..];
        while !rest.is_empty() {
            let message = NetlinkBuffer::new(&rest).map_err(io::Error::other)?;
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
fn merge(entries: &mut Vec<Message>, replies: Vec<Reply>) -> Result<bool, Error> {
    let is_complete = replies.iter().all(|reply| reply.header.flags & NLM_F_DUMP_INTR == 0);
    if is_complete {
        entries.clear();
    }
    for reply in replies {
        entries.extend(entry(reply)?);
    }
    Ok(is_complete)
}

/// The entry in a reply; `None` at the end of the dump.
fn entry(reply: Reply) -> Result<Option<Message>, Error> {
    match reply.payload {
        NetlinkPayload::InnerMessage(entry) => Ok(Some(entry)),
        NetlinkPayload::Done(done) => match done.code {
            None | Some(0) => Ok(None),
            Some(code) => Err(Error::NetlinkError(ErrorMessage::new(
                code,
                Vec::new(),
                done.extended_ack,
            ))),
        },
        NetlinkPayload::Error(error) => Err(Error::NetlinkError(error)),
        _ => Err(Error::RequestFailed),
    }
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
