//! etcd as the store: an existing cluster switches to it, writes through its failures, and is rebuilt from it.

mod etcd;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::cni::Plugin;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::fault::Stopped;
use fabric_tests::flow::check_connectivity;
use fabric_tests::lab::{Lab, Underlay, repository};
use fabric_tests::netns::{Netns, output, run};
use fabric_tests::peer::Peer;
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{on, progress, step};
use fabric_tests::tenant::{Tenant, object};
use serde_json::{Value, json};

use self::etcd::{Etcd, MEMBERS, QUOTA_BYTES};

const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
/// The signer of the package among the release fixtures.
const SIGNER: &str = "ed25519:78746146b2ba60cfe7584b86c65cbad49d031f8aa6064167923548b765cee1fc";

struct Site {
    etcd: Etcd,
    lab: Lab,
    next_name: AtomicUsize,
    /// The endpoints in `shop` whose creation was acknowledged.
    acknowledged: Mutex<BTreeSet<String>>,
}

pub(crate) fn main() -> ExitCode {
    on(
        "store",
        Site::make,
        vec![
            step("an_existing_cluster_switches_to_etcd_node_by_node", switch_on),
            step("concurrent_writers_are_serialized", concurrent),
            step("lease_renewals_count_as_successful_requests", renewals),
            step("writes_survive_a_killed_leader", killed_leader),
            step("a_paused_node_catches_up_after_a_compaction", compaction),
            step("a_full_quota_fails_writes_until_it_is_cleared", full_quota),
            step("a_restored_snapshot_loses_no_write_and_revives_no_object", snapshot),
            step("deleted_keys_are_written_again", deleted_keys),
            step("without_etcd_only_object_writes_fail", outage),
            step("a_cluster_switches_etcd_off_and_on_again", switch_off),
            step("init_restores_a_cluster_after_all_hosts_are_lost", rebuild),
        ],
    )
}

impl Site {
    fn make() -> Result<Self> {
        let lab = Lab::up("store", HOSTS.len(), Underlay::Ipv4)?;
        let policy = format!("allow, trustedSigners: ['{SIGNER}']");
        Tenant::create(
            &lab,
            "shop",
            &policy,
            &[object("Network", "lan", "subnets: [10.1.0.0/16]")],
        )?;
        Ok(Self {
            etcd: Etcd::create(lab.netns("underlay"))?,
            lab,
            next_name: AtomicUsize::new(0),
            acknowledged: Mutex::default(),
        })
    }

    fn configure(&self, host: &str, uses_etcd: bool) -> Result<()> {
        let (file, section) = (self.lab.host_folder(host).join("config.toml"), self.etcd.section());
        let text = fs::read_to_string(&file)?.replace(&section, "");
        fs::write(file, if uses_etcd { text + &section } else { text })?;
        self.lab.sh(&["stop", host])?;
        self.lab.sh(&["start", host])
    }

    fn apply(&self, host: &str, manifest: &str) -> Result<()> {
        api::apply(&self.lab.host_folder(host).join("api.sock"), manifest, DEADLINE)
    }

    /// Creates an endpoint, and returns its name.
    fn write(&self, host: &str) -> Result<String> {
        let name = format!("e-{}", self.next_name.fetch_add(1, Ordering::Relaxed));
        self.apply(
            host,
            &format!("{{kind: Endpoint, domain: shop, name: {name}, spec: {{network: lan}}}}"),
        )?;
        self.acknowledged
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(name.clone());
        Ok(name)
    }

    fn refusal(&self, host: &str) -> Result<String> {
        Ok(format!("{:#}", self.write(host).err().context("the write succeeded")?))
    }

    fn alarms(&self, host: &str) -> Result<String> {
        Ok(self.lab.json(host, &["status"])?["alarms"].to_string())
    }

    fn stored_keys(&self) -> Result<String> {
        self.etcd.ctl("get --prefix /fabric/ --keys-only")
    }

