//! Concurrent clients delete 200 workloads and redeploy them with the same addresses, under new names and on other
//! hosts. Meanwhile the workloads are probed through a router and from their own network. Afterwards each address must
//! answer from its new location, and no packet may reach an old one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::{eventually, within};
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::places::{Event, Place, Places};
use fabric_tests::scenario::{on_lab, progress, step};
use serde_json::Value;

const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
const COUNT: usize = 200;
/// The number of fixed probers: one per host, in another network, probing every address.
const PROBERS: usize = HOSTS.len();
/// Every `PROBER_STRIDE`-th redeployed workload also probes every `TARGET_STRIDE`-th address. More would overflow the
/// kernel's neighbour table, which holds 1,024 entries for all namespaces together.
const PROBER_STRIDE: usize = 50;
const TARGET_STRIDE: usize = 10;
/// The number of concurrent API clients.
const CLIENTS: usize = 6;
/// The timeout of an API call.
const API_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for all addresses to answer, which includes the expiry of stale neighbour entries.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn main() -> ExitCode {
    on_lab(
        "redeploy",
        HOSTS.len(),
        Underlay::Ipv4,
        vec![step("mass_redeployment_moves_every_address_to_its_new_host", redeploy)],
    )
}

/// One deployment of an address: generation `a` before the redeployment, or `b` after it.
#[derive(Debug, Clone, Copy)]
struct Deployment {
    /// The index of the address. The list of workloads has the probers first, then generation `a`, then `b`.
    number: usize,
    generation: char,
}

impl Deployment {
    fn name(self) -> String {
        format!("{}-{}", self.generation, self.number)
    }

    fn address(self) -> Ipv4Addr {
        let number = u32::try_from(self.number).unwrap_or_default();
        Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 50, 1, 0)) + number)
    }

    fn host(self) -> &'static str {
        let other = usize::from(self.generation == 'b');
        HOSTS[(self.number + other) % HOSTS.len()]
    }

    fn place(self) -> usize {
        PROBERS + self.number + if self.generation == 'b' { COUNT } else { 0 }
    }

    fn mac(self) -> String {
        format!("02:50:00:{:02x}:00:{:02x}", self.generation as u32, self.number)
    }

    fn manifest(self) -> String {
        endpoint(&self.name(), "lan", self.address(), &self.mac())
    }

    fn to_place(self, lab: &Lab) -> Place {
        Place {
            netns: lab.netns(&self.name()),
            host: lab.netns(self.host()),
            interface: self.name(),
            mac: self.mac(),
            address: self.address(),
        }
    }
}

fn all(generation: char) -> impl Iterator<Item = Deployment> {
    (0..COUNT).map(move |number| Deployment { number, generation })
}

fn endpoint(name: &str, network: &str, address: Ipv4Addr, mac: &str) -> String {
    format!(
        "{{kind: Endpoint, domain: mass, name: {name}, spec: {{network: {network}, addresses: [{address}], mac: \"{mac}\"}}}}\n"
    )
}

fn prober(lab: &Lab, number: usize) -> Place {
    Place {
        netns: lab.netns(&format!("asker-{number}")),
        host: lab.netns(HOSTS[number]),
        interface: format!("asker-{number}"),
        mac: format!("02:50:00:00:00:{number:02x}"),
        address: Ipv4Addr::new(10, 51, 0, u8::try_from(11 + number).unwrap_or(u8::MAX)),
    }
}

fn socket(lab: &Lab, host: &str) -> PathBuf {
    lab.host_folder(host).join("api.sock")
}

fn redeploy(lab: &Lab) -> Result<()> {
    let askers = (0..PROBERS).map(|number| prober(lab, number));
    let deployed = all('a').chain(all('b')).map(|deployment| deployment.to_place(lab));
    let mut places = Places::make(askers.chain(deployed).collect())?;
    deploy_first_generation(lab, &places)?;
    let (mut before, mut after) = (ProbePairs::new(), ProbePairs::new());
    for number in 0..PROBERS {
        let ways = start_probing(&mut places, number, 0..COUNT)?;
        before.extend(&ways);
        after.extend(ways);
    }
    for (generation, ways) in [('a', &mut before), ('b', &mut after)] {
        for it in all(generation).step_by(PROBER_STRIDE) {
            let others = (0..COUNT).step_by(TARGET_STRIDE).filter(|number| *number != it.number);
            ways.extend(start_probing(&mut places, it.place(), others)?);
        }
    }
    wait_for_replies(&places, 'a', &before)?;
    progress(format!("{COUNT} addresses answer"));
    redeploy_all(lab)?;
    progress("redeployed");
    wait_for_replies(&places, 'b', &after)?;
    check_no_misdelivery(&places, &after)?;
    check_owners(lab)
}

