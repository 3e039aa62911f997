//! Isolation under churn. Two domains have the same subnets and addresses. Endpoints are relabelled, attached, detached
//! and moved, and policies added and removed, at random and under all-to-all traffic. No datagram may cross domains or
//! pass an applied deny rule, even during another change. Between changes, all allowed traffic must arrive.
//!
//! `FABRIC_SEED` reproduces a run. A failed run prints its seed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use fabric_tests::chatter::{Chatter, Participant, Received, TrafficPath};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::netns::Netns;
use fabric_tests::rng::Rng;
use fabric_tests::scenario::{on_lab, progress, seed, step, tiered};

const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
const TEAMS: [&str; 3] = ["x", "y", "z"];
/// Rounds of changes. A count instead of a time window makes a seed repeat the same changes on any machine.
const ROUNDS: usize = 20;
const ROUNDS_LONG: usize = 200;

pub(crate) fn main() -> ExitCode {
    on_lab(
        "churn",
        3,
        Underlay::Ipv4,
        vec![step("domains_and_deny_rules_hold_under_churn", churn)],
    )
}

fn churn(lab: &Lab) -> Result<()> {
    let seed = seed()?;
    run(lab, seed).with_context(|| format!("FABRIC_SEED={seed}"))
}

fn run(lab: &Lab, seed: u64) -> Result<()> {
    let mut rng = Rng::new(seed);
    let mut domains = ["red", "blue"]
        .map(|name| Domain::new(lab, name))
        .into_iter()
        .collect::<Result<Vec<_>>>()?;
    let talkers: Vec<Participant> = domains.iter().flat_map(|domain| domain.participants(lab)).collect();
    let addresses: BTreeSet<IpAddr> = domains.iter().flat_map(Domain::addresses).collect();
    let mut watch = Checker::new(Chatter::start(&talkers, &Vec::from_iter(addresses))?);
    let (mut denied, mut stood, mut passed) = (0, 0, 0);
    let rounds = tiered(ROUNDS, ROUNDS_LONG);
    for _ in 0..rounds {
        for domain in &mut domains {
            domain.change(lab, &mut rng)?;
        }
        watch.changed(&domains);
        passed += watch.check_steady_state(&domains)?;
        denied += watch.denied.len();
        stood += watch.denied_during_change.len();
        // Datagrams sent during the next change get their own epoch.
        watch.chatter.next_epoch();
    }
    watch.end()?;
    progress(format!(
        "{rounds} rounds: {passed} paths allowed, {denied} denied by a policy, {stood} of them during a change"
    ));
    ensure!(denied > 0, "no deny rule was exercised");
    Ok(())
}

/// The paths that a policy denies, each with the denying rule list: `egress` at the sender or `ingress` at the
/// receiver.
type DeniedPaths = BTreeMap<TrafficPath, &'static str>;

/// Checks every received datagram against the policies of the epoch in which it was sent.
struct Checker {
    chatter: Chatter,
    /// The first epoch after the last change, and the first after the previous change.
    since: [u64; 2],
    /// The paths denied since the last change.
    denied: DeniedPaths,
    /// The paths that the same rule list also denied before the last change, and therefore during it.
    denied_during_change: DeniedPaths,
}

impl Checker {
    fn new(chatter: Chatter) -> Self {
        Self {
            chatter,
            since: [0; 2],
            denied: DeniedPaths::new(),
            denied_during_change: DeniedPaths::new(),
        }
    }

    /// Records that a change has been applied.
    fn changed(&mut self, domains: &[Domain]) {
        self.since = [self.chatter.next_epoch(), self.since[0]];
        let closed: DeniedPaths = domains.iter().flat_map(Domain::denied_paths).collect();
        let former = std::mem::replace(&mut self.denied, closed.clone());
        self.denied_during_change = closed;
        self.denied_during_change
            .retain(|way, list| former.get(way) == Some(list));
    }

