//! One tenant fills each shared resource in turn, while another attaches, applies and connects.

use std::any::Any;
use std::io::{BufRead as _, BufReader};
use std::net::UdpSocket;
use std::ops::Range;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::{Netns, inside};
use fabric_tests::scenario::tiered;

use super::provider::{attach, is_connected};
use super::shell::Shell;
use super::{document, manifest};

/// The tenant that takes all it can get. Its workload and its API node are on fab1, like the victim's.
struct Hog<'a> {
    shell: Shell<'a>,
    workload: Netns,
}

/// Fills a resource, and checks that the excess is reported. The result keeps the resource full.
type Fill = fn(&Hog<'_>) -> Result<Box<dyn Any>>;

const RESOURCES: &[(&str, Fill)] = &[
    ("services", services),
    ("chain steps", steps),
    ("health checks", health_checks),
    ("flows and connections", connections),
    ("API requests", requests),
    ("captures", captures),
];
/// A debug build takes too long for this.
const LARGE_RESOURCES: &[(&str, Fill)] = &[("rules", rules)];

pub(super) fn fill_each(lab: &Lab) -> Result<()> {
    let (root, victim) = (
        Shell::root(lab)?,
        Shell::user(lab, "vera --role editor -d victim")?.via("192.0.2.1"),
    );
    root.apply(&(manifest("hog", 2, "web") + &manifest("victim", 2, "web")))?;
    let hog = Hog {
        shell: Shell::user(lab, "hugo --role editor -d hog")?.via("192.0.2.1"),
        workload: attach(lab, "hog", "e0")?,
    };
    let _peer = attach(lab, "hog", "e1")?;
    for (index, (resource, fill)) in RESOURCES.iter().chain(tiered(&[][..], LARGE_RESOURCES)).enumerate() {
        let full = fill(&hog).with_context(|| format!("filling {resource}"))?;
        works(lab, &victim, index).with_context(|| format!("with {resource} full"))?;
        drop(full);
        hog.shell.write("m.yaml", manifest("hog", 2, "web"))?;
        hog.shell.ok("apply --prune -f m.yaml")?;
        eventually(format!("recovery from {resource}"), || {
            ensure!(!hog.shell.ok("describe domain hog")?.contains("ShareExceeded"));
            Ok(())
        })?;
    }
    Ok(())
}

/// The victim adds an entry to each table, and uses it.
fn works(lab: &Lab, victim: &Shell<'_>, round: usize) -> Result<()> {
    let port = 100 + round;
    let objects = [
        (
            "LoadBalancer",
            format!("addresses: [10.2.9.9], ports: [{{port: {port}}}], backends: {{selector: {{}}}}"),
        ),
        (
            "SecurityPolicy",
            format!("appliesTo: {{}}, ingress: [{{action: deny, protocol: tcp, ports: [{port}]}}]"),
        ),
        (
            "Chain",
            format!(
                "appliesTo: {{}}, direction: egress, steps: [{{function: builtin/dscp-mark, config: {{dscp: {round}}}}}]"
            ),
        ),
    ];
    victim.apply(&String::from_iter(
        objects.map(|(kind, spec)| document(kind, "victim", "main", &spec)),
    ))?;
    let ends = [attach(lab, "victim", "e0")?, attach(lab, "victim", "e1")?];
    ensure!(is_connected(&ends)?, "no connection");
    victim.ok("capture victim/e0 -w c.pcapng --duration 1s")?;
    ensure!(!victim.ok("describe domain victim")?.contains("ShareExceeded"));
    ["e0", "e1"].iter().try_for_each(|name| {
        Shell::root(lab)?
            .ok(&format!("endpoint detach victim/{name}"))
            .map(drop)
    })
}

impl Hog<'_> {
    /// Applies many objects of a kind, and waits for the domain's condition.
    fn exceed(&self, kind: &str, count: usize, spec: impl Fn(usize) -> String, reported: &str) -> Result<Box<dyn Any>> {
        self.shell.write(
            "m.yaml",
            String::from_iter((0..count).map(|n| document(kind, "hog", &format!("o{n}"), &spec(n)))),
        )?;
        self.shell.ok("apply -f m.yaml")?;
        eventually("the condition", || {
            self.shell.exits(0, "describe domain hog", &["ShareExceeded", reported])
        })?;
        Ok(Box::new(()))
    }
}

struct Running(Child);

