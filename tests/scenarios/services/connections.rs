//! Persistent HTTP connections, used to detect whether an event resets or stalls any of them.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use fabric_tests::deadline::DEADLINE;
use fabric_tests::netns::{Netns, inside};

use super::path::Path;
use super::web::PORT;
use super::world::Dual;

#[derive(Default)]
pub(super) struct Connections(Vec<TcpStream>);

impl Connections {
    /// Waits until a path works, then adds connections over it.
    pub(super) fn over(&mut self, path: &Path<'_>, count: usize) -> Result<()> {
        path.connects()?;
        self.open(path.from, path.destination, PORT, count).map(drop)
    }

    /// Adds connections, half in each address family. Returns the distinct replies.
    pub(super) fn open(&mut self, from: &Netns, to: Dual, port: u16, count: usize) -> Result<BTreeSet<String>> {
        let connect = |ip| {
            let stream =
                TcpStream::connect_timeout(&(ip, port).into(), DEADLINE).with_context(|| format!("TCP to {ip}"))?;
            stream.set_read_timeout(Some(DEADLINE))?;
            Ok(stream)
        };
        let added = Self(inside(&from.name, || {
            to.into_iter().cycle().take(count).map(connect).collect()
        })?);
        let replies = added.exchange();
        self.0.extend(added.0);
        replies
    }

    /// The source port of a connection to this address.
    pub(super) fn local_port(&self, to: IpAddr) -> Result<u16> {
        let stream = self
            .0
            .iter()
            .find(|it| it.peer_addr().is_ok_and(|peer| peer.ip() == to));
        Ok(stream.context("no such connection")?.local_addr()?.port())
    }

    /// Sends a request on every connection. Returns the distinct replies.
    pub(super) fn exchange(&self) -> Result<BTreeSet<String>> {
        self.exchange_padded(0)
    }

    /// As [`Self::exchange`], with requests that are this many bytes longer.
    pub(super) fn exchange_padded(&self, bytes: usize) -> Result<BTreeSet<String>> {
        let request = format!("GET / HTTP/1.1\r\nhost: web{}\r\n\r\n", " ".repeat(bytes));
        for mut stream in &self.0 {
            stream
                .write_all(request.as_bytes())
                .with_context(|| format!("{stream:?}"))?;
        }
        self.0
            .iter()
            .map(|stream| body(stream).with_context(|| format!("{stream:?}")))
            .collect()
    }

    /// Waits, without sending anything, until every connection is reset.
    pub(super) fn are_reset(&self) -> Result<()> {
        self.0.iter().try_for_each(|mut stream| match stream.read(&mut [0]) {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(()),
            other => Err(anyhow!("{stream:?} was not reset: {other:?}")),
        })
    }

    /// Keeps all connections busy during an action, and checks them after it.
    pub(super) fn survive(&self, action: impl FnOnce() -> Result<()>) -> Result<()> {
        during(Duration::from_millis(100), || self.exchange().map(drop), action)
    }
}

/// Reads an HTTP response's body. One read suffices, because nginx sends a short response as one segment.
fn body(mut stream: &TcpStream) -> Result<String> {
    let mut response = [0; 512];
    let length = stream.read(&mut response)?;
    let response = String::from_utf8_lossy(&response[..length]);
    Ok(response.split_once("\r\n\r\n").context("closed")?.1.to_owned())
}

/// Repeats a probe while an action runs, and once after it.
pub(super) fn during(
    interval: Duration,
    probe: impl Fn() -> Result<()> + Send,
    action: impl FnOnce() -> Result<()>,
) -> Result<()> {
    thread::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();
        let prober = scope.spawn(move || {
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                probe()?;
            }
            probe()
        });
        action()?;
        drop(running);
        prober.join().map_err(|_| anyhow!("the probe panicked"))?
    })
}
