//! TCP, UDP and HTTP checks through the punt channel. The host's stack never connects to a tenant's address.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use datapath::{HEALTH_FIRST_PORT, PortId, Reason, ServiceSender};
use smoltcp::socket::tcp::Socket;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, timeout_at};

use crate::services::frame::{Envelope, Payload, Request};
use crate::services::tcp::Connection;

const BACKLOG: usize = 16;
/// The length of `HTTP/1.1 200`.
const STATUS: usize = 12;

/// One check of one backend.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Target {
    pub(super) port: PortId,
    pub(super) envelope: Envelope,
    /// The path of an HTTP check.
    pub(super) path: Option<String>,
    pub(super) is_udp: bool,
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
    /// The results in a row that make a backend healthy, and unhealthy.
    pub(super) rise: u16,
    pub(super) fall: u16,
}

enum Answer {
    Segment(Vec<u8>),
    Udp { is_open: bool },
}

type Open = HashMap<(PortId, Envelope), mpsc::Sender<Answer>>;

/// Passes punted packets to the checks in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replies(Arc<Mutex<Open>>);

/// Removes a check from [`Replies`], also when its task is aborted.
struct Registered<'a>(&'a Replies, (PortId, Envelope));

impl Replies {
    /// Passes a segment to its check. A segment of no current check, as after a restart or a migration, gets a RST.
    pub(in crate::services) fn deliver(
        &self,
        sender: &Arc<ServiceSender>,
        port: PortId,
        frame: &[u8],
    ) -> Result<(), Reason> {
        if let Some(probe) = Envelope::of_unreachable(frame) {
            return self.answer_udp(port, probe, false);
        }
        let request = Request::parse(frame).map_err(|_| Reason::RouterPort)?;
        let Payload::Tcp { packet, syn } = request.payload else {
            return self.answer_udp(port, request.reply, true);
        };
        let Some(check) = self.lock().get(&(port, request.reply)).cloned() else {
            Connection::refuse(sender.clone(), port, request.reply, packet);
            // A late reply to a check is not the workload's fault, so it is not counted as a drop.
            return if syn { Err(Reason::RouterPort) } else { Ok(()) };
        };
        check
            .try_send(Answer::Segment(packet.to_vec()))
            .map_err(|_| Reason::ServiceBusy)
    }

    fn answer_udp(&self, port: PortId, probe: Envelope, is_open: bool) -> Result<(), Reason> {
        let check = self.lock().get(&(port, probe)).cloned().ok_or(Reason::RouterPort)?;
        check.try_send(Answer::Udp { is_open }).map_err(|_| Reason::ServiceBusy)
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl Target {
    /// Checks periodically and reports each change.
    pub(super) async fn watch(
        self,
        sender: Arc<ServiceSender>,
        replies: Replies,
        report: mpsc::UnboundedSender<(Self, bool)>,
    ) {
        let mut ticks = tokio::time::interval(self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut envelope, mut contrary, mut reported) = (self.envelope, 0, None);
        envelope.from.set_port(rand::random());
        loop {
            ticks.tick().await;
            // Consecutive ports avoid the backend's sockets in TIME-WAIT.
            envelope
                .from
                .set_port(envelope.from.port().wrapping_add(1) | HEALTH_FIRST_PORT);
            let passed = self.check(sender.clone(), &replies, envelope).await == Some(true);
            contrary = if reported == Some(passed) { 0 } else { contrary + 1 };
            let needed = match (passed, reported) {
                (true, None) => 1,
                (true, Some(_)) => self.rise,
                (false, _) => self.fall,
            };
            if contrary >= needed {
                (contrary, reported) = (0, Some(passed));
                let _ = report.send((self.clone(), passed));
            }
        }
    }

    async fn check(&self, sender: Arc<ServiceSender>, replies: &Replies, envelope: Envelope) -> Option<bool> {
        let ((deliver, mut packets), registered) = (mpsc::channel(BACKLOG), Registered(replies, (self.port, envelope)));
        replies.lock().insert(registered.1, deliver);
        let deadline = Instant::now() + self.timeout;
        if self.is_udp {
            sender.send(self.port, &envelope.udp(&[]));
            let answer = timeout_at(deadline, packets.recv()).await;
            return Some(!matches!(answer, Ok(Some(Answer::Udp { is_open: false }))));
        }
        let mut connection = Connection::connect(sender, self.port, envelope)?;
        let request = |path| {
            format!(
                "GET {path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: fabric-health\r\nConnection: close\r\n\r\n",
                envelope.to
            )
        };
        let (mut request, mut verdict, mut packet) = (self.path.as_ref().map(request), None, None);
        while Instant::now() < deadline {
            connection.poll(packet);
            let socket = connection.socket();
            verdict = verdict.or_else(|| self.advance(socket, &mut request));
            if verdict.is_some() {
                while socket.recv(|rest| (rest.len(), !rest.is_empty())) == Ok(true) {}
                socket.close();
            }
            let delay = connection.poll(None);
            if !connection.socket().is_active() {
                return verdict;
            }
            let wake = delay.map_or(deadline, |it| deadline.min(Instant::now() + it));
            packet = match timeout_at(wake, packets.recv()).await {
                Ok(Some(Answer::Segment(packet))) => Some(packet),
                Ok(None) => return None,
                Ok(Some(Answer::Udp { .. })) | Err(_) => None,
            };
        }
        verdict
    }

    /// Sends the request once connected, and returns the verdict once it is known.
    fn advance(&self, socket: &mut Socket<'_>, request: &mut Option<String>) -> Option<bool> {
        if self.path.is_none() {
            return socket.may_send().then_some(true);
        }
        if let Some(request) = request.take_if(|_| socket.may_send()) {
            socket.send_slice(request.as_bytes()).ok()?;
        }
        let status: &[u8; STATUS] = socket.peek(STATUS).ok()?.first_chunk()?;
        Some(status.starts_with(b"HTTP/1.") && matches!(status[9], b'2' | b'3'))
    }
}
