//! Outgoing connections: makes the attempts that the [`Dialer`] schedules, and reports their results to it.
//!
//! [`Dialer`]: super::dialer::Dialer

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::Connection;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::admission::{self, Refused};
use super::table::Dialled;
use super::{Shared, link};
use crate::counter::Counter;
use crate::id::NodeId;
use crate::pki;
use crate::wallclock;

const TICK: Duration = Duration::from_millis(100);
const DIAL_DEADLINE: Duration = Duration::from_secs(5);

/// Dials until the mesh stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_idle = shared.dialer().is_idle();
        tokio::select! {
            _ = ticks.tick(), if !is_idle => {}
            () = shared.dial_wanted.notified(), if is_idle => continue,
            () = shared.stop.cancelled() => return,
        }
        let due = shared.dialer().due(wallclock::monotonic());
        for (peer, address) in due {
            let shared = shared.clone();
            shared
                .clone()
                .tasks
                .spawn(async move { dial_peer(&shared, peer, address).await });
        }
    }
}

async fn dial_peer(shared: &Arc<Shared>, peer: NodeId, address: SocketAddr) {
    let stood = match connect(shared, peer, address).await {
        Ok(connection) => link::serve(shared, peer, Dialled::Outbound, connection).await,
        Err(why) => {
            tracing::debug!(%peer, %address, "dial failed: {why}");
            false
        }
    };
    if !stood {
        shared.counters.add(Counter::DialsFailed);
        shared.dialer().failed(peer, wallclock::monotonic(), &mut rand::rng());
    }
}

async fn connect(shared: &Shared, peer: NodeId, address: SocketAddr) -> Result<Connection, String> {
    let tls_config = shared.tls_config();
    let name = pki::dns_name(peer, tls_config.roots.cluster());
    let connecting = shared
        .endpoint
        .connect_with(tls_config.client.clone(), address, &name)
        .map_err(|error| error.to_string())?;
    let connection = match timeout(DIAL_DEADLINE, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => {
            note_refusal(shared, address, &error);
            return Err(error.to_string());
        }
        Err(_) => return Err("no answer in time".to_owned()),
    };
    match admission::peer(&connection, &tls_config.roots, shared.own, wallclock::since_epoch()) {
        Ok(found) if shared.removed().contains(&found) => Err(refuse(shared, &connection, &Refused::Removed(found))),
        Ok(found) if found == peer => Ok(connection),
        Ok(found) => Err(refuse(shared, &connection, &Refused::WrongPeer(found))),
        Err(refused) => Err(refuse(shared, &connection, &refused)),
    }
}

/// Opens a connection outside the mesh protocol. `client` determines how the server is verified.
pub(super) async fn connect_with(
    shared: &Shared,
    client: quinn::ClientConfig,
    address: SocketAddr,
    name: &str,
) -> Result<Connection, String> {
    let connecting = shared.endpoint.connect_with(client, address, name);
    let connecting = connecting.map_err(|error| error.to_string())?;
    match timeout(DIAL_DEADLINE, connecting).await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no answer in time".to_string()),
    }
}

/// Records a certificate failure as a refusal, since it is more significant than an unreachable address.
fn note_refusal(shared: &Shared, address: SocketAddr, error: &quinn::ConnectionError) {
    let counter = admission::handshake_failure_counter(error);
    if counter == Counter::RefusedCertificate {
        shared.refuse(counter, address, &admission::describe_handshake_error(error));
    }
}

fn refuse(shared: &Shared, connection: &Connection, refused: &Refused) -> String {
    shared.refuse(refused.counter(), connection.remote_address(), &refused.to_string());
    refused.close().close(connection);
    refused.to_string()
}
