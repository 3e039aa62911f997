//! Runs one connection between two members. Each connection is a task with one loop per traffic class, so that no class
//! or peer blocks another. The connection closes when any loop ends.
//!
//! Undecodable input discards only the record frame, gossip stream or call that carried it, up to a limit on invalid
//! gossip streams. The exception is an invalid length on the record stream: the next frame boundary is then unknown, so
//! the connection is closed and reopened.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::admission::{self, Close};
use super::frame::{self, FrameError, Outgoing};
use super::table::{ConnectionEntry, Dialled, Queues};
use super::{Event, Shared, call, clones, watch};
use crate::counter::Counter;
use crate::id::NodeId;
use crate::wire::versions::{Hello, NoCommonVersion, Versions};

/// Timeout for the exchange of hellos.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);
/// The time in which a peer closes the losing one of two simultaneous connections.
const DUPLICATE_DEADLINE: Duration = Duration::from_secs(2);
/// Timeout for one gossip message. By then the next round has superseded it.
const GOSSIP_DEADLINE: Duration = Duration::from_millis(250);
/// Invalid gossip streams tolerated before the connection is closed.
const INVALID_STREAMS_MAX: u32 = 16;
/// Gossip has priority over records.
const GOSSIP_PRIORITY: i32 = 1;

/// Serves a connection to the authenticated `peer` until it ends. Returns whether the peer was ever connected.
pub(super) async fn serve(shared: &Arc<Shared>, peer: NodeId, dialled: Dialled, connection: Connection) -> bool {
    let (
        send,
        Greeting {
            receive,
            theirs,
            instance,
        },
    ) = match timeout(HELLO_DEADLINE, exchange_hellos(shared, &connection)).await {
        Ok(Ok(greeted)) => greeted,
        Ok(Err(close)) => return reject_failed_hello(shared, peer, &connection, close),
        Err(_) => return reject_failed_hello(shared, peer, &connection, Close::Slow),
    };
    let wire = match shared.wire.common(theirs, shared.cluster_version()) {
        Ok(wire) => wire,
        Err(apart) => return reject_wire_mismatch(shared, peer, &connection, &apart),
    };
    if clones::refuse(shared, peer, instance, &connection).await {
        return false;
    }
    let register = |dialled| shared.register(peer, dialled, connection.clone(), wire, instance);
    let mut registered = register(dialled).await;
    // A peer closes its duplicate itself, unless it has lost the other connection, as after a change of its address.
    if dialled == Dialled::Inbound
        && matches!(registered, Err(Close::Duplicate))
        && timeout(DUPLICATE_DEADLINE, connection.closed()).await.is_err()
    {
        registered = register(Dialled::InboundAfterLoss).await;
    }
    let entry = match registered {
        Ok(entry) => entry,
        Err(close) => return reject_unregistered(shared, peer, &connection, close),
    };
    let close = run_traffic_loops(shared, peer, &connection, &entry, send, receive).await;
    clones::note_refusal(shared, peer, &connection);
    // The peer stays registered meanwhile, so that calls wait for the new connection.
    await_replacement(&entry).await;
    close.close(&connection);
    shared.unregister(peer, entry.serial).await;
    true
}

/// Whether another connection has replaced one that ended. If the peer closed it as a duplicate, waits for the other
/// one, which the peer has registered first.
pub(super) async fn await_replacement(entry: &ConnectionEntry) -> bool {
    let reason = entry.connection.close_reason();
    if reason.is_some_and(|error| Close::Duplicate.is_reason(&error)) {
        let _late = timeout(DUPLICATE_DEADLINE, entry.replaced.cancelled()).await;
    }
    entry.replaced.is_cancelled()
}

/// Closes a connection that was not registered. Returns true for a duplicate, since the peer is then connected anyway.
fn reject_unregistered(shared: &Shared, peer: NodeId, connection: &Connection, close: Close) -> bool {
    let counter = match close {
        Close::Removed => Some(Counter::RefusedRemoved),
        Close::WireVersion => Some(Counter::RefusedWireVersion),
        Close::Certificate => Some(Counter::RefusedCertificate),
        _ => None,
    };
    match counter {
        Some(counter) => {
            let words = format!("node {peer} is no longer admitted: the cluster record changed meanwhile");
            shared.refuse(counter, connection.remote_address(), &words);
        }
        None => shared.counters.add(Counter::LinksDuplicate),
    }
    close.close(connection);
    counter.is_none()
}