impl Running {
    fn start(mut command: Command) -> Result<Self> {
        Ok(Self(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(item)).join(",")
}

fn services(hog: &Hog<'_>) -> Result<Box<dyn Any>> {
    let ports = list(64, |n| format!("{{port: {}}}", n + 1));
    let spec = |n| {
        let addresses = list(8, |host| format!("10.2.{}.{}", n + 1, host + 1));
        format!("addresses: [{addresses}], ports: [{ports}], backends: {{selector: {{}}}}")
    };
    hog.exceed("LoadBalancer", 130, spec, "SERVICES")
}

fn rules(hog: &Hog<'_>) -> Result<Box<dyn Any>> {
    let spec = |n: usize| {
        let rule = |index| {
            let cidrs = list(8, |host| format!("{}.{}.{index}.{host}/32", 11 + n / 250, n % 250));
            format!("{{action: allow, from: {{cidrs: [{cidrs}]}}}}")
        };
        format!("appliesTo: {{}}, ingress: [{}]", list(32, rule))
    };
    let policies = |numbers: Range<usize>| {
        String::from_iter(numbers.map(|n| document("SecurityPolicy", "hog", &format!("o{n}"), &spec(n))))
    };
    hog.shell.apply(&policies(0..460))?;
    hog.shell.write("m.yaml", policies(460..470))?;
    hog.shell.exits(65, "apply -f m.yaml", &["the limits are"])?;
    Ok(Box::new(()))
}

/// A host loads only the chains that select a local endpoint, at most 8 steps for each.
fn steps(hog: &Hog<'_>) -> Result<Box<dyn Any>> {
    let steps = list(8, |_| "{function: builtin/dns-filter}".to_owned());
    let objects = (0..520).map(|n| {
        document(
            "Chain",
            "hog",
            &format!("o{n}"),
            &format!("appliesTo: {{}}, direction: egress, steps: [{steps}]"),
        )
    });
    hog.shell.apply(&String::from_iter(objects))?;
    hog.shell.exits(0, "describe endpoint hog/e0", &["TooManySteps"])?;
    Ok(Box::new(()))
}

fn health_checks(hog: &Hog<'_>) -> Result<Box<dyn Any>> {
    let spec = |n| {
        let check = "healthCheck: {type: tcp, interval: 200ms}";
        format!(
            "addresses: [10.2.9.9], ports: [{{port: {}}}], backends: {{selector: {{}}}}, {check}",
            n + 1
        )
    };
    hog.exceed("LoadBalancer", 105, spec, "health checks")
}

/// A scan of more ports than the tables of half-open connections and of flows hold.
fn connections(hog: &Hog<'_>) -> Result<Box<dyn Any>> {
    inside(&hog.workload.name, || {
        for _ in 0..3 {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            (1..=u16::MAX).try_for_each(|port| socket.send_to(b"?", ("10.2.0.3", port)).map(drop))?;
        }
        Ok(())
    })?;
    Ok(Box::new(()))
}

/// More requests than the daemon handles at once, whose bodies never arrive.
fn requests(hog: &Hog<'_>) -> Result<Box<dyn Any>> {
    let urls = "https://192.0.2.1:7791/v1/apply?[1-88]";
    let options = "-q -sk --noproxy * --cert user.pem -Z --parallel-immediate --parallel-max 88 \
        --retry 30 --retry-all-errors --retry-delay 1 -d {} -H Content-Length:99";
    // Handshakes are limited per client address. From only one, requests would time out as fast as they connect.
    // From many, a debug build on a busy machine would finish none of the handshakes within their timeout.
    let start = |host| {
        let arguments = format!("{options} --interface 127.0.0.{host} {urls}");
        Running::start(hog.shell.command("curl", &arguments))
    };
    let curls = (2..5).map(start).collect::<Result<Vec<_>>>()?;
    eventually("the user is refused", || {
        ensure!(hog.shell.ok("get domains").is_err(), "it has a connection left");
        Ok(())
    })?;
    Ok(Box::new(curls))
}

fn captures(hog: &Hog<'_>) -> Result<Box<dyn Any>> {
    let start = |n| {
        let mut capture = Running::start(
            hog.shell
                .fabricctl(&format!("capture hog/e0 -w {n}.pcapng --duration 5m"))?,
        )?;
        BufReader::new(capture.0.stderr.as_mut().context("no pipe")?).read_line(&mut String::new())?;
        anyhow::Ok(capture)
    };
    let running = (0..4).map(start).collect::<Result<Vec<_>>>()?;
    hog.shell.exits(75, "capture hog/e0 -w c.pcapng", &["too many"])?;
    Ok(Box::new(running))
}
