//! An open TCP connection or UDP flow that stays idle until a test makes one end send.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::{Result, ensure};
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::netns::inside;
use fabric_tests::sandbox::lacks;
use fabric_tests::vm::Vm;

use super::output;

#[derive(Debug, Clone, Copy)]
pub(super) enum Side {
    Client,
    Server,
}

impl Side {
    pub(super) const BOTH: [Self; 2] = [Self::Client, Self::Server];

    pub(super) fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

pub(super) struct Session {
    pub(super) name: String,
    pub(super) client_port: u16,
    sockets: [File; 2],
    /// Each message is a different byte, so a late duplicate is not mistaken for a later message.
    next: AtomicU8,
}

impl Session {
    pub(super) fn tcp(client: &Vm<'_>, server: &Vm<'_>, address: SocketAddr) -> Result<Self> {
        let listener = inside(&server.netns.name, || Ok(TcpListener::bind(address)?))?;
        let near = inside(&client.netns.name, || {
            Ok(TcpStream::connect_timeout(&address, DEADLINE)?)
        })?;
        let (far, source) = eventually("accept", || {
            listener.set_nonblocking(true)?;
            Ok(listener.accept()?)
        })?;
        for stream in [&near, &far] {
            stream.set_nonblocking(true)?;
            stream.set_nodelay(true)?;
        }
        Self::open(format!("TCP to {address}"), source.port(), [near.into(), far.into()])
    }

    pub(super) fn udp(client: &Vm<'_>, server: &Vm<'_>, address: SocketAddr) -> Result<Self> {
        let near = client.udp(client.nic.frame_addresses(address.ip()).ip, 0)?;
        let far = server.udp(address.ip(), address.port())?;
        for (socket, peer) in [(&near, &far), (&far, &near)] {
            socket.connect(peer.local_addr()?)?;
            socket.set_nonblocking(true)?;
        }
        Self::open(
            format!("UDP to {address}"),
            near.local_addr()?.port(),
            [near.into(), far.into()],
        )
    }

    fn open(name: String, client_port: u16, sockets: [OwnedFd; 2]) -> Result<Self> {
        let session = Self {
            name,
            client_port,
            sockets: sockets.map(File::from),
            next: AtomicU8::new(0),
        };
        session.exchange(Side::Client)?;
        Ok(session)
    }

    /// One side repeats a message until it arrives. Only then does the other side reply.
    pub(super) fn exchange(&self, first: Side) -> Result<()> {
        for side in [first, first.other()] {
            let mut sent = Vec::new();
            eventually(
                format!("{}, {first:?} first: data from the {side:?}", self.name),
                || {
                    sent.push(self.send(side)?);
                    ensure!(self.received(side.other(), &sent), "nothing arrived");
                    Ok(())
                },
            )?;
        }
        Ok(())
    }

    pub(super) fn send(&self, side: Side) -> Result<u8> {
        let message = self.next.fetch_add(1, Ordering::Relaxed);
        (&self.sockets[side as usize]).write_all(&[message])?;
        Ok(message)
    }

    /// Whether any of these messages has arrived.
    pub(super) fn received(&self, side: Side, messages: &[u8]) -> bool {
        let mut byte = [0];
        while (&self.sockets[side as usize]).read_exact(&mut byte).is_ok() {
            if messages.contains(&byte[0]) {
                return true;
            }
        }
        false
    }
}

/// Waits until all TCP data is acknowledged, so that a delayed ACK cannot be the next packet of a connection.
pub(super) fn settle(server: &Vm<'_>, client: &Vm<'_>) -> Result<()> {
    eventually("all data is acknowledged", || {
        [server, client]
            .iter()
            .try_for_each(|vm| lacks(&output(&vm.netns, "ss", "-Htni")?, &["unacked"]))
    })
}