/// Closes a connection with no common wire version, and reports both ranges on both sides.
fn reject_wire_mismatch(shared: &Shared, peer: NodeId, connection: &Connection, apart: &NoCommonVersion) -> bool {
    let NoCommonVersion { ours, theirs, agreed } = apart;
    let (own, older) = (shared.own, if apart.peer_is_older() { peer } else { shared.own });
    let words = format!(
        "node {peer} supports wire version {theirs}, node {own} {ours}, the cluster version is {agreed}: upgrade node {older}, or raise \
         `max` under [wire] there and restart it"
    );
    shared.refuse(Counter::RefusedWireVersion, connection.remote_address(), &words);
    Close::WireVersion.close_with_reason(connection, words.as_bytes());
    false
}

fn reject_failed_hello(shared: &Shared, peer: NodeId, connection: &Connection, close: Close) -> bool {
    let mismatch = connection
        .close_reason()
        .as_ref()
        .and_then(admission::wire_mismatch_reason);
    if let Some(words) = mismatch {
        shared.refuse(Counter::RefusedWireVersion, connection.remote_address(), &words);
        return false;
    }
    let reason = match close {
        Close::Slow => Some((Counter::RefusedTimeout, "it did not say hello in time")),
        Close::Protocol => Some((Counter::RefusedProtocol, "its first frame is not a hello")),
        _ if connection
            .close_reason()
            .is_some_and(|error| admission::removed_us(&error)) =>
        {
            shared.refused_by().insert(peer);
            let words = "it says that this node was removed from the cluster: save the changes that only this node has \
                 (`fabricctl history -d DOMAIN`, then `get --export`), stop it, run `fabric-node reset --yes`, then join again";
            Some((Counter::RefusedAsRemoved, words))
        }
        _ if connection
            .close_reason()
            .is_some_and(|error| admission::refused_us(&error)) =>
        {
            let words = "it refuses this node's certificate: has it expired, or is that another cluster's address?";
            Some((Counter::RefusedByPeer, words))
        }
        // The peer closed the connection, and reports the reason itself.
        _ => None,
    };
    if let Some((counter, words)) = reason {
        shared.refuse(counter, connection.remote_address(), words);
    }
    close.close(connection);
    false
}

/// The peer's record stream, and the content of its hello.
struct Greeting {
    receive: RecvStream,
    theirs: Versions,
    instance: Option<u64>,
}

/// Exchanges hellos, which opens the record stream in both directions.
async fn exchange_hellos(shared: &Shared, connection: &Connection) -> Result<(SendStream, Greeting), Close> {
    let offer = shared.wire.offered(shared.cluster_version());
    let (send, hello) = tokio::join!(
        send_hello(connection, offer, shared.instance),
        receive_hello(connection)
    );
    let greeting = hello?;
    Ok((send.map_err(|_| Close::Done)?, greeting))
}

async fn send_hello(connection: &Connection, offer: Versions, instance: u64) -> Result<SendStream, FrameError> {
    let mut stream = connection.open_uni().await.map_err(|_| FrameError::Ended)?;
    let hello = postcard::to_stdvec(&(Hello::new(offer), instance)).map_err(|_| FrameError::Malformed)?;
    stream
        .write_all(&[frame::RECORDS])
        .await
        .map_err(|_| FrameError::Ended)?;
    frame::write(&mut stream, hello.into()).await?;
    Ok(stream)
}

async fn receive_hello(connection: &Connection) -> Result<Greeting, Close> {
    let mut stream = connection.accept_uni().await.map_err(|_| Close::Done)?;
    if frame::read_tag(&mut stream).await.map_err(close_for)? != frame::RECORDS {
        return Err(Close::Protocol);
    }
    let bytes = frame::read(&mut stream).await.map_err(close_for)?;
    let theirs = Hello::decode(&bytes).ok_or(Close::Protocol)?;
    Ok(Greeting {
        receive: stream,
        theirs,
        instance: Hello::instance(&bytes),
    })
}

fn close_for(error: FrameError) -> Close {
    match error {
        FrameError::Ended => Close::Done,
        FrameError::TooSlow => Close::Slow,
        FrameError::TooLarge(_) | FrameError::Malformed => Close::Protocol,
    }
}

