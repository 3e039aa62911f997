//! Serves `nodes.healthPort`, by which an outside load balancer finds the hosts that have backends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

use crate::reconcile::directory::Directory;

const SCAN_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTIONS_PER_PORT: usize = 64;

pub(crate) async fn run(directory: Directory) {
    let (mut tasks, mut servers, mut failed) = (JoinSet::new(), BTreeMap::<u16, AbortHandle>::new(), BTreeSet::new());
    loop {
        let mut wanted = backends(&directory);
        failed.retain(|port| wanted.contains_key(port));
        let unwanted = servers.extract_if(.., |port, server| server.is_finished() || wanted.remove(port).is_none());
        unwanted.for_each(|(_, server)| server.abort());
        while tasks.try_join_next().is_some() {}
        for port in wanted.into_keys() {
            let addresses: [SocketAddr; 2] = [
                (Ipv6Addr::UNSPECIFIED, port).into(),
                (Ipv4Addr::UNSPECIFIED, port).into(),
            ];
            match TcpListener::bind(&addresses[..]).await {
                Ok(listener) => drop(servers.insert(port, tasks.spawn(serve(listener, port, directory.clone())))),
                Err(error) if failed.insert(port) => {
                    tracing::warn!(port, %error, "cannot open a load balancer's health port")
                }
                Err(_) => {}
            }
        }
        membership::timer::sleep(SCAN_INTERVAL).await;
    }
}

/// The number of local backends behind each health port.
fn backends(directory: &Directory) -> BTreeMap<u16, usize> {
    let content = directory.read();
    let host = content
        .workloads
        .values()
        .find_map(|workload| workload.port.options.host.as_ref());
    host.map(|host| host.health_ports.clone()).unwrap_or_default()
}

/// Ends at an error, after which the next scan opens the port again.
async fn serve(listener: TcpListener, port: u16, directory: Directory) {
    let clients = stream::unfold(listener, |listener| async {
        Some((listener.accept().await.ok()?.0, listener))
    });
    let count = || backends(&directory).get(&port).copied().unwrap_or(0);
    clients
        .for_each_concurrent(CONNECTIONS_PER_PORT, |client| answer(client, count()))
        .await;
}

async fn answer(client: TcpStream, backends: usize) {
    let respond = service_fn(move |_| async move {
        Response::builder()
            .status(if backends == 0 {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::OK
            })
            .header("Content-Type", "application/json")
            .header("X-Load-Balancing-Endpoint-Weight", backends)
            .body(format!("{{\"localEndpoints\":{backends}}}\n"))
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(client), respond);
    let _client_failed = tokio::time::timeout(REQUEST_TIMEOUT, connection).await;
}