/// Pairs of a prober's index and the index of an address that it probes.
type ProbePairs = BTreeSet<(u32, usize)>;

/// Makes a workload probe these addresses continuously.
fn start_probing(places: &mut Places, by: usize, numbers: impl Iterator<Item = usize>) -> Result<ProbePairs> {
    let numbers: Vec<usize> = numbers.collect();
    let to = numbers.iter().map(|number| {
        Deployment {
            number: *number,
            generation: 'a',
        }
        .address()
    });
    places.start_prober(by, &to.collect::<Vec<_>>())?;
    let by = u32::try_from(by)?;
    Ok(numbers.into_iter().map(|number| (by, number)).collect())
}

/// Creates the domain, the fixed probers and the first generation.
fn deploy_first_generation(lab: &Lab, places: &Places) -> Result<()> {
    let head = "{kind: Domain, name: mass, spec: {defaultPolicy: allow}}\n---\n\
                {kind: Network, domain: mass, name: lan, spec: {subnets: [10.50.0.0/16]}}\n---\n\
                {kind: Network, domain: mass, name: askers, spec: {subnets: [10.51.0.0/16]}}\n---\n\
                {kind: Router, domain: mass, name: core, spec: {networks: [lan, askers]}}\n";
    let askers = places.all.iter().take(PROBERS);
    let mut manifests: Vec<String> = askers
        .map(|place| {
            let name = place.interface.clone();
            endpoint(&name, "askers", place.address, &place.mac)
        })
        .collect();
    manifests.extend(all('a').map(Deployment::manifest));
    lab.must_apply("fab1", &format!("{head}---\n{}", manifests.join("---\n")))?;
    for (number, host) in HOSTS.iter().enumerate() {
        let name = format!("asker-{number}");
        api::attach(&socket(lab, host), &format!("mass/{name}"), &name, API_TIMEOUT)?;
    }
    for_each_concurrently(|number| {
        attach(
            lab,
            Deployment {
                number,
                generation: 'a',
            },
        )
    })
}

/// Calls `each` for every address index, from several threads.
fn for_each_concurrently(each: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
    let next = AtomicUsize::new(0);
    let work = || -> Result<()> {
        loop {
            let number = next.fetch_add(1, Ordering::SeqCst);
            if number >= COUNT {
                return Ok(());
            }
            each(number)?;
        }
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(work)).collect();
        let mut ends = clients.into_iter().map(|client| client.join());
        ends.try_for_each(|end| end.unwrap_or_else(|_| Err(anyhow::anyhow!("a client panicked"))))
    })
}

/// Retries, because the host may not yet have received the endpoint or the release of its address.
fn attach(lab: &Lab, it: Deployment) -> Result<()> {
    eventually(format!("{} is attached on {}", it.name(), it.host()), || {
        let endpoint = format!("mass/{}", it.name());
        api::attach(&socket(lab, it.host()), &endpoint, &it.name(), API_TIMEOUT)
    })
}

/// Redeploys each address: detaches and deletes the old endpoint, then creates and attaches the new one, through
/// various hosts.
fn redeploy_all(lab: &Lab) -> Result<()> {
    for_each_concurrently(|number| {
        let [old, new] = ['a', 'b'].map(|generation| Deployment { number, generation });
        let by = |offset: usize| socket(lab, HOSTS[(number / HOSTS.len() + offset) % HOSTS.len()]);
        let name = old.name();
        api::detach(&socket(lab, old.host()), &format!("mass/{name}"), API_TIMEOUT)?;
        api::delete_endpoint(&by(0), "mass", &name, API_TIMEOUT)?;
        // Retry until this host has learned that the address is free.
        eventually(format!("{} is written", new.name()), || {
            api::apply(&by(1), &new.manifest(), API_TIMEOUT)
        })?;
        attach(lab, new)
    })
}

