//! Runs the commands of `deploy/guide/recovery.md` in the accidents that they are for. Each step has its own lab.

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::{eventually, within};
use fabric_tests::flow::{self, End};
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::netns::{Netns, command, run};
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{on, step};

pub(crate) const GUIDE: &str = include_str!("../../deploy/guide/recovery.md");
const SLOW: Duration = Duration::from_secs(90);

pub(crate) fn main() -> ExitCode {
    let steps = vec![
        step("survivors_of_a_lost_quorum_keep_their_traffic", |()| lost_quorum()),
        step("interrupted_and_separate_recoveries_are_merged", |()| repeated()),
        step("damaged_store_is_rebuilt_from_peers", |()| damaged_store()),
        step("renumbered_site_needs_one_address", |()| renumbered()),
        step("clone_does_not_displace_the_original", |()| cloned()),
    ];
    on("recovery", || Ok(()), steps)
}

/// Runs a command line that the guide has, and returns its output.
fn follow(lab: &Lab, host: &str, line: &str, token: &str) -> Result<String> {
    ensure!(
        GUIDE
            .lines()
            .any(|known| known.split(" #").next().map(str::trim) == Some(line)),
        "the guide lacks: {line}"
    );
    let (program, arguments) = line.split_once(' ').context("no arguments")?;
    let mut command = lab.program(host, program);
    command.args(arguments.replace("TOKEN", token).split_whitespace());
    if program == "fabric-node" {
        command.arg("--config").arg(lab.host_folder(host).join("config.toml"));
    }
    Ok(String::from_utf8(run(&mut command)?.stdout)?)
}

fn is_refused<T>(result: Result<T>, text: &str) -> Result<()> {
    contains(&format!("{:#}", result.err().context("it was not refused")?), &[text])
}

fn has_alarm(lab: &Lab, host: &str, text: &str) -> Result<()> {
    within(SLOW, format!("an alarm on {host}"), || {
        contains(&lab.json(host, &["status"])?["alarms"].to_string(), &[text])
    })
}

fn three_anchors(lab: &Lab, host: &str) -> Result<Vec<String>> {
    within(SLOW, "three anchors", || {
        let list = lab.json(host, &["anchor", "list"])?;
        let names = (0..3).map(|index| Some(list["anchors"][index]["name"].as_str()?.to_owned()));
        names.collect::<Option<_>>().with_context(|| list.to_string())
    })
}

/// Starts a workload with an allocated address.
fn start_workload(lab: &Lab, host: &str, name: &str) -> Result<End> {
    let manifest = format!("{{kind: Endpoint, domain: red, name: {name}, spec: {{network: lan}}}}");
    eventually("the endpoint", || lab.must_apply(host, &manifest))?;
    lab.sh(&["attach", host, &format!("red/{name}")])?;
    let netns = lab.netns(&format!("red-{name}"));
    let shown = run(command(&netns, "ip").args(["-j", "-4", "address", "show", "eth0"]))?;
    let links: serde_json::Value = serde_json::from_slice(&shown.stdout)?;
    let address = links[0]["addr_info"][0]["local"]
        .as_str()
        .context("no address")?
        .parse()?;
    Ok(End { netns, address })
}

fn loses_no_ping([from, to]: &[End; 2], count: &str) -> Result<()> {
    let pinged = run(command(&from.netns, "ping").args(["-qi", "0.05", "-c", count, &to.address.to_string()]))?;
    contains(&String::from_utf8(pinged.stdout)?, &[" 0% packet loss"])
}

