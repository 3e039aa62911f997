//! Measures the rate of API writes, and the time until a policy change affects traffic.

use std::fs;
use std::io::{self, Write as _};
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

/// The interval between probes, and so the resolution of the measurement.
const PROBE_INTERVAL: Duration = Duration::from_micros(500);
/// After this long without a reply, the traffic counts as denied.
const SILENCE: Duration = Duration::from_millis(200);
/// The timeout of a change.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Denies and allows traffic repeatedly. Prints the milliseconds from each allowing write to the first reply.
pub(crate) fn time_to_first_reply(to: SocketAddr, api: &Path, [allow, deny]: [&Path; 2], times: u32) -> Result<()> {
    let (allow, deny) = (read(allow)?, read(deny)?);
    for _ in 0..times {
        apply(api, &deny)?;
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect(to)?;
        wait_for_silence(&socket)?;
        let milliseconds = thread::scope(|scope| -> Result<f64> {
            let began = now();
            let written = scope.spawn(|| apply(api, &allow));
            let arrived = wait_for_reply(&socket);
            written
                .join()
                .unwrap_or_else(|_| bail!("the writer thread panicked"))
                .context("allowing")?;
            Ok((arrived? - began).as_secs_f64() * 1e3)
        })?;
        writeln!(io::stdout(), "{milliseconds:.1}")?;
    }
    Ok(())
}

/// Applies the manifests of a folder at a target rate, and prints the achieved changes per second.
pub(crate) fn changes(api: &Path, folder: &Path, rate: u32, seconds: u64, writers: usize) -> Result<()> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))? {
        paths.push(entry?.path());
    }
    paths.sort();
    let manifests = paths.iter().map(|path| read(path)).collect::<Result<Vec<_>>>()?;
    ensure!(!manifests.is_empty(), "{} is empty", folder.display());
    let (began, over, next) = (now(), Duration::from_secs(seconds), AtomicU32::new(0));
    let written = thread::scope(|scope| -> Result<u32> {
        let writers: Vec<_> = (0..writers)
            .map(|_| scope.spawn(|| write_when_due(api, &manifests, rate, &next, (began, over))))
            .collect();
        let counts = writers.into_iter().map(|writer| writer.join().unwrap_or(Ok(0)));
        counts.sum()
    })?;
    writeln!(
        io::stdout(),
        "{:.1}",
        f64::from(written) / began.elapsed().as_secs_f64()
    )?;
    Ok(())
}

/// Applies each next manifest when it is due, until the time is up. Returns the number applied.
fn write_when_due(
    api: &Path,
    manifests: &[String],
    rate: u32,
    next: &AtomicU32,
    (began, over): (Instant, Duration),
) -> Result<u32> {
    let mut written = 0;
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let due = Duration::from_secs(1) * number / rate;
        if due >= over || began.elapsed() >= over {
            return Ok(written);
        }
        thread::sleep(due.saturating_sub(began.elapsed()));
        apply(api, &manifests[number as usize % manifests.len()])?;
        written += 1;
    }
}

/// Sends probes until one is answered, and returns the time of the reply.
fn wait_for_reply(socket: &UdpSocket) -> Result<Instant> {
    socket.set_read_timeout(Some(PROBE_INTERVAL))?;
    let end = now() + TIMEOUT;
    while now() < end {
        // A failed send is retried by the next probe.
        drop(socket.send(b"?"));
        if socket.recv(&mut [0; 64]).is_ok() {
            return Ok(now());
        }
    }
    bail!("no answer within {TIMEOUT:?} after the change")
}

/// Sends probes until the replies stop.
fn wait_for_silence(socket: &UdpSocket) -> Result<()> {
    socket.set_read_timeout(Some(PROBE_INTERVAL))?;
    let (end, mut since) = (now() + TIMEOUT, now());
    while now() < end {
        drop(socket.send(b"?"));
        if socket.recv(&mut [0; 64]).is_ok() {
            since = now();
        } else if since.elapsed() >= SILENCE {
            return Ok(());
        }
    }
    bail!("replies still arrive {TIMEOUT:?} after the deny")
}

#[expect(clippy::disallowed_methods, reason = "it measures")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))
}

pub(crate) fn apply(api: &Path, manifest: &str) -> Result<()> {
    fabric_tests::api::apply(api, manifest, TIMEOUT)
}
