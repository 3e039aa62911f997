//! Runs a cluster of members without a datapath on the loopback interface, for `tests/bench.sh fleet`.
//!
//! The argument is the number of members. This process is the first, and starts itself again for each other one. Those
//! report what they see on standard output. The results are printed as lines of a name and a value.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use membership::id::Scope;
use membership::record::{Body, Key};
use membership::service::{self, Config, IntentWrite, Liveness, Membership};
use membership::wire::Versions;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::{Instant, sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(300);
/// It includes one keep-alive of each connection.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// Gossip mentions former neighbours for half a minute, and they change while the cluster forms.
const SETTLE_PERIOD: Duration = Duration::from_secs(30);
const WRITES: usize = 21;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<()> {
    match Vec::from_iter(std::env::args().skip(1)).as_slice() {
        [count] => measure(count.parse()?).await,
        [number, folder] => report(config(number.parse()?, Path::new(folder))).await,
        _ => bail!("usage: fabric-peers COUNT"),
    }
}

fn config(number: u16, folder: &Path) -> Config {
    Config {
        data: folder.join(number.to_string()),
        listen: SocketAddr::from((Ipv4Addr::from_bits(0x7f01_0001 + u32::from(number)), 7946)),
        advertise: Vec::new(),
        certificate_life: membership::pki::LEAF_LIFETIME,
        wire: Versions::SUPPORTED,
        intent: true,
    }
}

async fn start(config: Config) -> Result<Membership> {
    Ok(Membership::start(config, Arc::new(|_, request| Box::pin(async { Ok(request) }))).await?)
}

fn scope() -> Result<Scope> {
    Ok(Scope::Domain("bench".parse()?))
}

/// Prints `live COUNT`, `objects COUNT` and `dead NODE` when these change.
async fn report(config: Config) -> Result<()> {
    nix::sys::prctl::set_pdeathsig(nix::sys::signal::SIGKILL)?;
    let (peer, scope) = (start(config).await?, scope()?);
    let (mut members, mut changes) = (peer.members_changed(), peer.changes());
    let (mut shown, mut ever_live) = (BTreeSet::new(), BTreeSet::new());
    loop {
        let all = peer.members();
        let with = |liveness| all.iter().filter(move |it| it.liveness == liveness).map(|it| it.id);
        ever_live.extend(with(Liveness::Live));
        let dead = with(Liveness::Dead).filter(|it| ever_live.contains(it));
        let mut lines = BTreeSet::from_iter(dead.map(|it| format!("dead {it}")));
        lines.insert(format!("live {}", with(Liveness::Live).count()));
        lines.insert(format!("objects {}", peer.read(|it| it.intents(&scope).count())));
        lines
            .difference(&shown)
            .try_for_each(|line| writeln!(io::stdout(), "{line}"))?;
        shown = lines;
        tokio::select! {
            changed = members.changed() => changed?,
            _ = changes.recv() => {}
        }
    }
}

struct Peer {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
    deaths: usize,
}

impl Peer {
    async fn wait_for(&mut self, prefix: &str) -> Result<()> {
        loop {
            let line = timeout(TIMEOUT, self.lines.next_line()).await;
            match line.with_context(|| format!("waiting for {prefix:?}"))?? {
                Some(line) if format!("{line}\n").starts_with(prefix) => return Ok(()),
                Some(line) => self.deaths += usize::from(line.starts_with("dead")),
                None => bail!("a peer ended"),
            }
        }
    }

    /// Seconds of CPU time so far.
    fn cpu_time(&self) -> Result<f64> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.process.id().context("a peer ended")?))?;
        let read = |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("schedstat")).ok();
        let nanoseconds = |text: String| text.split(' ').next()?.parse::<f64>().ok();
        Ok(threads.flatten().filter_map(read).filter_map(nanoseconds).sum::<f64>() / 1e9)
    }

    fn resident_mb(&self) -> Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id().context("a peer ended")?))?;
        let kib = status.split_whitespace().skip_while(|it| *it != "VmRSS:").nth(1);
        Ok(kib.context("no VmRSS")?.parse::<f64>()? * 1024.0 / 1e6)
    }
}

/// The bytes that all peers have sent. They include those that gossip's codec sends to itself, which never leave a real host.
fn loopback_bytes() -> Result<f64> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let counters = devices.split_once("lo:").context("no loopback interface")?.1;
    Ok(counters.split_whitespace().next().context("no counter")?.parse()?)
}

/// Returns the seconds until all peers have printed a line.
async fn wait_for_all(peers: &mut [Peer], prefix: &str, since: Instant) -> Result<f64> {
    try_join_all(peers.iter_mut().map(|it| it.wait_for(prefix))).await?;
    Ok(since.elapsed().as_secs_f64())
}

async fn measure(count: u16) -> Result<()> {
    let (folder, mut out) = (tempfile::tempdir()?, io::stdout());
    service::init(&config(0, folder.path()), "peer-0".parse()?, "bench".parse()?).await?;
    let first = start(config(0, folder.path())).await?;
    let token = first.create_token(count.into(), Duration::from_secs(3600)).await?;
    for number in 1..count {
        service::join(
            &config(number, folder.path()),
            format!("peer-{number}").parse()?,
            &token,
        )
        .await?;
    }
    let (mut peers, began) = (Vec::new(), Instant::now());
    for number in 1..count {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(number.to_string()).arg(folder.path());
        let mut process = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let lines = BufReader::new(process.stdout.take().context("no output")?).lines();
        peers.push(Peer {
            process,
            lines,
            deaths: 0,
        });
    }
    let seconds = wait_for_all(&mut peers, &format!("live {count}\n"), began).await?;
    writeln!(out, "peers_start_s {seconds}")?;

    sleep(SETTLE_PERIOD).await;
    let cpu_time = |peers: &[Peer]| peers.iter().map(Peer::cpu_time).sum::<Result<f64>>();
    let (before, bytes_before) = (cpu_time(&peers)?, loopback_bytes()?);
    sleep(IDLE_PERIOD).await;
    let bytes = (loopback_bytes()? - bytes_before) / IDLE_PERIOD.as_secs_f64() / f64::from(count);
    writeln!(out, "peers_bytes {bytes}")?;
    let share = (cpu_time(&peers)? - before) / IDLE_PERIOD.as_secs_f64() / f64::from(count - 1);
    writeln!(
        out,
        "peers_cpu {}\npeers_mb {}",
        share * 100.0,
        peers[peers.len() / 2].resident_mb()?
    )?;

    for number in 1..=WRITES {
        let (key, began) = (Key::new("Note", &number.to_string()), Instant::now());
        let body = Some(Body {
            version: 1,
            bytes: vec![0; 200].into(),
        });
        first
            .write_intent(scope()?, "bench", vec![IntentWrite { key, body }])
            .await?;
        let seconds = wait_for_all(&mut peers, &format!("objects {number}\n"), began).await?;
        writeln!(out, "peers_spread_ms {}", seconds * 1e3)?;
    }
    writeln!(
        out,
        "peers_false_deaths {}",
        peers.iter().map(|it| it.deaths).sum::<usize>()
    )?;

    drop(peers.pop());
    writeln!(
        out,
        "peers_dead_s {}",
        wait_for_all(&mut peers, "dead", Instant::now()).await?
    )?;
    Ok(())
}