async fn run_traffic_loops(
    shared: &Arc<Shared>,
    peer: NodeId,
    connection: &Connection,
    entry: &ConnectionEntry,
    send: SendStream,
    receive: RecvStream,
) -> Close {
    let close = tokio::select! {
        error = send_records(&entry.queues, send) => close_for(error),
        close = receive_records(shared, peer, receive) => close,
        () = send_gossip(&entry.queues, connection) => Close::Done,
        close = receive_gossip_streams(shared, peer, connection) => close,
        () = receive_datagrams(shared, peer, connection) => Close::Done,
        () = call::serve(shared, peer, connection) => Close::Done,
        () = entry.replaced.cancelled() => Close::Duplicate,
        () = shared.stop.cancelled() => Close::Shutdown,
    };
    if matches!(close, Close::Protocol | Close::Slow) {
        let words = format!("node {peer} breaks the protocol or is too slow ({close:?})");
        shared.refuse(Counter::LinksBroken, connection.remote_address(), &words);
    }
    close
}

async fn send_records(queues: &Queues, mut stream: SendStream) -> FrameError {
    loop {
        let frame = queues.records.next().await;
        if let Err(error) = frame::write(&mut stream, frame).await {
            return error;
        }
    }
}

async fn receive_records(shared: &Shared, peer: NodeId, mut stream: RecvStream) -> Close {
    loop {
        match frame::read(&mut stream).await {
            Ok(bytes) => shared.emit(Event::Frame(peer, bytes)).await,
            Err(error) => return close_for(error),
        }
    }
}

/// Sends queued gossip until the connection ends.
async fn send_gossip(queues: &Queues, connection: &Connection) {
    loop {
        let message = queues.gossip.next().await;
        let datagrams = connection.max_datagram_size().unwrap_or(0).min(frame::DATAGRAM_MAX);
        if message.len() <= datagrams {
            // This fails only if the path MTU just shrank or the connection is lost.
            let _lost = connection.send_datagram(message);
        } else if timeout(GOSSIP_DEADLINE, send_gossip_stream(connection, message))
            .await
            .is_ok_and(|sent| sent.is_err())
        {
            return;
        }
    }
}

async fn send_gossip_stream(connection: &Connection, message: Bytes) -> Result<(), FrameError> {
    let stream = connection.open_uni().await.map_err(|_| FrameError::Ended)?;
    Outgoing::new(stream, GOSSIP_PRIORITY)
        .send(Bytes::from_static(&[frame::GOSSIP]), message)
        .await
}

async fn receive_datagrams(shared: &Shared, peer: NodeId, connection: &Connection) {
    while let Ok(message) = connection.read_datagram().await {
        if !watch::receive(shared, peer, &message) {
            shared.on_gossip(peer, connection, message);
        }
    }
}

/// Receives gossip streams until the connection ends. QUIC's stream limit bounds how many are read at once.
async fn receive_gossip_streams(shared: &Arc<Shared>, peer: NodeId, connection: &Connection) -> Close {
    let mut invalid = 0;
    let mut readers: JoinSet<Result<Bytes, FrameError>> = JoinSet::new();
    loop {
        tokio::select! {
            stream = connection.accept_uni() => match stream {
                Ok(stream) => drop(readers.spawn(read_gossip(stream))),
                Err(_) => return Close::Done,
            },
            Some(read) = readers.join_next() => match read {
                Ok(Ok(message)) => shared.on_gossip(peer, connection, message),
                Ok(Err(FrameError::Malformed | FrameError::TooLarge(_))) => {
                    let words = format!("node {peer} sent an invalid or oversized gossip stream");
                    shared.refuse(Counter::GossipInvalid, connection.remote_address(), &words);
                    invalid += 1;
                    if invalid > INVALID_STREAMS_MAX {
                        return Close::Protocol;
                    }
                }
                Ok(Err(FrameError::Ended | FrameError::TooSlow)) | Err(_) => {}
            },
        }
    }
}

async fn read_gossip(mut stream: RecvStream) -> Result<Bytes, FrameError> {
    if frame::read_tag(&mut stream).await? != frame::GOSSIP {
        return Err(FrameError::Malformed);
    }
    frame::read_rest(&mut stream, frame::GOSSIP_MAX, GOSSIP_DEADLINE).await
}
