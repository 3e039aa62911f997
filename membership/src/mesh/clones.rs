//! Keeps a copy of a node from displacing the original. Each process names a random instance in its hello.

use std::time::Duration;

use quinn::Connection;
use tokio::time::sleep;

use super::admission::Close;
use super::tls::KEEP_ALIVE;
use super::watchdog::Message;
use super::{Shared, watch};
use crate::counter::Counter;
use crate::id::NodeId;

/// Allows for packets that were sent before the peer's process ended.
const IN_FLIGHT: Duration = Duration::from_millis(250);
const REMEDY: &str = "on the copy, stop the daemon, run `fabric-node reset --yes` and join with another --name; \
                      then restart the original's daemon if it is cut off";

/// Closes the connection and returns true if another process of this node, at another address, is connected and alive.
pub(super) async fn refuse(shared: &Shared, peer: NodeId, instance: Option<u64>, connection: &Connection) -> bool {
    let address = connection.remote_address();
    let Some((original, its_instance)) = shared.table().other_instance(peer, instance) else {
        return false;
    };
    // Releases that name no instance send keep-alives instead.
    let ping = || its_instance.inspect(|_| watch::send(&original, &Message::Ping));
    // A restarted peer answers with a stateless reset.
    ping();
    if original.remote_address().ip() == address.ip() {
        return false;
    }
    let is_alive = async {
        sleep(IN_FLIGHT).await;
        let before = original.stats().udp_rx.datagrams;
        ping();
        sleep(KEEP_ALIVE + IN_FLIGHT).await;
        original.stats().udp_rx.datagrams > before
    };
    let is_clone = tokio::select! {
        is_alive = is_alive => is_alive,
        _ = original.closed() => false,
    };
    if is_clone {
        let message = format!(
            "node {peer} already runs at {}, so its disk was copied: {REMEDY}",
            original.remote_address()
        );
        shared.refuse(Counter::RefusedOwnIdentity, address, &message);
        Close::Cloned.close(connection);
    }
    is_clone
}

/// Stops dialling a peer that has refused this process as a copy. It would take over when the original restarts.
pub(super) fn note_refusal(shared: &Shared, peer: NodeId, connection: &Connection) {
    if connection
        .close_reason()
        .is_some_and(|error| Close::Cloned.is_reason(&error))
    {
        shared.dialer().suspended.insert(peer);
        let message = format!("this node already runs on another host, so its disk was copied: {REMEDY}");
        shared.refuse(Counter::RefusedOwnIdentity, connection.remote_address(), &message);
    }
}
