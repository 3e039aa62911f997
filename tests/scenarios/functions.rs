//! Loads, replaces and removes third-party functions under traffic and across daemon restarts. Finally purges a host of
//! them and of all other Fabric state.

use std::collections::BTreeSet;
use std::fs::DirEntry;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::fault::pins;
use fabric_tests::flow::check_connectivity;
use fabric_tests::inject::links;
use fabric_tests::lab::{Lab, repository};
use fabric_tests::netns::run;
use fabric_tests::numbered::Numbered;
use fabric_tests::scenario::{Step, progress, step};
use serde_json::Value;
use tempfile::TempDir;

/// The host on which functions are loaded, and the name that they get.
const HOST: &str = "fab1";
const GATE: &str = "red/gate";
/// How often the two pass-through functions are swapped.
const SWAPS: usize = 10;

pub(crate) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("function_is_replaced_without_packet_loss", swapped),
        step("function_survives_a_daemon_restart", survives_restart),
        step("purge_removes_everything_and_the_next_start_recovers", purged),
    ]
}

/// A minimal function that drops every packet.
const DROP: &str = "#include \"fabric_function.h\"\nFABRIC_LICENCE(\"Dual MIT/GPL\");\n\
                    FABRIC_FUNCTION int drop(struct __sk_buff *skb) { (void)skb; return FABRIC_DROP; }\n";

/// The test functions, compiled as `datapath/sdk/README.md` describes.
struct CompiledFunctions(TempDir);

impl CompiledFunctions {
    fn new() -> Result<Self> {
        let built = Self(tempfile::tempdir()?);
        let drop = built.0.path().join("drop.c");
        std::fs::write(&drop, DROP)?;
        let ours = repository().join("datapath");
        for source in [drop, ours.join("functions/pass.c"), ours.join("functions/count.c")] {
            let object = built.0.path().join(source.file_stem().context("a name")?);
            run(Command::new("clang")
                .args(["-O2", "-g", "-target", "bpf", "-I"])
                .arg(ours.join("sdk/include"))
                .arg("-c")
                .arg(&source)
                .arg("-o")
                .arg(object.with_extension("o")))?;
        }
        Ok(built)
    }

    fn load(&self, lab: &Lab, name: &str) -> Result<()> {
        let object = self.0.path().join(name).with_extension("o");
        let object = object.to_str().context("a path")?;
        lab.ctl(HOST, &["function", "load", GATE, "--hook", "packet", object])
    }
}

/// The names and digests of the host's functions.
fn listed(lab: &Lab) -> Result<Vec<(String, String)>> {
    let list = lab.json(HOST, &["function", "list"])?;
    let text = |value: &Value| value.as_str().map(str::to_owned).context("no text");
    let functions = list.as_array().context("no list")?.iter();
    functions
        .map(|it| Ok((text(&it["name"])?, text(&it["digest"])?)))
        .collect()
}

/// Starts numbered datagrams from one host to the other.
fn datagrams(lab: &Lab) -> Result<Numbered> {
    Numbered::start(lab.workload("red-web-1")?, lab.workload("red-web-2")?)
}

/// Checks that the function drops all datagrams, and that the drops are counted.
fn must_drop(lab: &Lab) -> Result<()> {
    let before = lab.dropped(HOST, "function")?;
    let datagrams = datagrams(lab)?;
    let counted = eventually("drops are counted as `function`", || {
        ensure!(lab.dropped(HOST, "function")? > before, "the counter did not rise");
        Ok(())
    });
    let (sent, received) = datagrams.stop()?;
    progress(format!("{received} of {sent} datagrams"));
    ensure!(received == 0, "{received} of {sent} datagrams passed");
    counted
}

fn swapped(lab: &Lab) -> Result<()> {
    let built = CompiledFunctions::new()?;
    built.load(lab, "drop")?;
    must_drop(lab)?;
    progress("the function does not apply to another domain");
    check_connectivity(lab.workload("blue-web-1")?, lab.workload("blue-web-2")?)?;
    built.load(lab, "pass")?;
    let (datagrams, passes) = (datagrams(lab)?, listed(lab)?);
    for _ in 0..SWAPS {
        built.load(lab, "count")?;
        let counts = listed(lab)?;
        ensure!(counts.len() == 1 && counts != passes, "{passes:?} became {counts:?}");
        built.load(lab, "pass")?;
    }
    datagrams.all_arrived()?;
    ensure!(listed(lab)? == passes, "{passes:?} became {:?}", listed(lab)?);
    Ok(())
}