fn lost_quorum() -> Result<()> {
    let lab = &Lab::up("quorum", 5, Underlay::Ipv4)?;
    let lost = three_anchors(lab, "fab1")?;
    let survivors = Vec::from_iter(lab.hosts.iter().filter(|host| !lost.contains(host)));
    let (first, second, late) = (survivors[0], survivors[1], &lost[0]);
    let ends = [start_workload(lab, first, "a")?, start_workload(lab, second, "b")?];
    let evacuated = start_workload(lab, late, "evacuated")?;
    let restarted = Netns::make(lab.netns("restarted"))?;
    let attach = |host, netns: &str, ifname| {
        lab.json(
            host,
            &[
                "endpoint",
                "attach",
                "red/evacuated",
                "--netns",
                netns,
                "--ifname",
                ifname,
            ],
        )
    };
    // Its counter would beat that of a first attachment.
    attach(late, &evacuated.netns, "eth1")?;
    let recover = |host| follow(lab, host, "fabricctl cluster recover --yes", "");
    let rejoin = |host, token: &str| follow(lab, host, "fabricctl cluster recover --token TOKEN", token);
    is_refused(recover(first), "quorum")?;
    is_refused(
        lab.ctl(first, &["token", "create"]),
        &format!("run it on the host of {late}"),
    )?;
    lab.sh(&["cut", late])?;
    lab.apply(late, "{kind: Domain, name: written-apart, spec: {}}")?;
    lost.iter().try_for_each(|host| lab.sh(&["off", host]))?;
    lab.sh(&["heal"])?;

    let procedure = || {
        within(SLOW, "advice", || {
            is_refused(lab.ctl(first, &["token", "create"]), "cluster recover")
        })?;
        contains(
            &follow(lab, first, "fabricctl cluster recover", "")?,
            &[late, second, "--yes"],
        )?;
        ensure!(three_anchors(lab, first)? == lost);
        let output = recover(first)?;
        has_alarm(lab, second, "cluster-recovered")?;
        for (host, misleading) in [
            (second, "mass-death"),
            (second, "not an anchor"),
            (first, "not an anchor"),
        ] {
            let alarms = lab.json(host, &["status"])?["alarms"].to_string();
            ensure!(!alarms.contains(misleading), "{host}: {alarms}");
        }
        is_refused(recover(second), "--token")?;
        lab.apply(second, "{kind: Domain, name: written-meanwhile, spec: {}}")?;
        let token = output
            .split_whitespace()
            .find(|word| word.starts_with("fabric1."))
            .context("no token")?;
        rejoin(second, token).and_then(|_| rejoin(second, token))?;
        within(SLOW, "the newer write", || {
            lab.ctl(first, &["get", "domain", "written-meanwhile"])
        })?;
        lab.sh(&["kill", first]).and_then(|()| lab.sh(&["start", first]))?;
        lab.wait_peer(&[second], first, "live")?;
        flow::tcp(&start_workload(lab, second, "c")?, &ends[0], 1000)
    };
    std::thread::scope(|scope| {
        let procedure = scope.spawn(procedure);
        while !procedure.is_finished() {
            loses_no_ping(&ends, "40").context("traffic between the survivors")?;
        }
        procedure.join().ok().context("it panicked")?
    })?;

    contains(
        &attach(second, &restarted.name, "eth0")?.to_string(),
        &[&format!("{}/", evacuated.address)],
    )?;

    // Two of the three anchors are a quorum of the former configuration.
    lost[..2].iter().try_for_each(|host| lab.sh(&["start", host]))?;
    for host in &lost[..2] {
        has_alarm(lab, host, "which removed this node")?;
        is_refused(
            lab.must_apply(host, "{kind: Domain, name: split, spec: {}}"),
            "was recovered",
        )?;
        is_refused(lab.ctl(host, &["token", "create"]), "was recovered")?;
    }
    rejoin(late, &follow(lab, first, "fabricctl token create", "")?)?;
    within(SLOW, "the late survivor's write", || {
        lab.ctl(second, &["get", "domain", "written-apart"])
    })?;
    ensure!(three_anchors(lab, second)?.contains(late));
    let returned = start_workload(lab, late, "d")?;
    eventually("its traffic", || flow::tcp(&returned, &ends[0], 1000))?;
    flow::tcp(
        &End {
            netns: restarted.name.clone(),
            ..evacuated
        },
        &ends[0],
        1000,
    )
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    run(std::process::Command::new("cp").arg("-a").args([from, to])).map(drop)
}

fn votes_again(lab: &Lab, host: &str) -> Result<()> {
    within(SLOW, "it votes again", || {
        ensure!(!lab.json(host, &["status"])?.to_string().contains("anchor-votes-lost"));
        Ok(())
    })
}

fn repeated() -> Result<()> {
    let lab = &Lab::up("repeated", 3, Underlay::Ipv4)?;
    let recover = |host| follow(lab, host, "fabricctl cluster recover --yes", "");
    let rejoin = |host, anchor| {
        within(SLOW, "the token", || {
            let token = follow(lab, anchor, "fabricctl token create", "")?;
            follow(lab, host, "fabricctl cluster recover --token TOKEN", &token)
        })
    };
    three_anchors(lab, "fab1")?;
    lab.ctl("fab1", &["anchor", "remove", "fab3"])?;
    lab.converged(&["fab1", "fab2", "fab3"])?;
    lab.sh(&["stop", "fab1"])?;
    let [data, snapshot] = ["data", "snapshot"].map(|name| lab.host_folder("fab1").join(name));
    copy(&data, &snapshot)?;

    recover("fab2")?;
    has_alarm(lab, "fab3", "cluster-recovered")?;
    lab.sh(&["stop", "fab2"])?;
    recover("fab3")?;
    lab.sh(&["start", "fab2"])?;
    has_alarm(lab, "fab3", "cluster-split")?;
    rejoin("fab2", "fab3")?;
    lab.sh(&["start", "fab1"])?;
    rejoin("fab1", "fab3")?;
    three_anchors(lab, "fab3")?;
    lab.converged(&["fab1", "fab2", "fab3"])?;
    start_workload(lab, "fab2", "a")?;

    lab.sh(&["stop", "fab1"])?;
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&snapshot, &data))?;
    lab.sh(&["start", "fab1"])?;
    has_alarm(lab, "fab1", "cluster-recovered")?;
    lab.sh(&["stop", "fab2"])?;
    // The reverted anchor answers, but makes no quorum with fab3.
    contains(&follow(lab, "fab3", "fabricctl cluster recover", "")?, &["--yes"])?;
    lab.sh(&["start", "fab2"])?;
    rejoin("fab1", "fab3")?;
    votes_again(lab, "fab1")?;
    lab.sh(&["off", "fab2"])?;
    within(SLOW, "a decision that needs its vote", || {
        lab.ctl("fab3", &["node", "remove", "fab2"]).map(drop)
    })
}

