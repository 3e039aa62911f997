//! An HTTP and UDP server that replies with its name and the client's address, and its clients.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread;

use anyhow::{Context as _, Result};
use fabric_tests::deadline::DEADLINE;
use fabric_tests::netns::{Netns, inside, output};
use fabric_tests::sandbox::Sandbox;
use fabric_tests::vm::READ_TIMEOUT;

pub(super) const PORT: u16 = 8080;

/// Clients may store files below `/files`. `/healthz` fails while `/files/sick` exists.
const NGINX: &str = r#"
daemon off;
master_process off;
error_log stderr notice;
events { worker_connections 4096; }
http {
    access_log off;
    client_max_body_size 8m;
    keepalive_requests 1000000;
    keepalive_timeout 1h;
    server {
        listen [::]:8080;
        listen 8080;
        root /var/lib/nginx;
        location = / { return 200 "NAME $remote_addr"; }
        location = /healthz { if (-f $document_root/files/sick) { return 503; } return 200; }
        location /files { dav_methods PUT DELETE; }
    }
}"#;

pub(super) struct Server {
    _nginx: Sandbox,
    _udp: Arc<UdpSocket>,
}

impl Server {
    pub(super) fn start(netns: &Netns, name: &str) -> Result<Self> {
        let files = [("nginx/nginx.conf", &*NGINX.replace("NAME", name))];
        let nginx = Sandbox::start(&netns.name, &files, "mkdir -p /var/lib/nginx/files; nginx")?;
        let udp = Arc::new(bind(netns, PORT)?);
        let (weak, name) = (Arc::downgrade(&udp), name.to_owned());
        thread::spawn(move || {
            while let Some(socket) = weak.upgrade() {
                if let Ok((_, client)) = socket.recv_from(&mut [0]) {
                    // The client notices a missing reply.
                    let _ = socket.send_to(format!("{name} {}", client.ip().to_canonical()).as_bytes(), client);
                }
            }
        });
        nginx.logs(&["event method"])?;
        Ok(Self {
            _nginx: nginx,
            _udp: udp,
        })
    }
}

/// Runs curl. Further options may follow the path.
pub(super) fn curl(from: &Netns, to: impl Into<SocketAddr>, path: &str) -> Result<String> {
    output(
        &from.name,
        &format!("curl -q -fgsS --noproxy * --max-time 20 http://{}{path}", to.into()),
    )
}

/// A UDP socket for both address families.
pub(super) fn bind(netns: &Netns, port: u16) -> Result<UdpSocket> {
    let socket = inside(&netns.name, || Ok(UdpSocket::bind((IpAddr::from([0_u8; 16]), port))?))?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok(socket)
}

/// A connected UDP socket, which accepts replies from that address only.
pub(super) fn udp(from: &Netns, to: impl Into<SocketAddr>) -> Result<UdpSocket> {
    let socket = bind(from, 0)?;
    socket.connect(to.into())?;
    Ok(socket)
}

/// Like [`query`], for a datagram that must not be lost: it waits for the reply until the deadline.
pub(super) fn must_query(socket: &UdpSocket) -> Result<String> {
    socket.set_read_timeout(Some(DEADLINE))?;
    query(socket)
}

/// Sends one datagram and returns the reply. Its timeout is short, so poll with it.
pub(super) fn query(socket: &UdpSocket) -> Result<String> {
    let mut reply = [0; 128];
    socket.send(b"?")?;
    let length = socket
        .recv(&mut reply)
        .with_context(|| format!("no reply on {socket:?}"))?;
    Ok(String::from_utf8_lossy(&reply[..length]).into_owned())
}