/// The replies expected in an epoch: one for each probed address, from this generation's workload.
fn expected_replies(moment: u64, generation: char, ways: &ProbePairs) -> Result<BTreeSet<Event>> {
    let answer = |(by, number): &(u32, usize)| {
        let it = Deployment {
            number: *number,
            generation,
        };
        let (by, address) = (*by, it.address());
        let place = u32::try_from(it.place())?;
        Ok(Event::Answered {
            moment,
            by,
            address,
            place,
        })
    };
    ways.iter().map(answer).collect()
}

fn check_none_missing(left: &BTreeSet<Event>) -> Result<()> {
    ensure!(
        left.is_empty(),
        "{} replies are missing, such as {:?}",
        left.len(),
        left.first()
    );
    Ok(())
}

/// Waits until every prober has a reply for each of its addresses from this generation's workload.
fn wait_for_replies(places: &Places, generation: char, ways: &ProbePairs) -> Result<()> {
    let mut left = expected_replies(places.next_epoch(), generation, ways)?;
    within(SETTLE_TIMEOUT, "every address answers from the right workload", || {
        for seen in places.take_events() {
            left.remove(&seen);
        }
        check_none_missing(&left)
    })
}

/// Checks that the new workloads answer all further probes, and that the old ones receive none.
fn check_no_misdelivery(places: &Places, ways: &ProbePairs) -> Result<()> {
    let moment = places.next_epoch();
    let wanted = expected_replies(moment, 'b', ways)?;
    let former: BTreeSet<u32> = all('a').filter_map(|it| u32::try_from(it.place()).ok()).collect();
    for round in 0..3 {
        let mut left = wanted.clone();
        within(SETTLE_TIMEOUT, format!("round {round}"), || {
            for seen in places.take_events() {
                let astray = match &seen {
                    Event::Asked { moment: at, place } => *at >= moment && former.contains(place),
                    Event::Answered { moment: at, place, .. } => *at >= moment && former.contains(place),
                };
                if astray {
                    return Ok(Err(anyhow::anyhow!("an old workload still gets traffic: {seen:?}")));
                }
                left.remove(&seen);
            }
            check_none_missing(&left)?;
            Ok(Ok(()))
        })??;
    }
    Ok(())
}

/// Checks that all hosts have converged, report the same single owner for each address, and have programmed the domain.
fn check_owners(lab: &Lab) -> Result<()> {
    lab.converged(&HOSTS)?;
    let mut wanted: BTreeMap<String, (String, String)> = all('b')
        .map(|it| (it.address().to_string(), (it.name(), it.host().to_owned())))
        .collect();
    for (number, host) in HOSTS.iter().enumerate() {
        let place = prober(lab, number);
        wanted.insert(place.address.to_string(), (place.interface, (*host).to_owned()));
    }
    for host in HOSTS {
        eventually(format!("{host} reports the expected address owners"), || {
            let answer = lab.json(host, &["get", "endpoints", "-d", "mass"])?;
            let mut owners = BTreeMap::new();
            for endpoint in answer.as_array().context("no list of endpoints")? {
                let (address, owner) = owner(endpoint)?;
                let twice = owners.insert(address.clone(), owner);
                ensure!(twice.is_none(), "{address} has two owners: {twice:?} and {endpoint}");
            }
            ensure!(owners == wanted, "{owners:?}");
            let status = lab.json(host, &["status"])?;
            let domains = status["domains"].as_array().context("no domains")?;
            let mass = domains.iter().find(|it| it["name"] == "mass").context("no domain")?;
            let all = mass["endpoints"] == wanted.len() && mass["attached"] == wanted.len();
            let calm = mass["programmed"] == true && mass["conditions"].as_array().is_some_and(Vec::is_empty);
            ensure!(all && calm, "{mass}");
            Ok(())
        })?;
    }
    Ok(())
}

/// An endpoint's address, name and host. Fails if the endpoint has any condition.
fn owner(endpoint: &Value) -> Result<(String, (String, String))> {
    let status = &endpoint["status"];
    let conditions = status["conditions"].as_array().context("conditions")?;
    ensure!(conditions.is_empty(), "{endpoint}");
    let text = |value: &Value| value.as_str().map(str::to_owned).with_context(|| endpoint.to_string());
    Ok((
        text(&status["addresses"][0])?,
        (text(&endpoint["name"])?, text(&status["attachment"]["name"])?),
    ))
}
