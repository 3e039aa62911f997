//! Adapts the mesh to chitchat's socket interface. Incoming messages are filtered and attributed to the connection's
//! authenticated peer; those from non-members are dropped. Sending never waits for a peer.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{ChitchatEnvelope, ChitchatMessage, ProtocolVersion};
use tokio::time::timeout_at;

use super::address;
use super::codec::Codec;
use super::filter::{self, Filtered};
use super::heartbeats::{HeartbeatValidator, Offence};
use crate::counter::{Counter, Counters};
use crate::id::{ClusterId, NodeId};
use crate::mesh::queue::Queue;
use crate::wallclock;

/// Timeout for decoding a message, far above loopback latency. Loopback loses datagrams only under memory pressure.
const LOOPBACK_DEADLINE: Duration = Duration::from_secs(2);

/// Up to this many members, a digest fits in one packet without compression.
const UNCOMPRESSED_MEMBERS_MAX: usize = 16;

/// Sends gossip to a member. Must not block.
pub(crate) type Send = dyn Fn(NodeId, Bytes) + std::marker::Send + Sync;

/// The chitchat transport: the state that its sockets share with the rest of gossip.
#[derive(Clone)]
pub(crate) struct MeshTransport {
    pub(crate) own: NodeId,
    pub(crate) cluster: ClusterId,
    pub(crate) inbox: Arc<Queue<(NodeId, Bytes)>>,
    pub(crate) send: Arc<Send>,
    pub(crate) validator: Arc<Mutex<HeartbeatValidator>>,
    pub(crate) counters: Arc<Counters>,
}

impl std::fmt::Debug for MeshTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wire").field("own", &self.own).finish_non_exhaustive()
    }
}

impl MeshTransport {
    pub(crate) fn validator(&self) -> MutexGuard<'_, HeartbeatValidator> {
        self.validator.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Transport for MeshTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let codec = Codec::open().await?;
        Ok(Box::new(MeshSocket {
            transport: self.clone(),
            codec,
            decode_state: DecodeState::Idle,
        }))
    }
}

/// The progress of decoding one message. It is stored in the socket because `recv` may be cancelled at any await.
#[derive(Debug)]
enum DecodeState {
    Idle,
    /// These bytes have yet to be submitted to the codec.
    Pending(NodeId, Bytes),
    /// The bytes were submitted, and the codec's result is due by this deadline.
    Submitted(NodeId, usize, tokio::time::Instant),
    /// The decoded message was passed to chitchat. The end marker that the codec sends after it has yet to be read.
    AwaitingSentinel(tokio::time::Instant),
}

#[derive(Debug)]
struct MeshSocket {
    transport: MeshTransport,
    codec: Codec,
    decode_state: DecodeState,
}

impl MeshSocket {
    /// Filters a message, and returns the bytes for chitchat unless it is rejected.
    fn filter_incoming(&self, from: NodeId, message: &[u8]) -> Option<Bytes> {
        let (mut heartbeat_validator, now) = (self.transport.validator(), wallclock::monotonic());
        if !heartbeat_validator.accepts_from(from, now) {
            self.transport.counters.add(Counter::GossipRefused);
            return None;
        }
        let cluster = self.transport.cluster.to_string();
        // Entries for this node and for distant members are always dropped, so do not count them.
        let mut expected = 0;
        let believes = |node, heartbeat| {
            expected += u64::from(node == self.transport.own || heartbeat_validator.is_distant(node));
            heartbeat_validator.validate(from, node, heartbeat, now)
        };
        match filter::filter_message(message, &cluster, believes) {
            Ok(Filtered { message, dropped }) => {
                let dropped = dropped.saturating_sub(expected);
                self.transport.counters.add_many(Counter::GossipEntriesDropped, dropped);
                Some(message)
            }
            Err(poison) => {
                self.transport.counters.add(Counter::GossipInvalid);
                heartbeat_validator.report(from, Offence::InvalidMessage(poison), now);
                None
            }
        }
    }

    /// Selects version 0, which chitchat does not compress, in a small cluster.
    fn with_cheapest_version(&self, envelope: ChitchatEnvelope) -> ChitchatEnvelope {
        let version = match self.transport.validator().peers() {
            ..UNCOMPRESSED_MEMBERS_MAX => ProtocolVersion::V0,
            _ => ProtocolVersion::V1,
        };
        ChitchatEnvelope { version, ..envelope }
    }

    /// Waits for the codec's next result. An error ends the gossip task, but no peer is blamed.
    async fn decoded(&mut self, deadline: tokio::time::Instant) -> anyhow::Result<Option<ChitchatEnvelope>> {
        let decoded = match timeout_at(deadline, self.codec.decoded()).await {
            Ok(decoded) => decoded,
            Err(_) => Err(anyhow::anyhow!("the loopback interface lost a datagram")),
        };
        if decoded.is_err() {
            self.transport.validator().set_last_sender(None);
        }
        decoded
    }
}

#[async_trait]
impl Socket for MeshSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(address::of(self.transport.own))
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        let node = address::node(to).and_then(|node| match envelope.message {
            ChitchatMessage::Syn { .. } => self.transport.validator().partner(node),
            // An ack carries only keys, which Fabric does not gossip.
            ChitchatMessage::Ack { .. } => None,
            _ => Some(node),
        });
        let Some(node) = node else {
            return Ok(SendOutcome { num_bytes_sent: 0 });
        };
        let envelope = self.with_cheapest_version(envelope);
        let Some(bytes) = self.codec.encode(envelope).await?.and_then(filter::to_version_1) else {
            return Ok(SendOutcome { num_bytes_sent: 0 });
        };
        let num_bytes_sent = bytes.len();
        (self.transport.send)(node, bytes);
        Ok(SendOutcome { num_bytes_sent })
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        loop {
            match &self.decode_state {
                DecodeState::Idle => {
                    let (from, message) = self.transport.inbox.next().await;
                    if let Some(filtered) = self.filter_incoming(from, &message) {
                        self.decode_state = DecodeState::Pending(from, filtered);
                    }
                }
                DecodeState::Pending(from, message) => {
                    let (from, message) = (*from, message.clone());
                    // If cancelled, this is retried from the start; the codec's end marker separates the results.
                    self.codec.submit(&message).await?;
                    self.decode_state =
                        DecodeState::Submitted(from, message.len(), tokio::time::Instant::now() + LOOPBACK_DEADLINE);
                }
                DecodeState::Submitted(from, num_bytes_received, deadline) => {
                    let (from, num_bytes_received, deadline) = (*from, *num_bytes_received, *deadline);
                    let Some(envelope) = self.decoded(deadline).await? else {
                        self.transport.counters.add(Counter::GossipInvalid);
                        self.decode_state = DecodeState::Idle;
                        continue;
                    };
                    self.decode_state = DecodeState::AwaitingSentinel(deadline);
                    self.transport.validator().set_last_sender(Some(from));
                    return Ok(RecvOutcome {
                        from_addr: address::of(from),
                        envelope,
                        num_bytes_received,
                    });
                }
                DecodeState::AwaitingSentinel(deadline) => {
                    let deadline = *deadline;
                    // A message that arrives before the codec's end marker is a duplicate from a retried submission.
                    if self.decoded(deadline).await?.is_none() {
                        self.decode_state = DecodeState::Idle;
                    }
                }
            }
        }
    }
}