fn survives_restart(lab: &Lab) -> Result<()> {
    let built = CompiledFunctions::new()?;
    built.load(lab, "pass")?;
    let (datagrams, before) = (datagrams(lab)?, listed(lab)?);
    lab.sh(&["kill", HOST])?;
    lab.sh(&["start", HOST])?;
    ensure!(listed(lab)? == before, "{before:?} became {:?}", listed(lab)?);
    datagrams.all_arrived()?;
    built.load(lab, "drop")?;
    let datagrams = self::datagrams(lab)?;
    lab.sh(&["kill", HOST])?;
    lab.sh(&["start", HOST])?;
    must_drop(lab)?;
    let (sent, received) = datagrams.stop()?;
    ensure!(received == 0, "{received} of {sent} datagrams passed");
    built.load(lab, "pass")?;
    let datagrams = self::datagrams(lab)?;
    lab.ctl(HOST, &["function", "remove", GATE])?;
    ensure!(listed(lab)?.is_empty(), "{:?}", listed(lab)?);
    datagrams.all_arrived()
}

/// The links and the pin folder that Fabric created on the host.
fn fabric_resources(lab: &Lab) -> Result<Vec<String>> {
    let all = links(&lab.netns(HOST))?;
    let names = all.iter().filter_map(|link| link["ifname"].as_str());
    let mut made: Vec<String> = names
        .filter(|name| !["lo", "eth0"].contains(name))
        .map(str::to_owned)
        .collect();
    let folder = lab.host_folder(HOST).join("bpf/fabric");
    made.extend(folder.exists().then(|| folder.display().to_string()));
    Ok(made)
}

fn bpftool(what: &str, arguments: &[&str]) -> Result<Value> {
    let output = run(Command::new("bpftool").args(["-j", what, "show"]).args(arguments))?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("bpftool {what} show {arguments:?}"))
}

/// The kinds and IDs of the hooks on the host's interfaces: BPF links, or programs on kernels without tcx.
fn hooks(lab: &Lab) -> Result<BTreeSet<(&'static str, u64)>> {
    let entries = std::fs::read_dir(pins(lab, HOST)?.join("hooks"))?;
    let id = |entry: std::io::Result<DirEntry>| {
        let path = entry?.path();
        let path = path.to_str().context("a path")?;
        let what = if path.ends_with("-clsact") { "prog" } else { "link" };
        let pinned = bpftool(what, &["pinned", path])?;
        Ok((what, pinned["id"].as_u64().with_context(|| format!("no id: {pinned}"))?))
    };
    entries.map(id).collect()
}

fn purged(lab: &Lab) -> Result<()> {
    let built = CompiledFunctions::new()?;
    built.load(lab, "drop")?;
    lab.sh(&["stop", HOST])?;
    let (before, hooks) = (fabric_resources(lab)?, hooks(lab)?);
    ensure!(
        before.len() > 1 && hooks.len() > 1,
        "too little to purge: {before:?} and {hooks:?}"
    );
    let config = lab.host_folder(HOST).join("config.toml");
    let output = run(lab
        .program(HOST, "fabric-node")
        .arg("purge")
        .arg("--config")
        .arg(config))?;
    progress(String::from_utf8_lossy(&output.stdout).trim_end().replace('\n', ", "));
    let after = fabric_resources(lab)?;
    ensure!(after.is_empty(), "left after the purge: {after:?}");
    let mut hang = Vec::new();
    for what in ["link", "prog"] {
        let all = bpftool(what, &[])?;
        let ids = all
            .as_array()
            .context("no list")?
            .iter()
            .filter_map(|one| one["id"].as_u64());
        hang.extend(ids.map(|id| (what, id)).filter(|one| hooks.contains(one)));
    }
    ensure!(hang.is_empty(), "of the hooks {hooks:?}, these remain: {hang:?}");
    lab.sh(&["start", HOST])?;
    ensure!(listed(lab)?.is_empty(), "{:?}", listed(lab)?);
    eventually("workloads reach each other", || {
        ["red", "blue"].iter().try_for_each(|domain| {
            let workload = |number| lab.workload(&format!("{domain}-web-{number}"));
            check_connectivity(workload(1)?, workload(2)?)
        })
    })
}
