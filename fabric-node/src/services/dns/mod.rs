//! The resolver at each subnet's router address: its transports and per-endpoint limits.

pub(super) mod answers;
mod forward;
pub(super) mod reply;
pub(super) mod zone;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use datapath::{DnsAnswers, Reason, ServiceSender};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hickory_proto::op::ResponseCode;
use smoltcp::socket::tcp::State;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use self::answers::Lookup;
use self::zone::Answer;
use super::frame::{Envelope, Payload, Request};
use super::tcp::{Connection, Listener, Packets};
use crate::gateway::held::complete_checksum;
use crate::reconcile::directory::{Directory, Workload};
use crate::shares::Shares;

/// Forwarded queries in progress per endpoint.
const FORWARDS_MAX: usize = 128;
/// Each forwarded query has a socket, and the daemon must not run out of file descriptors.
static HOST_FORWARDS: LazyLock<Shares<u32>> = LazyLock::new(|| Shares::new(8192));
/// Queries in progress per connection.
const PIPELINE: usize = 16;
/// A connection without a query or an answer for this long is closed (RFC 7766 section 6.2.3).
const IDLE: Duration = Duration::from_secs(10);

pub(super) struct Resolver {
    directory: Directory,
    sender: Arc<ServiceSender>,
    /// The permits for forwarded queries, by endpoint.
    forwards: HashMap<u32, Arc<Semaphore>>,
    listener: Listener,
    answers: Arc<DnsAnswers>,
}

/// The context for answering one workload's queries.
struct Session {
    directory: Directory,
    sender: Arc<ServiceSender>,
    workload: Arc<Workload>,
    forwards: Arc<Semaphore>,
    answers: Arc<DnsAnswers>,
}

impl Resolver {
    pub(super) fn new(directory: Directory, sender: Arc<ServiceSender>, answers: Arc<DnsAnswers>) -> Self {
        Self {
            directory,
            sender,
            forwards: HashMap::new(),
            listener: Listener::default(),
            answers,
        }
    }

    pub(super) fn handle(&mut self, workload: Arc<Workload>, request: &Request<'_>) -> Result<(), Reason> {
        let forwards = self.forwards.entry(workload.id.endpoint);
        let session = Session {
            directory: self.directory.clone(),
            sender: self.sender.clone(),
            workload,
            answers: self.answers.clone(),
            forwards: forwards
                .or_insert_with(|| Arc::new(Semaphore::new(FORWARDS_MAX)))
                .clone(),
        };
        if let Payload::Udp(query) = request.payload {
            return session.serve_datagram(query, request.reply);
        }
        if let Some((connection, packets)) = self.listener.accept(&self.sender, session.workload.id, request)? {
            tokio::spawn(session.serve_stream(connection, packets));
        }
        Ok(())
    }

    /// Answers in the place of another server if the domain has the name, and otherwise passes the frame on.
    pub(super) fn intercept(&self, workload: &Workload, frame: &[u8]) {
        if let Some(reply) = self.reply_for_known_name(workload, frame) {
            return self.sender.send(workload.id, &reply);
        }
        let mut frame = frame.to_vec();
        complete_checksum(&mut frame);
        self.sender.replay(workload.id, &frame);
    }

    fn reply_for_known_name(&self, workload: &Workload, frame: &[u8]) -> Option<Vec<u8>> {
        let request = Request::parse(frame).ok()?;
        let is_unicast = request.reply.from_mac[0] & 1 == 0;
        let Payload::Udp(query) = request.payload else {
            return None;
        };
        let directory = self.directory.read();
        let domain = directory.domains.get(&workload.domain)?;
        let answer = zone::answer(domain, domain.networks.get(&workload.port.network)?, query)?;
        (is_unicast && answer.is_known_host()).then(|| request.reply.udp(&answer.datagram()))
    }

    pub(super) fn forget_idle(&mut self) {
        self.forwards.retain(|_, permits| Arc::strong_count(permits) > 1);
        self.listener.forget_idle();
    }
}

impl Session {
    fn serve_datagram(self, query: &[u8], envelope: Envelope) -> Result<(), Reason> {
        let answer = self.look_up(query).ok_or(Reason::ServiceMalformed)?;
        if answer.remaining.is_none() {
            self.sender.send(self.workload.id, &envelope.udp(&answer.datagram()));
        } else {
            tokio::spawn(async move {
                let answer = self.complete(answer).await;
                self.sender.send(self.workload.id, &envelope.udp(&answer.datagram()));
            });
        }
        Ok(())
    }

