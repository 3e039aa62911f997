//! Incoming connections: limits handshakes, and admits or refuses each connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connection, ConnectionError, Incoming, TransportErrorCode};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::admission::{self, Close, Protocol, Refused};
use super::table::Dialled;
use super::{Shared, link};
use crate::counter::Counter;
use crate::wallclock;

/// Maximum concurrent handshakes.
const HANDSHAKES_MAX: usize = 64;
/// With this many handshakes in progress, new clients must validate their address through a QUIC Retry.
const RETRY_THRESHOLD: usize = 16;
/// Maximum concurrent joins.
const JOINS_MAX: usize = 8;
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
const JOIN_DEADLINE: Duration = Duration::from_secs(20);

/// Concurrency limits for unauthenticated clients.
#[derive(Debug)]
struct AcceptLimits {
    handshakes: Arc<Semaphore>,
    joins: Arc<Semaphore>,
}

/// Accepts connections until the endpoint is closed.
pub(super) async fn accept(shared: Arc<Shared>) {
    let limits = Arc::new(AcceptLimits {
        handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
        joins: Arc::new(Semaphore::new(JOINS_MAX)),
    });
    while let Some(incoming) = shared.endpoint.accept().await {
        let from = incoming.remote_address();
        if limits.handshakes.available_permits() <= HANDSHAKES_MAX - RETRY_THRESHOLD && incoming.may_retry() {
            // This cannot fail, because `may_retry` was just checked.
            let _impossible = incoming.retry();
            continue;
        }
        let Ok(permit) = limits.handshakes.clone().try_acquire_owned() else {
            shared.refuse(Counter::RefusedBusy, from, "too many handshakes at once");
            incoming.refuse();
            continue;
        };
        let (shared, limits) = (shared.clone(), limits.clone());
        shared.clone().tasks.spawn(async move {
            let connection = handshake(&shared, incoming, from).await;
            drop(permit);
            if let Some(connection) = connection {
                admit(&shared, &limits, connection).await;
            }
        });
    }
}

async fn handshake(shared: &Shared, incoming: Incoming, from: SocketAddr) -> Option<Connection> {
    let shaken = async { incoming.accept()?.await };
    match timeout(HANDSHAKE_DEADLINE, shaken).await {
        Ok(Ok(connection)) => Some(connection),
        // The peer gave up on this attempt, for example because this host was still booting.
        Ok(Err(ConnectionError::ConnectionClosed(close)))
            if close.error_code == TransportErrorCode::APPLICATION_ERROR =>
        {
            None
        }
        Ok(Err(error)) => {
            shared.refuse(
                admission::handshake_failure_counter(&error),
                from,
                &admission::describe_handshake_error(&error),
            );
            None
        }
        Err(_) => {
            shared.refuse(Counter::RefusedTimeout, from, "its handshake took too long");
            None
        }
    }
}

async fn admit(shared: &Arc<Shared>, limits: &AcceptLimits, connection: Connection) {
    match admission::protocol(&connection) {
        Ok(Protocol::Mesh) => admit_member(shared, connection).await,
        Ok(Protocol::Join) => admit_joiner(shared, limits, connection).await,
        Err(refused) => reject(shared, &connection, &refused),
    }
}

async fn admit_member(shared: &Arc<Shared>, connection: Connection) {
    match admission::peer(
        &connection,
        &shared.tls_config().roots,
        shared.own,
        wallclock::since_epoch(),
    ) {
        Ok(peer) if shared.removed().contains(&peer) => reject(shared, &connection, &Refused::Removed(peer)),
        Ok(peer) => match shared.connection_limiter.try_acquire(peer) {
            Some(_place) => drop(link::serve(shared, peer, Dialled::Inbound, connection).await),
            None => {
                let words = format!("node {peer} has too many connections at once");
                shared.refuse(Counter::RefusedBusy, connection.remote_address(), &words);
                Close::Busy.close(&connection);
            }
        },
        Err(refused) => reject(shared, &connection, &refused),
    }
}

async fn admit_joiner(shared: &Shared, limits: &AcceptLimits, connection: Connection) {
    let Ok(_permit) = limits.joins.try_acquire() else {
        shared.refuse(
            Counter::RefusedBusy,
            connection.remote_address(),
            "too many joins at once",
        );
        return Close::Busy.close(&connection);
    };
    if timeout(JOIN_DEADLINE, (shared.handlers.join)(connection.clone()))
        .await
        .is_err()
    {
        Close::Slow.close(&connection);
    }
}

fn reject(shared: &Shared, connection: &Connection, refused: &Refused) {
    shared.refuse(refused.counter(), connection.remote_address(), &refused.to_string());
    refused.close().close(connection);
}
