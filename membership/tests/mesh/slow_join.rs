//! An anchor drops a joining host that is too slow, which happens when either is overloaded. The host must try again.

use std::net::SocketAddr;

use membership::token::Token;
use tokio::net::UdpSocket;

use crate::lab::{DEADLINE, Host};

/// The bit of a QUIC packet's first byte that marks the long header, which only the handshake uses.
const LONG_HEADER: u8 = 0x80;

/// Forwards datagrams, except those of the first attempt that `is_lost` selects once the anchor has replied.
async fn relay(socket: UdpSocket, anchor: SocketAddr, is_lost: fn(&[u8]) -> bool) {
    let (mut first_client, mut client, mut buffer) = (None, None, vec![0; 65536]);
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
        let datagram = &buffer[..length];
        if from == anchor {
            first_client = first_client.or(client);
            socket.send_to(datagram, client.unwrap()).await.unwrap();
        } else if first_client != Some(from) || !is_lost(datagram) {
            client = Some(from);
            socket.send_to(datagram, anchor).await.unwrap();
        }
    }
}

async fn joins_despite(is_lost: fn(&[u8]) -> bool) {
    let (_host, anchor) = Host::start_first("one").await;
    let mut token: Token = anchor.create_token(1, DEADLINE).await.unwrap().parse().unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let seeds = std::mem::replace(&mut token.seeds, vec![socket.local_addr().unwrap()]);
    tokio::spawn(relay(socket, seeds[0], is_lost));
    Host::join_with_token("two", &token.to_string()).await;
}

#[tokio::test]
async fn join_is_repeated_after_a_late_handshake() {
    joins_despite(|_| true).await;
}

#[tokio::test]
async fn join_is_repeated_after_a_late_request() {
    joins_despite(|datagram| datagram[0] & LONG_HEADER == 0).await;
}
