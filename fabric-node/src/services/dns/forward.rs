//! Queries a network's forwarders from the host's own address. The query is rebuilt, so the client's bytes are never
//! relayed.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use overlay::object::services::Forwarder;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};

use super::reply;
use super::zone::PAYLOAD_MAX;

/// Stub resolvers try twice for five seconds, and accept a late answer to their first query.
const TIMEOUT: Duration = Duration::from_secs(9);
/// The delay before the next forwarder is queried in parallel.
const STAGGER: Duration = Duration::from_millis(400);
const RETRANSMIT: Duration = Duration::from_secs(1);
/// After this, a truncated reply is better than none.
const TCP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a forwarder is queried last after another one has answered before it.
const DEMOTION: Duration = Duration::from_secs(20);

/// When each forwarder last lost the race to one that was started later.
static SLOW: Mutex<BTreeMap<SocketAddr, Instant>> = Mutex::new(BTreeMap::new());

/// Appends the first usable answer to the response. Without forwarders, queries the host's name servers.
pub(super) async fn resolve(query: Query, forwarders: &[Forwarder], response: &mut Message) {
    let servers = match forwarders {
        [] => name_servers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()),
        given => given.iter().map(|it| it.address()).collect(),
    };
    let mut request = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    request.metadata.recursion_desired = true;
    request.metadata.checking_disabled = response.metadata.checking_disabled;
    request
        .edns
        .insert(response.edns.clone().unwrap_or_default())
        .set_max_payload(PAYLOAD_MAX);
    if let Ok(Some(reply)) = timeout(TIMEOUT, race(request.add_query(query), servers)).await {
        response.metadata.response_code = reply.metadata.response_code;
        response.metadata.truncation = reply.metadata.truncation;
        response.answers.extend(reply.answers);
        response.authorities = reply.authorities;
        response.additionals = reply.additionals;
    }
}

/// Queries the forwarders in turn, starting the next whenever one fails or the stagger delay passes. Returns the first
/// usable reply.
async fn race(request: &Message, mut servers: Vec<SocketAddr>) -> Option<Message> {
    servers.sort_by_cached_key(|server| slow_servers().get(server).copied());
    let (mut waiting, mut running, mut silent) = (servers.into_iter(), FuturesUnordered::new(), Vec::new());
    loop {
        if let Some(server) = waiting.next() {
            silent.push(server);
            running.push(async move { (server, query_forwarder(request, server).await) });
        }
        tokio::select! {
            finished = running.next() => match finished? {
                (server, Some(reply)) => {
                    let overtaken = silent.into_iter().take_while(|it| *it != server);
                    slow_servers().extend(overtaken.map(|it| (it, Instant::now())));
                    return Some(reply);
                }
                (server, None) => silent.retain(|it| *it != server),
            },
            () = sleep(STAGGER), if waiting.len() > 0 => {}
        }
    }
}

fn slow_servers() -> MutexGuard<'static, BTreeMap<SocketAddr, Instant>> {
    let mut slow = SLOW.lock().unwrap_or_else(PoisonError::into_inner);
    slow.retain(|_, since| since.elapsed() < DEMOTION);
    slow
}

fn name_servers(resolv_conf: &str) -> Vec<SocketAddr> {
    let listed = resolv_conf
        .lines()
        .filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    let address = |server: &str| match server.split_once('%') {
        Some((address, zone)) => {
            let scope = zone.parse().or_else(|_| nix::net::if_::if_nametoindex(zone)).ok()?;
            Some(SocketAddrV6::new(address.parse().ok()?, 53, 0, scope).into())
        }
        None => Forwarder::try_from(server.to_owned()).ok().map(Forwarder::address),
    };
    listed.filter_map(address).take(3).collect()
}

/// One forwarder's answer, unless it fails or refuses.
async fn query_forwarder(request: &Message, server: SocketAddr) -> Option<Message> {
    let mut request = request.clone();
    let mut reply = over_udp(&request, server).await?;
    if matches!(
        reply.metadata.response_code,
        ResponseCode::FormErr | ResponseCode::NotImp
    ) {
        // The server may not support EDNS (RFC 6891 section 7).
        request.edns = None;
        reply = over_udp(&request, server).await?;
    }
    if reply.metadata.truncation {
        match timeout(TCP_TIMEOUT, over_tcp(&request, server)).await {
            Ok(Some(whole)) => reply = whole,
            _ if reply.answers.is_empty() => return None,
            _ => {}
        }
    }
    matches!(
        reply.metadata.response_code,
        ResponseCode::NoError | ResponseCode::NXDomain
    )
    .then_some(reply)
}

/// Queries from a fresh port (RFC 5452), and retransmits until a reply or an ICMP error arrives.
async fn over_udp(request: &Message, server: SocketAddr) -> Option<Message> {
    let (bytes, mut buffer) = (request.to_vec().ok()?, vec![0; 4096]);
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(server).await.ok()?;
    let mut retransmit = RETRANSMIT;
    loop {
        socket.send(&bytes).await.ok()?;
        let deadline = Instant::now() + retransmit;
        while let Ok(received) = tokio::time::timeout_at(deadline, socket.recv(&mut buffer)).await {
            if let Some(reply) = reply::parse(request, &buffer[..received.ok()?]) {
                return Some(reply);
            }
        }
        retransmit *= 2;
    }
}

async fn over_tcp(request: &Message, server: SocketAddr) -> Option<Message> {
    let mut stream = TcpStream::connect(server).await.ok()?;
    stream.write_all(&super::framed(&request.to_vec().ok()?)).await.ok()?;
    let mut buffer = vec![0; stream.read_u16().await.ok()?.into()];
    stream.read_exact(&mut buffer).await.ok()?;
    reply::parse(request, &buffer)
}

#[cfg(test)]
mod tests {
    #[test]
    fn name_servers_are_read_from_resolv_conf() {
        let servers = super::name_servers(
            "# nameserver 192.0.2.1\nsearch lan\nnameserver\t192.0.2.2 # first\nnameserver 2001:db8::1\nnameserver fe80::1%lo\n",
        );
        assert_eq!(
            Vec::from_iter(servers.iter().map(ToString::to_string)),
            ["192.0.2.2:53", "[2001:db8::1]:53", "[fe80::1%1]:53"]
        );
    }
}
