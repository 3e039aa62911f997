//! One TCP connection with a workload. It runs in user space, so that tenants never reach the host's stack.

use std::sync::Arc;
use std::time::Duration;

use datapath::{PortId, ServiceSender};
use smoltcp::iface::{Config, Interface, SocketHandle, SocketSet};
use smoltcp::phy::{Checksum, Device, DeviceCapabilities, Medium, RxToken, TxToken};
use smoltcp::socket::tcp::{Socket, SocketBuffer};
use smoltcp::wire::{HardwareAddress, IpCidr};
use tokio::time::Instant;

use super::frame::Envelope;

/// The receive window. It keeps the client's GSO packets short enough to be punted whole.
const WINDOW: usize = 1900;
const SEND_BUFFER: usize = 8192;
/// The smallest MTU of any network.
const MTU: usize = 1280;

pub(super) struct Connection {
    interface: Interface,
    link: Link,
    sockets: SocketSet<'static>,
    handle: SocketHandle,
    started: Instant,
}

impl Connection {
    /// Listens for the connection that an envelope describes. Any segment but a SYN gets a RST.
    pub(super) fn listen(sender: Arc<ServiceSender>, port: PortId, envelope: Envelope) -> Option<Self> {
        let mut connection = Self::new(sender, port, envelope);
        connection.socket().listen(envelope.from.port()).ok()?;
        Some(connection)
    }

    pub(super) fn connect(sender: Arc<ServiceSender>, port: PortId, envelope: Envelope) -> Option<Self> {
        let mut it = Self::new(sender, port, envelope);
        it.socket().set_ack_delay(None);
        it.sockets
            .get_mut::<Socket<'_>>(it.handle)
            .connect(it.interface.context(), envelope.to, envelope.from)
            .ok()?;
        Some(it)
    }

    /// Answers a segment that belongs to no connection with a RST.
    pub(super) fn refuse(sender: Arc<ServiceSender>, port: PortId, envelope: Envelope, packet: &[u8]) {
        Self::new(sender, port, envelope).poll(Some(packet.to_vec()));
    }

    fn new(sender: Arc<ServiceSender>, port: PortId, envelope: Envelope) -> Self {
        let mut link = Link {
            sender,
            port,
            envelope,
            received: None,
        };
        let mut config = Config::new(HardwareAddress::Ip);
        config.random_seed = rand::random();
        let mut interface = Interface::new(config, &mut link, smoltcp::time::Instant::ZERO);
        interface.update_ip_addrs(|addresses| addresses.extend([IpCidr::new(envelope.from.ip().into(), 0)]));
        let mut socket = Socket::new(
            SocketBuffer::new(vec![0; WINDOW]),
            SocketBuffer::new(vec![0; SEND_BUFFER]),
        );
        socket.set_nagle_enabled(false);

        let mut sockets = SocketSet::new(Vec::new());
        Self {
            handle: sockets.add(socket),
            interface,
            link,
            sockets,
            started: Instant::now(),
        }
    }

    pub(super) fn socket(&mut self) -> &mut Socket<'static> {
        self.sockets.get_mut(self.handle)
    }

    /// Processes an IP packet, if there is one, and transmits. Returns the time until the next timer.
    pub(super) fn poll(&mut self, packet: Option<Vec<u8>>) -> Option<Duration> {
        let now = smoltcp::time::Instant::ZERO + self.started.elapsed().into();
        self.link.received = packet;
        self.interface.poll(now, &mut self.link, &mut self.sockets);
        self.interface.poll_delay(now, &self.sockets).map(Into::into)
    }
}

struct Link {
    sender: Arc<ServiceSender>,
    port: PortId,
    envelope: Envelope,
    received: Option<Vec<u8>>,
}

struct Received(Vec<u8>);

impl Device for Link {
    type RxToken<'a> = Received;
    type TxToken<'a> = &'a Self;

    fn receive(&mut self, _: smoltcp::time::Instant) -> Option<(Received, &Self)> {
        Some((Received(self.received.take()?), self))
    }

    fn transmit(&mut self, _: smoltcp::time::Instant) -> Option<&Self> {
        Some(self)
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.medium = Medium::Ip;
        capabilities.max_transmission_unit = MTU;
        capabilities.checksum.tcp = Checksum::Tx;
        capabilities
    }
}

impl RxToken for Received {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, read: F) -> R {
        read(&self.0)
    }
}

impl TxToken for &Link {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, write: F) -> R {
        let mut packet = vec![0; length];
        let result = write(&mut packet);
        self.sender.send(self.port, &self.envelope.ethernet(&packet));
        result
    }
}