    /// Fails if a datagram crossed domains or passed a deny rule.
    fn check(&self, received: &BTreeSet<Received>) -> Result<()> {
        let domain = |name: &str| name.split('/').next().map(str::to_owned);
        for Received { way, moment } in received {
            ensure!(
                domain(&way.by) == domain(&way.from),
                "isolation is broken: {way:?} at {moment}"
            );
            let closed = match self.since {
                [last, _] if *moment >= last => &self.denied,
                [_, former] if *moment >= former => &self.denied_during_change,
                // Sent before the last two changes, and received late.
                _ => continue,
            };
            ensure!(
                !closed.contains_key(way),
                "a deny rule was bypassed: {way:?} in epoch {moment}, changes at {:?}",
                self.since
            );
        }
        Ok(())
    }

    /// Checks that, between changes, allowed traffic arrives and denied traffic does not. Returns the number of allowed
    /// paths.
    fn check_steady_state(&self, domains: &[Domain]) -> Result<usize> {
        let moment = self.since[0];
        let open: BTreeSet<TrafficPath> = domains.iter().flat_map(Domain::allowed_paths).collect();
        // The second pass gives denied traffic as much time again to show up.
        for _ in 0..2 {
            let mut missing = open.clone();
            // The inner error is fatal: a violation must not be retried.
            eventually("all allowed traffic arrives", || {
                let received = self.chatter.take_received();
                if let Err(wrong) = self.check(&received) {
                    return Ok(Err(wrong));
                }
                for received in received.iter().filter(|received| received.moment == moment) {
                    missing.remove(&received.way);
                }
                match missing.first() {
                    None => Ok(Ok(())),
                    Some(first) => bail!("{} paths are blocked, such as {first:?}", missing.len()),
                }
            })??;
        }
        Ok(open.len())
    }

    /// Stops the traffic, and checks the remaining datagrams.
    fn end(mut self) -> Result<()> {
        self.chatter.stop();
        self.check(&self.chatter.take_received())
    }
}

