//! Starts and configures a userspace WireGuard implementation, such as `wireguard-go`, through the standard interface
//! (<https://www.wireguard.com/xplatform/>).

use std::fmt::Write as _;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Once;
use std::time::Duration;

use data_encoding::HEXLOWER;
use ipnet::IpNet;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{PassCred, RcvBufForce};
use overlay::view::keys::PublicKey;
use rtnetlink::LinkUnspec;
use rtnetlink::packet_route::link::LinkAttribute;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Interest};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::plan::{Configuration, KEEPALIVE, PeerState, PeerUpdate, Update};
use crate::error::Error;
use crate::sys::foreign_sockets;
use crate::sys::netlink::{Link, Netlink};

/// Where all implementations have their control sockets.
pub(super) const SOCKETS: &str = "/var/run/wireguard";
const TIMEOUT: Duration = Duration::from_secs(5);
/// The kernel's module has no queues that could overflow while a process waits for a CPU. These two hold a burst that long.
const RECEIVE_BUFFER_BYTES: usize = 8 << 20;
const TUN_QUEUE_PACKETS: u32 = 8192;
const START_POLL: Duration = Duration::from_millis(10);

fn socket(name: &str) -> PathBuf {
    Path::new(SOCKETS).join(name).with_extension("sock")
}

/// Runs `program NAME`, which detaches itself, and returns its TUN device in the host's namespace.
pub(super) async fn start(program: &Path, name: &str, mtu: u32, host: &Netlink) -> Result<Link, Error> {
    // An earlier process exits when it loses its device or its socket.
    if let Some(link) = host.link_named(name).await? {
        host.delete(&link).await?;
    }
    let _ = std::fs::remove_file(socket(name));
    let started = async {
        let mut command = Command::new(program);
        command
            .arg(name)
            .env_remove("NOTIFY_SOCKET")
            .process_group(0)
            .kill_on_drop(true);
        let status = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let status = status.status().await?;
        if !status.success() {
            return Err(io::Error::other(status.to_string()));
        }
        while UnixStream::connect(socket(name)).await.is_err() {
            sleep(START_POLL).await;
        }
        Ok(())
    };
    limited(started).await.map_err(|source| Error::Encryption {
        problem: format!(
            "cannot start {}: install it, or correct `userspace` under [encryption] and restart fabric-node",
            program.display()
        ),
        source: Some(source),
    })?;
    let link = host.link_named(name).await?;
    let link = link.ok_or_else(|| Error::encryption(format!("{} has not created {name}", program.display())))?;
    // The program pads packets up to this MTU, and learns of it only while the device is in its own namespace.
    let message = LinkUnspec::new_with_ifindex(link.ifindex)
        .mtu(mtu)
        .append_attribute(LinkAttribute::TxQueueLen(TUN_QUEUE_PACKETS))
        .build();
    host.change(message, format!("set the MTU of {name}")).await?;
    read(name).await.map(|_| link)
}

pub(super) async fn read(name: &str) -> Result<Configuration, Error> {
    exchange(name, "get=1\n").await.map(|lines| parse(&lines))
}

pub(super) async fn write(name: &str, update: &Update) -> Result<(), Error> {
    let mut request = "set=1\n".to_owned();
    let mut line = |key: &str, value: &dyn std::fmt::Display| _ = writeln!(request, "{key}={value}");
    if let Some(private) = &update.private {
        line("private_key", &HEXLOWER.encode(private.expose()));
        line("replace_peers", &true);
    }
    update.port.inspect(|port| line("listen_port", port));
    for (public, change) in &update.peers {
        line("public_key", &HEXLOWER.encode(&public.0));
        match change {
            PeerUpdate::Remove => line("remove", &true),
            PeerUpdate::Endpoint(endpoint) => line("endpoint", endpoint),
            PeerUpdate::Set(endpoint) => {
                line("endpoint", endpoint);
                line("replace_allowed_ips", &true);
                line("allowed_ip", &IpNet::from(endpoint.ip()));
                line("persistent_keepalive_interval", &KEEPALIVE);
            }
        }
    }
    exchange(name, &request).await.map(drop)
}

/// Debian 12's `wireguard-go` keeps the default size of its UDP sockets, and opens new ones whenever its device comes up.
fn enlarge_buffers(pid: i32) {
    static WARNING: Once = Once::new();
    let enlarge = |socket| Ok(setsockopt(&socket, RcvBufForce, &RECEIVE_BUFFER_BYTES)?);
    if let Err(error) = foreign_sockets::datagram_sockets(pid).and_then(|all| all.into_iter().try_for_each(enlarge)) {
        WARNING.call_once(|| tracing::warn!(%error, "cannot enlarge the socket buffers of the userspace WireGuard"));
    }
}

/// Sends a request, and returns the lines of a successful reply.
async fn exchange(name: &str, request: &str) -> Result<Vec<String>, Error> {
    let exchanged = async {
        let mut stream = UnixStream::connect(socket(name)).await?;
        setsockopt(&stream, PassCred, &true)?;
        stream.write_all(format!("{request}\n").as_bytes()).await?;
        let peek = || foreign_sockets::sender(stream.as_raw_fd());
        enlarge_buffers(stream.async_io(Interest::READABLE, peek).await?);
        let (mut reply, mut lines) = (BufReader::new(stream).lines(), Vec::new());
        while let Some(line) = reply.next_line().await? {
            match line.strip_prefix("errno=").map(str::parse::<i32>) {
                Some(Ok(0)) => return Ok(lines),
                Some(errno) => return Err(io::Error::from_raw_os_error(errno.map_or(0, i32::abs))),
                None => lines.push(line),
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    };
    limited(exchanged)
        .await
        .map_err(Error::file("configure WireGuard through", socket(name)))
}

async fn limited<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(TIMEOUT, work).await?
}

fn parse(lines: &[String]) -> Configuration {
    let decode = |text: &str| <[u8; 32]>::try_from(HEXLOWER.decode(text.as_bytes()).ok()?).ok();
    let (mut device, mut peers) = (Configuration::default(), Vec::<(PublicKey, PeerState)>::new());
    for (key, value) in lines.iter().filter_map(|line| line.split_once('=')) {
        match (key, peers.last_mut()) {
            ("private_key", _) => device.private = decode(value).map(Into::into),
            ("listen_port", _) => device.port = value.parse().unwrap_or_default(),
            ("public_key", _) => peers.extend(decode(value).map(|it| (PublicKey(it), PeerState::default()))),
            ("allowed_ip", Some((_, peer))) => peer.allowed.extend(value.parse::<IpNet>()),
            ("persistent_keepalive_interval", Some((_, peer))) => peer.keepalive = value.parse().unwrap_or_default(),
            ("last_handshake_time_sec", Some((_, peer))) if value != "0" => {
                peer.handshake = value.parse().ok().map(Duration::from_secs);
            }
            _ => {}
        }
    }
    device.peers = peers.into_iter().collect();
    device
}