    fn has_acknowledged(&self, endpoints: &Value) -> Result<()> {
        let names = endpoints
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|it| it["name"].as_str());
        let names = BTreeSet::from_iter(names.map(str::to_owned));
        let lost = &*self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner) - &names;
        ensure!(lost.is_empty(), "lost {lost:?}");
        Ok(())
    }

    /// Checks that every host writes again, and that hosts and etcd have every acknowledged write, without conflicts.
    fn recovers(&self) -> Result<()> {
        for host in HOSTS {
            eventually(format!("{host} writes"), || self.write(host))?;
            lacks(&self.alarms(host)?, &["store-unavailable"])?;
        }
        self.lab.converged(&HOSTS)?;
        self.has_acknowledged(&self.lab.json("fab1", &["get", "endpoints", "-d", "shop"])?)?;
        let conflicts = self.lab.json("fab1", &["conflicts"])?;
        ensure!(conflicts["conflicts"] == json!([]), "{conflicts}");
        let (keys, names) = (
            self.stored_keys()?,
            self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner),
        );
        names
            .iter()
            .try_for_each(|it| contains(&keys, &[&format!("/objects/shop/Endpoint/{it}\n")]))
    }
}

/// Runs the action on all hosts at once.
fn on_all<T: Send>(action: impl Fn(&'static str) -> T + Sync) -> [T; 3] {
    thread::scope(|scope| {
        let threads = HOSTS.map(|host| scope.spawn(|| action(host)));
        threads.map(|it| it.join().expect("the writer does not panic"))
    })
}

fn switch_on(site: &Site) -> Result<()> {
    site.write("fab2")?;
    site.configure("fab1", true)?;
    site.write("fab1")?;
    eventually("fab2 refers to fab1", || {
        contains(&site.refusal("fab2")?, &["fab1", "[store]"])
    })?;
    HOSTS[1..].iter().try_for_each(|host| site.configure(host, true))?;
    let package = repository()
        .join("tests/releases/95e20c0/gate.fpk")
        .display()
        .to_string();
    site.lab.ctl("fab3", &["function", "push", "shop/gate", &package])?;
    contains(
        &site.stored_keys()?,
        &["/objects/red/Domain/red", "/packages/shop/gate/"],
    )?;
    site.recovers()
}

fn concurrent(site: &Site) -> Result<()> {
    for round in 0..20 {
        let edit = |host| {
            format!(
                "{{kind: Network, domain: shop, name: same, spec: {{subnets: [10.9.0.0/24], description: {host}-{round}}}}}"
            )
        };
        on_all(|host| site.apply(host, &edit(host)))
            .into_iter()
            .collect::<Result<()>>()?;
        let claims = [
            on_all(|host| {
                let spec = format!("network: lan, addresses: [10.1.9.{}]", round + 1);
                site.apply(
                    host,
                    &format!("{{kind: Endpoint, domain: shop, name: {host}-{round}, spec: {{{spec}}}}}"),
                )
            }),
            on_all(|host| {
                let network = format!(
                    "name: n-{round}, spec: {{subnets: [10.{round}.0.0/24], vni: {}}}",
                    5000 + round
                );
                site.apply(
                    host,
                    &format!("{{kind: Domain, name: {host}}}\n--- {{kind: Network, domain: {host}, {network}}}"),
                )
            }),
        ];
        for results in claims {
            ensure!(
                results.iter().flatten().count() == 1,
                "not exactly one winner: {results:?}"
            );
        }
    }
    progress("a batch larger than a transaction's 128 operations");
    let endpoint = |n| format!("--- {{kind: Endpoint, domain: shop, name: bulk-{n}, spec: {{network: lan}}}}\n");
    site.apply("fab2", &(0..300).map(endpoint).collect::<String>())?;
    site.recovers()
}

fn killed_leader(site: &Site) -> Result<()> {
    let (leader, is_done) = (site.etcd.leader()?, AtomicBool::new(false));
    let successes = HOSTS.map(|_| AtomicUsize::new(0));
    let all_write = || {
        let before = successes.each_ref().map(|it| it.load(Ordering::Relaxed));
        eventually("all hosts write", || {
            ensure!(
                successes
                    .iter()
                    .zip(before)
                    .all(|(now, before)| now.load(Ordering::Relaxed) > before + 3)
            );
            Ok(())
        })
    };
    thread::scope(|scope| {
        for (host, count) in HOSTS.iter().zip(&successes) {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    match site.write(host) {
                        Ok(_) => drop(count.fetch_add(1, Ordering::Relaxed)),
                        Err(error) => progress(format!("{error:#}").lines().last().unwrap_or_default()),
                    }
                }
            });
        }
        let outcome = all_write()
            .and_then(|()| site.etcd.kill(&[leader]))
            .and_then(|()| all_write());
        is_done.store(true, Ordering::Relaxed);
        outcome
    })?;
    site.etcd.start(&[leader])?;
    site.recovers()
}

