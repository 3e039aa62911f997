//! Asks a network's forwarders, from the host's own address. Only the question is passed on, never the client's bytes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use overlay::object::services::Forwarder;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

/// Shorter than the five seconds that stub resolvers wait.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The head start of each forwarder over the next.
const STAGGER: Duration = Duration::from_millis(400);

/// Appends the first usable answer to the response. Without forwarders, asks the host's name servers.
pub(super) async fn resolve(query: Query, forwarders: &[Forwarder], response: &mut Message) {
    let forwarders = match forwarders {
        [] => &name_servers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()),
        given => given,
    };
    if forwarders.is_empty() {
        return;
    }
    let mut request = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    request.metadata.recursion_desired = true;
    request.metadata.checking_disabled = response.metadata.checking_disabled;
    request.edns.clone_from(&response.edns);
    let request = &*request.add_query(query);
    let attempts = (0..).zip(forwarders).map(|(position, forwarder)| {
        Box::pin(async move {
            if position > 0 {
                sleep(STAGGER * position).await;
            }
            let usable = |reply: &Message| {
                matches!(
                    reply.metadata.response_code,
                    ResponseCode::NoError | ResponseCode::NXDomain
                )
            };
            exchange(request, forwarder.address()).await.filter(usable).ok_or(())
        })
    });
    if let Ok(Ok((reply, _))) = timeout(TIMEOUT, futures::future::select_ok(attempts)).await {
        response.metadata.response_code = reply.metadata.response_code;
        response.answers.extend(reply.answers);
        response.authorities = reply.authorities;
        response.additionals = reply.additionals;
    }
}

fn name_servers(resolv_conf: &str) -> Vec<Forwarder> {
    let listed = resolv_conf
        .lines()
        .filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    listed
        .filter_map(|server| server.to_owned().try_into().ok())
        .take(3)
        .collect()
}

/// Asks over UDP from a fresh port (RFC 5452), and over TCP if the reply is truncated.
async fn exchange(request: &Message, server: SocketAddr) -> Option<Message> {
    let parse = |bytes: &[u8]| {
        Message::from_vec(bytes).ok().filter(|it| {
            it.metadata.id == request.metadata.id
                && it.metadata.message_type == MessageType::Response
                && it.queries == request.queries
        })
    };
    let (bytes, mut buffer) = (request.to_vec().ok()?, vec![0; 4096]);
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(server).await.ok()?;
    socket.send(&bytes).await.ok()?;
    loop {
        let length = socket.recv(&mut buffer).await.ok()?;
        match parse(&buffer[..length]) {
            Some(reply) if reply.metadata.truncation => break,
            Some(reply) => return Some(reply),
            None => {}
        }
    }
    drop(socket);
    let mut stream = TcpStream::connect(server).await.ok()?;
    stream.write_all(&super::framed(&bytes)).await.ok()?;
    buffer.resize(stream.read_u16().await.ok()?.into(), 0);
    stream.read_exact(&mut buffer).await.ok()?;
    parse(&buffer)
}

#[cfg(test)]
mod tests {
    #[test]
    fn name_servers_are_read_from_resolv_conf() {
        let servers = super::name_servers(
            "# nameserver 192.0.2.1\nsearch lan\nnameserver\t192.0.2.2 # first\nnameserver 2001:db8::1\n",
        );
        assert_eq!(
            Vec::from_iter(servers.into_iter().map(String::from)),
            ["192.0.2.2", "2001:db8::1"]
        );
    }
}
