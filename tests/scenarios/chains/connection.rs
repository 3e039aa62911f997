//! Both sockets of a TCP connection or UDP flow from the client to the server.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::netns::{Netns, inside};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::ReceiveTimeout;
use nix::sys::time::TimeVal;

use super::site::{CLIENT, SERVER};

pub(super) struct Connection {
    pub(super) client: Socket,
    pub(super) server: Socket,
}

impl Connection {
    /// One flow of each address family. Nothing is sent yet.
    pub(super) fn udp(client: &Netns, server: &Netns, port: u16) -> Result<Vec<Self>> {
        let open = |ip: IpAddr| {
            let near = inside(&client.name, || {
                Ok(UdpSocket::bind((CLIENT.frame_addresses(ip).ip, 0))?)
            })?;
            let far = inside(&server.name, || Ok(UdpSocket::bind((ip, port))?))?;
            near.connect(far.local_addr()?)?;
            far.connect(near.local_addr()?)?;
            Self::new(&format!("UDP to {ip}"), near.into(), far.into())
        };
        SERVER.addresses().into_iter().map(open).collect()
    }

    /// One connection of each address family.
    pub(super) fn tcp(client: &Netns, server: &Netns) -> Result<Vec<Self>> {
        let open = |ip: IpAddr| {
            let listener = inside(&server.name, || Ok(TcpListener::bind((ip, 0))?))?;
            let near = inside(&client.name, || {
                Ok(TcpStream::connect_timeout(&listener.local_addr()?, DEADLINE)?)
            })?;
            listener.set_nonblocking(true)?;
            let (far, _) = eventually("accept", || Ok(listener.accept()?))?;
            near.set_nodelay(true)?;
            far.set_nodelay(true)?;
            Self::new(&format!("TCP to {ip}"), near.into(), far.into())
        };
        SERVER.addresses().into_iter().map(open).collect()
    }

    fn new(name: &str, client: OwnedFd, server: OwnedFd) -> Result<Self> {
        Ok(Self {
            client: Socket::new(format!("{name}, client"), client)?,
            server: Socket::new(format!("{name}, server"), server)?,
        })
    }

    /// The client sends a text once, and the server receives `expected`.
    pub(super) fn request(&self, text: &str, expected: &str) -> Result<()> {
        self.client.send(text)?;
        self.server.receives(expected)
    }

    pub(super) fn respond(&self, text: &str, expected: &str) -> Result<()> {
        self.server.send(text)?;
        self.client.receives(expected)
    }
}

pub(super) struct Socket {
    name: String,
    file: File,
}

impl Socket {
    fn new(name: String, socket: OwnedFd) -> Result<Self> {
        setsockopt(&socket, ReceiveTimeout, &TimeVal::new(0, 10_000))?;
        Ok(Self {
            name,
            file: socket.into(),
        })
    }

    pub(super) fn send(&self, text: &str) -> Result<()> {
        (&self.file)
            .write_all(text.as_bytes())
            .with_context(|| self.name.clone())
    }

    /// The next message, if one has arrived.
    pub(super) fn poll(&self) -> Result<Option<String>> {
        let mut buffer = [0; 2048];
        match (&self.file).read(&mut buffer) {
            Ok(length) => Ok(Some(String::from_utf8_lossy(&buffer[..length]).into_owned())),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
            Err(error) => Err(error).context(self.name.clone()),
        }
    }

    pub(super) fn receive(&self) -> Result<String> {
        eventually(&self.name, || self.poll().transpose().context("nothing arrived"))?
    }

    pub(super) fn receives(&self, expected: &str) -> Result<()> {
        let text = self.receive().with_context(|| format!("waiting for {expected:?}"))?;
        ensure!(text == expected, "{}: received {text:?}, not {expected:?}", self.name);
        Ok(())
    }

    pub(super) fn is_silent(&self) -> Result<()> {
        let text = self.poll()?;
        ensure!(text.is_none(), "{}: received {text:?}", self.name);
        Ok(())
    }
}