fn damaged_store() -> Result<()> {
    let lab = &Lab::up("damaged", 3, Underlay::Ipv4)?;
    three_anchors(lab, "fab1")?;
    let ends = [start_workload(lab, "fab1", "a")?, start_workload(lab, "fab2", "b")?];
    let path = lab.host_folder("fab1").join("data/store.redb");
    let damages: [fn(&mut Vec<u8>); 4] = [
        |file| file.truncate(file.len() / 2),
        |file| file[..4096].fill(0),
        |file| file[4096..].iter_mut().step_by(61).for_each(|byte| *byte ^= 1),
        Vec::clear,
    ];
    for damage in damages {
        lab.sh(&["stop", "fab1"])?;
        let mut file = fs::read(&path)?;
        damage(&mut file);
        fs::write(&path, file)?;
        contains(
            &follow(lab, "fab1", "fabric-node check", "")?,
            &["store.redb is damaged"],
        )?;
        lab.sh(&["start", "fab1"])?;
        flow::tcp(&ends[0], &ends[1], 1000)?;
        has_alarm(lab, "fab1", "anchor-votes-lost")?;
        lab.converged(&["fab1", "fab2", "fab3"])?;
    }
    votes_again(lab, "fab1")?;
    lab.sh(&["off", "fab3"])?;
    lab.ctl("fab2", &["node", "remove", "fab3"])?;
    flow::tcp(&start_workload(lab, "fab2", "c")?, &ends[0], 1000)
}

fn renumbered() -> Result<()> {
    let lab = &Lab::up("renumber", 3, Underlay::Ipv4)?;
    lab.hosts.iter().try_for_each(|host| lab.sh(&["stop", host]))?;
    for (host, number) in lab.hosts.iter().zip(1..) {
        let script =
            format!("ip address del 192.0.2.{number}/24 dev eth0 && ip address add 198.51.100.{number}/24 dev eth0");
        run(command(&lab.netns(host), "sh").args(["-c", &script]))?;
        let config = lab.host_folder(host).join("config.toml");
        fs::write(&config, fs::read_to_string(&config)?.replace("192.0.2.", "198.51.100."))?;
    }
    lab.sh(&["start", "fab1"]).and_then(|()| lab.sh(&["start", "fab2"]))?;
    let token = follow(lab, "fab1", "fabricctl token create", "")?;
    for host in ["fab2", "fab3"] {
        follow(lab, host, "fabric-node join TOKEN", &token)?;
    }
    lab.sh(&["start", "fab3"])?;
    within(SLOW, "traffic", || {
        flow::check_connectivity(lab.workload("red-web-2")?, lab.workload("red-web-3")?)
    })
}

fn cloned() -> Result<()> {
    let lab = &Lab::up("cloned", 2, Underlay::Ipv4)?;
    let [original, clone] = ["fab2", "fab3"].map(|host| lab.host_folder(host));
    lab.sh(&["stop", "fab2"])?;
    fs::create_dir(&clone)?;
    copy(&original.join("data"), &clone)?;
    let config = fs::read_to_string(original.join("config.toml"))?;
    fs::write(
        clone.join("config.toml"),
        config.replace("/fab2/", "/fab3/").replace("192.0.2.2", "192.0.2.3"),
    )?;
    lab.sh(&["start", "fab2"])?;
    let ends = [start_workload(lab, "fab1", "a")?, start_workload(lab, "fab2", "b")?];
    lab.sh(&["start", "fab3"])?;
    has_alarm(lab, "fab1", "its disk was copied")?;
    has_alarm(lab, "fab3", "its disk was copied")?;
    lab.sh(&["stop", "fab2"])?;
    loses_no_ping(&ends, "100")?;
    lab.sh(&["start", "fab2"]).and_then(|()| lab.sh(&["stop", "fab3"]))?;
    for name in ["node.der", "bootstrap.bin", "node.json"] {
        fs::write(clone.join("data").join(name), "")?;
        let config = clone.join("config.toml");
        let checked = lab
            .program("fab3", "fabric-node")
            .arg("check")
            .arg("--config")
            .arg(config)
            .output()?;
        let text = String::from_utf8(checked.stdout)?;
        contains(&text, &[&format!("{name} is damaged"), "fabric-node reset"])?;
        ensure!(!checked.status.success() && !text.contains("purge"), "{text}");
    }
    follow(lab, "fab3", "fabric-node reset --yes", "")?;
    flow::tcp(&start_workload(lab, "fab2", "c")?, &ends[0], 1000)
}
