//! TCP connections with a workload. They run in user space, so that tenants never reach the host's stack.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use datapath::{PortId, Reason, ServiceSender};
use smoltcp::iface::{Config, Interface, SocketHandle, SocketSet};
use smoltcp::phy::{Checksum, Device, DeviceCapabilities, Medium, RxToken, TxToken};
use smoltcp::socket::tcp::{Socket, SocketBuffer, State};
use smoltcp::wire::{HardwareAddress, IpCidr};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::frame::{Envelope, Payload, Request};

/// The receive window. It keeps the client's GSO packets short enough to be punted whole.
const WINDOW: usize = 1900;
const SEND_BUFFER: usize = 8192;
/// The smallest MTU of any network.
const MTU: usize = 1280;

/// Connections per endpoint and service.
const CONNECTIONS_MAX: usize = 32;
/// Queued packets per connection.
const PACKETS: usize = 64;

/// The IP packets that a workload sends on one connection.
pub(super) type Packets = mpsc::Receiver<Vec<u8>>;

/// The open connections of a service, by endpoint.
#[derive(Default)]
pub(super) struct Listener(HashMap<u32, HashMap<Envelope, mpsc::Sender<Vec<u8>>>>);

impl Listener {
    /// Passes a segment to its connection. Returns the new connection if the segment opens one.
    pub(super) fn accept(
        &mut self,
        sender: &Arc<ServiceSender>,
        port: PortId,
        request: &Request<'_>,
    ) -> Result<Option<(Connection, Packets)>, Reason> {
        let Payload::Tcp { packet, syn } = request.payload else {
            return Err(Reason::ServiceMalformed);
        };
        let open = self.0.entry(port.endpoint).or_default();
        open.retain(|_, packets| !packets.is_closed());
        if let Some(packets) = open.get(&request.reply) {
            packets.try_send(packet.to_vec()).map_err(|_| Reason::ServiceBusy)?;
            return Ok(None);
        }
        if open.len() == CONNECTIONS_MAX {
            return Err(Reason::ServiceBusy);
        }
        // Any segment but a SYN gets a RST.
        let mut connection = Connection::new(sender.clone(), port, request.reply);
        let listening = connection.socket().listen(request.reply.from.port());
        listening.map_err(|_| Reason::ServiceMalformed)?;
        connection.poll(Some(packet.to_vec()));
        Ok(syn.then(|| {
            let (packets, received) = mpsc::channel(PACKETS);
            open.insert(request.reply, packets);
            (connection, received)
        }))
    }

    pub(super) fn forget_idle(&mut self) {
        self.0.retain(|_, open| open.values().any(|it| !it.is_closed()));
    }
}

pub(super) struct Connection {
    interface: Interface,
    link: Link,
    sockets: SocketSet<'static>,
    handle: SocketHandle,
    started: Instant,
}

impl Connection {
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

    /// Copies between the connection and a stream. The connection is reset if the workload sends nothing for `idle`.
    pub(super) async fn relay(mut self, mut packets: Packets, stream: DuplexStream, idle: Duration) {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let (mut input, mut output) = ([0; WINDOW], [0; MTU]);
        let mut deadline = Instant::now() + idle;
        self.socket().set_ack_delay(None);
        loop {
            let timer = self.poll(None).unwrap_or(idle);
            let socket = self.socket();
            if !socket.is_active() {
                return;
            }
            let received = socket.peek_slice(&mut input).unwrap_or(0);
            if received == 0 && socket.state() == State::CloseWait {
                let _ = writer.shutdown().await;
            }
            let has_room = socket.may_send() && socket.send_capacity() - socket.send_queue() >= MTU;
            tokio::select! {
                Some(packet) = packets.recv() => {
                    self.poll(Some(packet));
                    deadline = Instant::now() + idle;
                }
                // Once the stream is closed, the data is discarded.
                written = writer.write(&input[..received]), if received > 0 => {
                    let _ = self.socket().recv_slice(&mut input[..written.unwrap_or(received)]);
                }
                read = reader.read(&mut output), if has_room => match read {
                    Ok(length @ 1..) => _ = self.socket().send_slice(&output[..length]),
                    _ => self.socket().close(),
                },
                () = sleep(timer) => {}
                () = tokio::time::sleep_until(deadline) => self.socket().abort(),
            }
        }
    }
}

/// Resets an unfinished connection, as when its task is aborted or the daemon stops. The workload would otherwise retransmit.
impl Drop for Connection {
    fn drop(&mut self) {
        if self.socket().is_active() {
            self.socket().abort();
            self.poll(None);
        }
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