    async fn serve_stream(self, mut connection: Connection, mut packets: Packets) {
        let (mut input, mut output, mut pending) = (Vec::new(), Vec::new(), FuturesUnordered::new());
        let mut deadline = Instant::now() + IDLE;
        while connection.socket().is_active() {
            let socket = connection.socket();
            let sent = socket.send_slice(&output).unwrap_or(0);
            output.drain(..sent);
            while output.is_empty()
                && pending.len() < PIPELINE
                && let Some(query) = next_message(socket, &mut input)
            {
                match self.look_up(&query) {
                    Some(answer) => {
                        pending.push(self.complete(answer));
                        deadline = Instant::now() + IDLE;
                    }
                    None => self
                        .sender
                        .count_drop(self.workload.id, Reason::ServiceMalformed, query.len()),
                }
            }
            if socket.state() == State::CloseWait && output.is_empty() && pending.is_empty() {
                socket.close();
            }
            let timer = connection.poll(None).unwrap_or(IDLE);
            tokio::select! {
                Some(packet) = packets.recv() => drop(connection.poll(Some(packet))),
                Some(answer) = pending.next() => {
                    output.extend(framed(&answer.encode(u16::MAX)));
                    deadline = Instant::now() + IDLE;
                }
                () = sleep(timer) => {}
                () = sleep_until(deadline) => break,
            }
        }
        connection.socket().close();
        connection.poll(None);
    }

    /// Answers from the current state, which may have changed during a connection.
    fn look_up(&self, query: &[u8]) -> Option<Answer> {
        let directory = self.directory.read();
        let answer_for = |workload: &Workload| {
            let domain = directory.domains.get(&workload.domain)?;
            zone::answer(domain, domain.networks.get(&workload.port.network)?, query)
        };
        let mut answer = answer_for(&self.workload)?;
        // A container attached to several domains sends all queries to its first resolver.
        if let Some(asked) = answer.asked_domain().filter(|it| *it != self.workload.domain)
            && let Some(other) = directory
                .workloads
                .values()
                .find(|it| it.domain == asked && it.shares_namespace(&self.workload))
        {
            answer = answer_for(other)?;
        }
        if answer.is_format_error() {
            self.sender
                .count_drop(self.workload.id, Reason::ServiceMalformed, query.len());
        }
        Some(answer)
    }

    /// Resolves the rest of the query through the forwarders. If that fails, the answer stays a SERVFAIL.
    async fn complete(&self, mut answer: Answer) -> Answer {
        let Some((query, forwarders)) = answer.remaining.take() else {
            return answer;
        };
        let (port, response) = (self.workload.id, &mut answer.response);
        let lookup = Lookup::new(&self.answers, port, query.name.clone());
        if self
            .workload
            .network
            .services
            .dns
            .as_ref()
            .is_some_and(|dns| !dns.forward.is_all())
            && !lookup.has_rule()
        {
            // After REFUSED, musl would not try the rest of its search list.
            response.metadata.response_code = ResponseCode::NXDomain;
            self.sender.count_drop(port, Reason::ServiceRefused, 0);
            return answer;
        }
        let (Ok(_endpoint), Some(_domain)) = (self.forwards.try_acquire(), HOST_FORWARDS.try_acquire(&port.domain))
        else {
            self.sender.count_drop(port, Reason::ServiceBusy, 0);
            return answer;
        };
        // The domain's own records grant nothing, or an editor could open a protected policy.
        let local = response.answers.len();
        forward::resolve(query, &forwarders, response).await;
        if lookup.learn(&response.answers[local..]).is_err() {
            response.answers.clear();
            response.metadata.response_code = ResponseCode::ServFail;
            self.sender.count_drop(port, Reason::ServiceBusy, 0);
        }
        answer
    }
}

/// Reads until `input` holds a complete message, and returns that.
fn next_message(socket: &mut smoltcp::socket::tcp::Socket<'_>, input: &mut Vec<u8>) -> Option<Vec<u8>> {
    loop {
        let end = 2 + input
            .first_chunk()
            .map_or(0, |length| usize::from(u16::from_be_bytes(*length)));
        if input.len() >= end {
            return Some(input.drain(..end).skip(2).collect());
        }
        input.extend(
            socket
                .recv(|data| (data.len(), data.to_vec()))
                .ok()
                .filter(|data| !data.is_empty())?,
        );
    }
}

/// A message with the length prefix of DNS over TCP.
fn framed(message: &[u8]) -> Vec<u8> {
    [&(message.len() as u16).to_be_bytes(), message].concat()
}
