//! Runs the watchdog: sends its datagrams, and closes the connections that it finds silent.

use std::sync::Arc;

use quinn::Connection;

use super::Shared;
use super::admission::Close;
use super::frame::WATCHDOG;
use super::table::Table;
use super::watchdog::{Message, TICK};
use crate::id::NodeId;
use crate::timer::interval;

/// Runs until the mesh stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut ticks = interval(TICK);
    while shared.stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let table = shared.table();
        let effects = shared.watchdog().tick(|peer| table.received(peer));
        send_all(&table, effects.send);
        for connection in effects.close.into_iter().filter_map(|peer| table.connection(peer)) {
            Close::Done.close(&connection);
        }
    }
}

/// Handles a datagram, and returns false if it is not the watchdog's.
pub(super) fn receive(shared: &Shared, from: NodeId, datagram: &[u8]) -> bool {
    let Ok((WATCHDOG, message)) = postcard::from_bytes::<([u8; 2], Message)>(datagram) else {
        return false;
    };
    let table = shared.table();
    let answers = shared.watchdog().receive(from, message, |peer| table.received(peer));
    send_all(&table, answers);
    true
}

pub(super) fn send(connection: &Connection, message: &Message) {
    if let Ok(datagram) = postcard::to_stdvec(&(WATCHDOG, message)) {
        // This fails only if the connection is lost.
        let _lost = connection.send_datagram(datagram.into());
    }
}

fn send_all(table: &Table, messages: Vec<(NodeId, Message)>) {
    for (peer, message) in messages {
        if let Some(connection) = table.connection(peer) {
            send(&connection, &message);
        }
    }
}
