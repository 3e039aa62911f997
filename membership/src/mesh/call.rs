//! RPCs between nodes: one request and one response per stream, with size and time limits on both sides.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Shared;
use super::frame::{self, FRAME_MAX, FrameError, Outgoing};
use crate::counter::Counter;
use crate::id::NodeId;

/// Maximum timeout of a call.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Timeout for receiving a request.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum characters shown of a refusal's reason.
const REASON_MAX: usize = 1_000;
/// Like gossip, calls have priority over records.
const PRIORITY: i32 = 1;

/// Size of the request header: class (u8) and timeout in milliseconds (u32).
const HEADER_LEN: usize = 5;
const ANSWERED: u8 = 0;
const REFUSED: u8 = 1;

/// Selects the handler of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// This crate's own handler.
    Internal = 1,
    /// The handler of the application that embeds the peer.
    Application = 2,
}

impl Class {
    fn from_code(code: u8) -> Option<Self> {
        [Self::Internal, Self::Application]
            .into_iter()
            .find(|class| *class as u8 == code)
    }
}

/// Calls the peer of `connection` and waits up to `wait` for the response.
pub(super) async fn invoke(
    connection: &Connection,
    to: NodeId,
    class: Class,
    request: Bytes,
    wait: Duration,
) -> Result<Bytes, CallError> {
    if request.len() > FRAME_MAX {
        return Err(CallError::Refused(
            to,
            format!("a request has at most {FRAME_MAX} bytes"),
        ));
    }
    let wait = wait.min(WAIT_MAX);
    match timeout(wait, exchange(connection, class, request, wait)).await {
        Err(_) => Err(CallError::Timeout(to)),
        Ok(Err(FrameError::Ended)) => Err(CallError::NotConnected(to)),
        Ok(Err(error)) => Err(CallError::Refused(to, error.to_string())),
        Ok(Ok(answer)) => match answer.first() {
            Some(&ANSWERED) => Ok(answer.slice(1..)),
            Some(&REFUSED) => Err(CallError::Refused(to, reason(&answer[1..]))),
            _ => Err(CallError::Refused(to, "its answer cannot be read".to_owned())),
        },
    }
}

/// Sanitises a peer's reason for display: strips control characters and truncates it.
fn reason(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes)
        .chars()
        .filter(|c| !c.is_control())
        .take(REASON_MAX)
        .collect()
}

async fn exchange(connection: &Connection, class: Class, request: Bytes, wait: Duration) -> Result<Bytes, FrameError> {
    let (send, mut receive) = connection.open_bi().await.map_err(|_| FrameError::Ended)?;
    let millis = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
    let header = [&[class as u8], millis.to_be_bytes().as_slice()].concat();
    Outgoing::new(send, PRIORITY).send(header.into(), request).await?;
    frame::read_rest(&mut receive, FRAME_MAX + 1, wait).await
}

/// Serves a connection's calls until it ends. QUIC's stream limit bounds how many run concurrently.
pub(super) async fn serve(shared: &Arc<Shared>, peer: NodeId, connection: &Connection) {
    let mut calls = JoinSet::new();
    loop {
        tokio::select! {
            stream = connection.accept_bi() => match stream {
                Ok((send, receive)) => drop(calls.spawn(serve_call(shared.clone(), peer, send, receive))),
                Err(_) => return,
            },
            Some(_) = calls.join_next() => {}
        }
    }
}

async fn serve_call(shared: Arc<Shared>, peer: NodeId, send: SendStream, mut receive: RecvStream) {
    let (status, body) = match handle_request(&shared, peer, &mut receive).await {
        Ok(body) if body.len() <= FRAME_MAX => (ANSWERED, body),
        Ok(_) => (REFUSED, Bytes::from_static(b"the answer is too large")),
        Err(why) => (REFUSED, why.into()),
    };
    let counter = if status == ANSWERED {
        Counter::CallsAnswered
    } else {
        Counter::CallsFailed
    };
    shared.counters.add(counter);
    let sent = Outgoing::new(send, PRIORITY).send(Bytes::copy_from_slice(&[status]), body);
    // The caller may have disconnected, or may read too slowly.
    let _sent = timeout(frame::FRAME_DEADLINE, sent).await;
}

async fn handle_request(shared: &Shared, peer: NodeId, receive: &mut RecvStream) -> Result<Bytes, String> {
    let request = frame::read_rest(receive, FRAME_MAX + HEADER_LEN, REQUEST_DEADLINE)
        .await
        .map_err(|error| error.to_string())?;
    let (class, wait, body) = read(&request)?;
    match timeout(wait, (shared.handlers.answer)(class, peer, body)).await {
        Ok(answer) => answer,
        Err(_) => Err("it took too long".to_owned()),
    }
}

/// Splits a request into its class, the caller's timeout and the body.
pub(crate) fn read(request: &Bytes) -> Result<(Class, Duration, Bytes), String> {
    let Some((header, _)) = request.split_first_chunk::<HEADER_LEN>() else {
        return Err("the request cannot be read".to_owned());
    };
    let [class, millis @ ..] = *header;
    let class = Class::from_code(class).ok_or("the class of the request is not known here")?;
    let wait = Duration::from_millis(u32::from_be_bytes(millis).into()).min(WAIT_MAX);
    Ok((class, wait, request.slice(HEADER_LEN..)))
}

/// Why a call to another node failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// There is no connection to the node.
    #[error("node {0} is not connected")]
    NotConnected(NodeId),
    /// The node did not respond in time.
    #[error("node {0} did not answer in time")]
    Timeout(NodeId),
    /// The node refused the call, for this reason.
    #[error("node {0} refused: {1}")]
    Refused(NodeId, String),
}
