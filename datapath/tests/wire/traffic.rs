//! Sends UDP and TCP traffic between real network stacks and checks that it arrives intact.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd as _;
use std::thread;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::identity::Identity;
use crate::rig::namespace::{DEADLINE, Namespace};

/// Bytes per TCP stream: enough for many GSO packets.
pub(crate) const STREAM: usize = 2 << 20;

/// Sends a datagram of `size` bytes and gets it back.
pub(crate) fn echoes(client: &Namespace, server: &Namespace, address: IpAddr, size: usize) {
    echo_sizes(client, server, address, [size]);
}

/// Sends a datagram of each size and gets each back.
pub(crate) fn echo_sizes(
    client: &Namespace,
    server: &Namespace,
    address: IpAddr,
    sizes: impl IntoIterator<Item = usize> + Send,
) {
    let socket = server.enter(|| UdpSocket::bind(SocketAddr::new(address, 0)).expect("bind"));
    let to = socket.local_addr().expect("local address");
    socket.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
    let sizes: Vec<usize> = sizes.into_iter().collect();
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut buffer = vec![0; 65536];
            for size in &sizes {
                let (length, from) = socket
                    .recv_from(&mut buffer)
                    .unwrap_or_else(|error| panic!("{address}: request of {size} bytes: {error}"));
                socket.send_to(&buffer[..length], from).expect("send the reply");
            }
        });
        client.enter(|| {
            let any: IpAddr = if address.is_ipv4() {
                [0; 4].into()
            } else {
                [0; 16].into()
            };
            let socket = UdpSocket::bind(SocketAddr::new(any, 0)).expect("bind");
            socket.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
            let mut answer = vec![0; 65536];
            for size in &sizes {
                let question: Vec<u8> = (0..*size).map(|byte| (byte ^ size) as u8).collect();
                socket.send_to(&question, to).expect("send");
                let length = socket
                    .recv(&mut answer)
                    .unwrap_or_else(|error| panic!("{address}: reply of {size} bytes: {error}"));
                assert!(
                    answer[..length] == question,
                    "{address}: the echo of {size} bytes differs"
                );
            }
        });
    });
}

/// Sends a TCP stream of `STREAM` bytes and checks that it arrives intact.
pub(crate) fn streams(client: &Namespace, server: &Namespace, address: IpAddr) {
    streams_bytes(client, server, address, STREAM);
}

/// Sends a TCP stream of `bytes` bytes and checks that it arrives intact.
pub(crate) fn streams_bytes(client: &Namespace, server: &Namespace, address: IpAddr, bytes: usize) {
    let listener = server.enter(|| TcpListener::bind(SocketAddr::new(address, 0)).expect("bind"));
    let to = listener.local_addr().expect("local address");
    let sent: Vec<u8> = (0..bytes).map(|byte| (byte >> 16 ^ byte >> 8 ^ byte) as u8).collect();
    thread::scope(|scope| {
        let receiver = scope.spawn(|| received(&listener));
        client.enter(|| {
            let mut stream = TcpStream::connect_timeout(&to, DEADLINE).expect("connect");
            stream.set_write_timeout(Some(DEADLINE)).expect("nonzero timeout");
            stream.write_all(&sent).expect("send");
        });
        let received = receiver.join().expect("thread panicked");
        assert_eq!(received.len(), sent.len(), "{address}: the stream's length differs");
        assert!(received == sent, "{address}: the stream's content differs");
    });
}

/// Accepts a connection and reads it to the end.
pub(crate) fn received(listener: &TcpListener) -> Vec<u8> {
    let mut ready = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
    let timeout = PollTimeout::try_from(DEADLINE).expect("timeout in range");
    assert_eq!(poll(&mut ready, timeout), Ok(1), "the connection arrives");
    let (mut stream, _) = listener.accept().expect("accept");
    stream.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
    let mut received = Vec::new();
    stream.read_to_end(&mut received).expect("the stream arrives");
    received
}

/// Sends datagrams of several sizes and a TCP stream to each address of `identity`.
pub(crate) fn exchange(what: &str, client: &Namespace, server: &Namespace, identity: Identity) {
    for address in identity.addresses() {
        println!("{what}: {address}");
        // The shortest packets need padding on kernels without `BPF_F_ADJ_ROOM_DECAP_L3_*`. The longest are fragmented.
        echo_sizes(client, server, address, [100, 1, 5000]);
        streams(client, server, address);
    }
}