fn compaction(site: &Site) -> Result<()> {
    let paused = Stopped::daemon(&site.lab, "fab3")?;
    // Breaks the paused node's watch, so that it needs the compacted revisions.
    site.etcd.kill(&MEMBERS)?;
    site.etcd.start(&MEMBERS)?;
    let taken =
        |name| format!("{{kind: Endpoint, domain: shop, name: {name}, spec: {{network: lan, addresses: [10.1.8.8]}}}}");
    eventually("fab1 writes", || site.apply("fab1", &taken("first")))?;
    site.etcd.compact()?;
    progress("only etcd can tell fab3 of that write");
    site.lab.sh(&["cut", "--from", "fab1", "--to", "fab3"])?;
    site.lab.sh(&["cut", "--from", "fab2", "--to", "fab3"])?;
    drop(paused);
    eventually("fab3 writes", || site.write("fab3"))?;
    let refusal = site
        .apply("fab3", &taken("second"))
        .err()
        .context("the address was given out twice")?;
    contains(&format!("{refusal:#}"), &["first"])?;
    site.lab.sh(&["heal"])?;
    site.recovers()
}

fn full_quota(site: &Site) -> Result<()> {
    fs::write(site.etcd.path("ballast"), vec![b'x'; 1 << 20])?;
    for _ in 0..2 * (QUOTA_BYTES >> 20) {
        let mut put = site.etcd.etcdctl(&MEMBERS, "put /ballast");
        if run(put.stdin(File::open(site.etcd.path("ballast"))?)).is_err() {
            break;
        }
    }
    eventually("a clear error", || {
        contains(&site.refusal("fab1")?, &["503", "etcd", "space exceeded"])
    })?;
    eventually("the alarm", || {
        contains(&site.alarms("fab1")?, &["store-unavailable", "space exceeded"])
    })?;
    site.etcd.ctl("del /ballast")?;
    site.etcd.compact()?;
    site.etcd.ctl("defrag")?;
    site.etcd.ctl("alarm disarm")?;
    site.recovers()
}

fn snapshot(site: &Site) -> Result<()> {
    let deleted = site.write("fab1")?;
    run(&mut site.etcd.etcdctl(&MEMBERS[..1], "snapshot save old.db"))?;
    site.lab.ctl("fab2", &["delete", "endpoint", &deleted, "-d", "shop"])?;
    site.acknowledged
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .remove(&deleted);
    on_all(|host| site.write(host))
        .into_iter()
        .collect::<Result<Vec<_>>>()?;
    site.etcd.restore("old.db")?;
    site.recovers()?;
    for host in HOSTS {
        ensure!(
            !site
                .lab
                .try_ctl(host, &["get", "endpoint", &deleted, "-d", "shop"])?
                .status
                .success()
        );
    }
    Ok(())
}

fn deleted_keys(site: &Site) -> Result<()> {
    site.etcd.ctl("del --prefix /fabric/")?;
    let expected = ["/fabric/clusters/", "/packages/shop/gate/"];
    eventually("the repair", || contains(&site.stored_keys()?, &expected))?;
    site.recovers()
}

fn renewals(site: &Site) -> Result<()> {
    eventually("a renewal that etcd counts as a success", || {
        let metrics = site.etcd.metrics()?;
        let mut counted = metrics
            .lines()
            .filter(|line| line.contains("\"LeaseKeepAlive\"") && !line.ends_with(" 0"));
        ensure!(counted.any(|line| line.contains("grpc_code=\"OK\"")));
        Ok(())
    })
}