/// The expected state of a domain.
struct Domain {
    name: String,
    /// Each endpoint's addresses and team.
    endpoints: BTreeMap<String, ([IpAddr; 2], &'static str)>,
    /// The current deny rule: (rule list, source team, destination team).
    deny: Option<(&'static str, &'static str, &'static str)>,
    roam: Netns,
    /// The host of the roaming endpoint, if it is attached.
    roaming_host: Option<&'static str>,
}

impl Domain {
    fn new(lab: &Lab, name: &str) -> Result<Self> {
        let demo = |name: &str| name.split_once('-').map(|(_, endpoint)| endpoint.to_owned());
        let workloads = lab.of_domain(name);
        let all = workloads.filter_map(|workload| Some((demo(&workload.name)?, (workload.addresses(), TEAMS[0]))));
        let mut domain = Self {
            name: name.to_owned(),
            endpoints: all.collect(),
            deny: None,
            roam: Netns::make(lab.netns(&format!("roam-{name}")))?,
            roaming_host: None,
        };
        domain.endpoints.insert(
            "roam".to_owned(),
            (["10.0.0.61".parse()?, "fd00::61".parse()?], TEAMS[0]),
        );
        for endpoint in domain.endpoints.keys() {
            lab.must_apply("fab1", &domain.manifest(endpoint))?;
        }
        Ok(domain)
    }

    fn manifest(&self, endpoint: &str) -> String {
        let (domain, ([v4, v6], team)) = (&self.name, &self.endpoints[endpoint]);
        format!(
            "{{kind: Endpoint, domain: {domain}, name: {endpoint}, spec: {{network: lan, addresses: [{v4}, \"{v6}\"], labels: {{team: {team}}}}}}}"
        )
    }

    fn participants(&self, lab: &Lab) -> Vec<Participant> {
        let talker = |name: &String| Participant {
            domain: self.name.clone(),
            name: name.clone(),
            netns: match name.as_str() {
                "roam" => self.roam.name.clone(),
                _ => lab.netns(&format!("{}-{name}", self.name)),
            },
        };
        self.endpoints.keys().map(talker).collect()
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.endpoints.values().flat_map(|(addresses, _)| *addresses).collect()
    }

    /// All paths between the endpoints, attached or not, each with the rule list that denies it, if any.
    fn paths(&self) -> Vec<(TrafficPath, Option<&'static str>)> {
        let mut ways = Vec::new();
        for (from, (_, from_team)) in &self.endpoints {
            for (by, (_, by_team)) in self.endpoints.iter().filter(|(by, _)| *by != from) {
                let speaks = self.deny.filter(|(_, from, to)| (from, to) == (from_team, by_team));
                ways.extend([true, false].map(|ipv4| {
                    let way = TrafficPath {
                        by: format!("{}/{by}", self.name),
                        from: format!("{}/{from}", self.name),
                        ipv4,
                    };
                    (way, speaks.map(|(list, ..)| list))
                }));
            }
        }
        ways
    }

    fn denied_paths(&self) -> DeniedPaths {
        let all = self.paths().into_iter();
        all.filter_map(|(way, list)| Some((way, list?))).collect()
    }

    /// The allowed paths between attached endpoints.
    fn allowed_paths(&self) -> BTreeSet<TrafficPath> {
        let roam = format!("{}/roam", self.name);
        let is_here = |way: &TrafficPath| self.roaming_host.is_some() || (way.by != roam && way.from != roam);
        let all = self.paths().into_iter();
        all.filter(|(way, list)| list.is_none() && is_here(way))
            .map(|(way, _)| way)
            .collect()
    }

    /// Makes a random change through a random host, and waits until it is applied.
    fn change(&mut self, lab: &Lab, rng: &mut Rng) -> Result<()> {
        let (host, domain) = (rng.pick(&HOSTS), self.name.clone());
        match rng.below(4) {
            0 => {
                let (from, to) = (rng.pick(&TEAMS), rng.pick(&TEAMS));
                let (subject, list, far, other) = match rng.below(2) {
                    0 => (to, "ingress", "from", from),
                    _ => (from, "egress", "to", to),
                };
                progress(format!("{domain}: {list} of {subject} denied {far} {other}"));
                let select = |team| format!("{{matchLabels: {{team: {team}}}}}");
                let rule = format!("{{action: deny, {far}: {{selector: {}}}}}", select(other));
                lab.must_apply(
                    host,
                    &format!(
                        "{{kind: SecurityPolicy, domain: {domain}, name: churn, spec: {{appliesTo: {}, {list}: [{rule}]}}}}",
                        select(subject)
                    ),
                )?;
                self.deny = Some((list, from, to));
            }
            1 if self.deny.is_some() && rng.below(3) == 0 => {
                progress(format!("{domain}: no policy"));
                lab.ctl(host, &["delete", "policy", "churn", "-d", &domain])?;
                // `delete` does not wait. Waiting for a later change ensures that the deletion is applied too.
                lab.must_apply(
                    host,
                    &format!(
                        "{{kind: Domain, name: {domain}, spec: {{defaultPolicy: allow, description: \"{}\"}}}}",
                        rng.below(1 << 20)
                    ),
                )?;
                self.deny = None;
            }
            2 => self.move_roaming_endpoint(lab, rng)?,
            _ => {
                let names: Vec<String> = self.endpoints.keys().cloned().collect();
                let (name, team) = (rng.pick(&names), rng.pick(&TEAMS));
                progress(format!("{domain}/{name} is of team {team}"));
                self.endpoints.entry(name.clone()).and_modify(|(_, of)| *of = team);
                lab.must_apply(host, &self.manifest(&name))?;
            }
        }
        Ok(())
    }

    fn move_roaming_endpoint(&mut self, lab: &Lab, rng: &mut Rng) -> Result<()> {
        let endpoint = format!("{}/roam", self.name);
        if let Some(host) = self.roaming_host.take() {
            lab.ctl(host, &["endpoint", "detach", &endpoint])?;
        }
        let host = rng.pick(&HOSTS);
        if rng.below(4) == 0 {
            progress(format!("{endpoint} is nowhere"));
            return Ok(());
        }
        progress(format!("{endpoint} is on {host}"));
        let attach = lab.try_ctl(host, &["endpoint", "attach", &endpoint, "--netns", &self.roam.name])?;
        if attach.status.success() {
            self.roaming_host = Some(host);
            return Ok(());
        }
        let why = String::from_utf8_lossy(&attach.stderr).into_owned();
        // A fifth move within three minutes is refused.
        ensure!(attach.status.code() == Some(75), "{why}");
        progress(why.trim());
        Ok(())
    }
}