fn outage(site: &Site) -> Result<()> {
    let (lab, name) = (&site.lab, site.write("fab1")?);
    let check = || -> Result<String> {
        let config = lab.host_folder("fab1").join("config.toml");
        Ok(String::from_utf8(
            lab.program("fab1", "fabric-node")
                .args(["check", "--config"])
                .arg(config)
                .output()?
                .stdout,
        )?)
    };
    contains(&check()?, &["ok       store.etcd"])?;
    site.etcd.kill(&MEMBERS)?;
    contains(&check()?, &["warning  store.etcd"])?;
    lab.sh(&["kill", "fab2"])?;
    lab.sh(&["start", "fab2"])?;
    for host in HOSTS {
        contains(
            &site.refusal(host)?,
            &["503", "etcd is unavailable", "nothing was changed"],
        )?;
        eventually("the alarm", || contains(&site.alarms(host)?, &["store-unavailable"]))?;
    }
    ensure!(
        lab.try_ctl("fab1", &["status", "--wait", "--timeout", "1"])?
            .status
            .code()
            == Some(75)
    );
    let refused = lab.try_ctl("fab1", &["delete", "endpoint", &name, "-d", "shop"])?;
    ensure!(refused.status.code() == Some(75), "{refused:?}");
    check_connectivity(lab.workload("red-web-1")?, lab.workload("red-web-2")?)?;
    lab.sh(&["attach", "fab2", &format!("shop/{name}")])?;
    let plugin = Plugin::new(Tenant { lab, domain: "shop" }, "fab3");
    let container = plugin.container("one")?;
    let result = plugin.call("ADD", Some(&container.name))?;
    let address = result["ips"][0]["address"].as_str().and_then(|it| it.split('/').next());
    let ping = format!("ping -nc1 -W2 {}", address.context("no address")?);
    eventually("the container answers", || {
        output(&lab.netns(&format!("shop-{name}")), &ping)
    })?;
    plugin.call("DEL", Some(&container.name))?;
    site.etcd.start(&MEMBERS)?;
    site.recovers()
}

fn switch_off(site: &Site) -> Result<()> {
    let deleted = site.write("fab1")?;
    HOSTS.iter().try_for_each(|host| site.configure(host, false))?;
    for host in HOSTS {
        let name = eventually("a write without etcd", || site.write(host))?;
        lacks(&site.stored_keys()?, &[&format!("/{name}\n")])?;
    }
    site.lab.ctl("fab2", &["delete", "endpoint", &deleted, "-d", "shop"])?;
    site.acknowledged
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .remove(&deleted);
    HOSTS.iter().try_for_each(|host| site.configure(host, true))?;
    site.recovers()?;
    ensure!(
        !site
            .lab
            .try_ctl("fab1", &["get", "endpoint", &deleted, "-d", "shop"])?
            .status
            .success()
    );
    Ok(())
}

fn rebuild(site: &Site) -> Result<()> {
    let lab = &site.lab;
    let before = lab.json("fab1", &["get", "endpoints", "-d", "shop"])?;
    site.write("fab1")?;
    HOSTS.iter().try_for_each(|host| lab.sh(&["off", host]))?;
    let host = Netns::make(lab.netns("new"))?;
    let cable = format!(
        "ip link add new up master br0 type veth peer name eth0 netns {}",
        host.name
    );
    output(&lab.netns("underlay"), &cable)?;
    host.ip("link set eth0 up")?;
    host.ip("address add 192.0.2.9/24 dev eth0")?;
    let new_node = || -> Result<Peer> {
        let node = Peer::new(&host.name, &lab.binaries()?, "new", "192.0.2.9")?;
        let file = node.folder().join("config.toml");
        fs::write(&file, fs::read_to_string(&file)? + &site.etcd.section())?;
        Ok(node)
    };
    let mut node = new_node()?;
    let restored = node.node(&["init", "--restore"])?;
    ensure!(restored.status.success(), "{restored:?}");
    node.start()?;
    let after = node.json(&["get", "endpoints", "-d", "shop"])?;
    site.has_acknowledged(&after)?;
    ensure!(after.as_array().map(Vec::len) == before.as_array().map(|it| it.len() + 1));
    ensure!(fs::read_dir(node.folder().join("data/packages"))?.count() == 1);
    eventually("the new cluster writes", || {
        node.json(&["delete", "endpoint", "bulk-0", "-d", "shop"])
    })?;

    progress("etcd now holds two clusters");
    let (cluster, again) = (node.json(&["status"])?["cluster"]["id"].clone(), new_node()?);
    let choice = format!("etcd:{}", cluster.as_str().context("no cluster ID")?);
    let refused = again.node(&["init", "--restore"])?;
    ensure!(!refused.status.success());
    contains(&String::from_utf8_lossy(&refused.stderr), &[&choice])?;
    let restored = again.node(&["init", "--restore", &choice])?;
    ensure!(restored.status.success(), "{restored:?}");
    Ok(())
}
