//! `fabricctl flows`, the connections that a dry run lists, and the flow log.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::UdpSocket;

use anyhow::{Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::fault::Stopped;
use fabric_tests::sandbox::contains;
use fabric_tests::tenant::ingress;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::super::connections::Connections;
use super::super::site::{NICS, SERVICE, Site};
use super::super::web::{PORT, must_query, udp};
use super::super::world::{HOSTS, REMOTE, World};
use super::{ctl, exits, items, json, site};

/// The only flow from a socket.
fn flow_of(site: &Site<'_>, socket: &UdpSocket, flags: &str) -> Result<Value> {
    let (from, to) = (socket.local_addr()?, socket.peer_addr()?);
    let mut all = json(
        site,
        0,
        &format!(
            "flows @ --protocol udp --from {} --to {} --port {} {flags}",
            from.ip(),
            to.ip(),
            from.port()
        ),
    )?;
    ensure!(items(&all["flows"]).len() == 1 && all["partial"] == false, "{all}");
    Ok(all["flows"][0].take())
}

pub(super) fn list(world: &World) -> Result<()> {
    let site = site(world, "listed")?;
    site.tenant
        .apply(&[ingress("{action: deny, protocol: sctp}, {action: allow}")])?;
    let client = &site.vms[2].netns;
    for (family, frame) in [43, 63].into_iter().enumerate() {
        for (from, to, field, value) in [
            (client, NICS[1].addresses(), "/hosts", json!(["fab2", "fab3"])),
            (
                client,
                NICS[1].addresses(),
                "/rules/1",
                json!({"direction": "ingress", "allows": true, "policy": "all", "index": 1}),
            ),
            (client, SERVICE.addresses(), "/original_destination/name", json!("web")),
            (client, REMOTE, "/translated_source/address", json!(site.snat()[family])),
            (&world.remote, site.floating(), "/destination/name", json!("two")),
        ] {
            let socket = udp(from, (to[family], PORT))?;
            (0..5).try_for_each(|_| must_query(&socket).map(drop))?;
            let flow = flow_of(&site, &socket, "")?;
            ensure!(flow.pointer(field) == Some(&value), "{field}: {flow}");
            ensure!(
                flow["sent"] == json!({"packets": 5, "bytes": 5 * frame}) && flow["received"]["packets"] == 5,
                "{flow}"
            );
        }
    }
    exits(
        &site,
        0,
        "flows @/two",
        &["(three)", "established", "all egress[0], all ingress[1]"],
    )?;
    exits(&site, 0, "flows @ --limit 1", &["more flows"])?;

    let file = NamedTempFile::new()?;
    let mut follower = ctl(&site, "flows @ --follow")?.stdout(File::create(&file)?).spawn()?;
    let prints = |text| eventually(text, || contains(&fs::read_to_string(&file)?, &[text]));
    let followed = prints("SOURCE").and_then(|()| {
        udp(client, (NICS[1].addresses()[0], 7777))?.send(b"?")?;
        prints("10.2.0.12:7777 (two)")
    });
    follower.kill()?;
    follower.wait()?;
    followed
}

pub(super) fn drops(world: &World) -> Result<()> {
    let [site, twin] = Site::pair(world, "sampled", &HOSTS[..2])?;
    site.tenant
        .apply(&[ingress("{action: allow, protocol: tcp}, {action: deny}")])?;
    let socket = udp(&site.vms[0].netns, (NICS[1].addresses()[0], 5432))?;
    (0..3).try_for_each(|_| socket.send(b"?").map(drop))?;
    let is_listed = || {
        let flow = flow_of(&site, &socket, "--dropped")?;
        ensure!(
            json!([
                flow["reason"],
                flow["hosts"],
                flow["sent"]["packets"],
                flow["rules"][0]["index"]
            ]) == json!(["policy", ["fab2"], 3, 1]),
            "{flow}"
        );
        Ok(())
    };
    eventually("the drop", is_listed)?;
    ensure!(flow_of(&site, &socket, "")?["state"] == "denied");
    site.tenant.apply(&[ingress("{action: allow}")])?;
    is_listed()?;
    let knows_nothing = |it: &Site<'_>| {
        ["", "--dropped"]
            .iter()
            .try_for_each(|flag| exits(it, 0, &format!("flows @ --port 5432 {flag}"), &["none"]).map(drop))
    };
    knows_nothing(&twin)?;
    // A new domain may get the local ID of a deleted one.
    exits(&site, 0, "delete domain @ --cascade", &[])?;
    knows_nothing(&Site::start(world, "heir", "vxlan", &HOSTS[..2])?)
}

/// Writes a manifest, and returns the command that applies it.
fn apply(site: &Site<'_>, object: &str) -> Result<String> {
    let file = site.world.lab.host_folder("fab1").join("change.yaml");
    fs::write(&file, format!("{{domain: {}, {object}}}", site.tenant.domain))?;
    Ok(format!("apply -f {}", file.display()))
}

const DENY: &str = "kind: SecurityPolicy, name: new, spec: {appliesTo: {}, ingress: [{action: deny, protocol: udp}]}";

pub(super) fn dry_run(world: &World) -> Result<()> {
    let site = site(world, "previewed")?;
    let client = &site.vms[2].netns;
    let ends = [
        (client, NICS[1].addresses()),
        (client, REMOTE),
        (&world.remote, site.floating()),
        (&world.remote, site.public()),
        (client, site.floating()),
    ];
    let sockets = ends
        .into_iter()
        .map(|(from, to)| udp(from, (to[0], PORT)))
        .collect::<Result<Vec<_>>>()?;
    let all_work = || sockets.iter().try_for_each(|it| must_query(it).map(drop));
    all_work()?;
    let moved = format!(
        "kind: FloatingIP, name: ipv4, spec: {{gateway: out, address: {}, endpoint: one}}",
        site.floating()[0]
    );
    for (change, expected) in [
        ("kind: Endpoint, name: unrelated, spec: {network: lan}", &[][..]),
        (
            "kind: Router, name: core, spec: {networks: [lan, back], routes: [{prefix: 198.51.100.0/24, blackhole: true}]}",
            &[1, 2, 3],
        ),
        (&moved, &[2, 4]),
        (DENY, &[0, 2, 3, 4]),
    ] {
        let answer = json(&site, 0, &(apply(&site, change)? + " --dry-run"))?;
        let is_cut = |socket: &UdpSocket| {
            items(&answer["cut"]["flows"])
                .iter()
                .any(|it| socket.local_addr().is_ok_and(|own| it["source"]["port"] == own.port()))
        };
        ensure!(
            Vec::from_iter((0..5).filter(|it| is_cut(&sockets[*it]))) == expected,
            "{change}: {answer}"
        );
    }
    exits(
        &site,
        0,
        &(apply(&site, DENY)? + " --dry-run"),
        &["would cut: 4", "new ingress[0] deny"],
    )?;
    exits(&site, 0, "delete floatingip @/ipv4 --dry-run", &["would cut: 2"])?;
    all_work()?;
    exits(&site, 0, &(apply(&site, DENY)? + " --wait"), &[])?;
    [0, 2, 3, 4]
        .into_iter()
        .try_for_each(|it| site.drops("policy", || Ok(sockets[it].send(b"?")?)))?;
    must_query(&sockets[1]).map(drop)
}

pub(super) fn log(world: &World) -> Result<()> {
    let folder = world.lab.host_folder("fab3");
    let (config, path) = (folder.join("config.toml"), folder.join("flows.jsonl"));
    fs::write(
        &config,
        fs::read_to_string(&config)? + &format!("[flow_log]\npath = {path:?}\nmax_size = '1 MiB'\n"),
    )?;
    fs::write(&path, "\n".repeat(1 << 20))?;
    world.lab.upgrade("fab3")?;
    let site = site(world, "logged")?;
    site.tenant
        .apply(&[ingress("{action: deny, protocol: udp, ports: [5432]}")])?;
    udp(&site.vms[0].netns, (NICS[2].addresses()[0], 5432))?.send(b"?")?;
    let mut lasting = Connections::default();
    lasting.open(&site.vms[2].netns, NICS[0].addresses(), PORT, 1)?;
    Connections::default().open(&site.vms[2].netns, SERVICE.addresses(), 80, 100)?;
    eventually("all records", || {
        let all = fs::read_to_string(&path)?
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<Vec<Value>, _>>()?;
        let of = |event: &'static str| {
            all.iter()
                .filter(move |it| it["event"] == event && it["domain"] == site.tenant.domain)
        };
        for event in ["open", "close"] {
            let balanced =
                of(event).filter(|it| it["original_destination"]["name"] == "web" && it["rules"][0]["policy"] == "all");
            let count = BTreeSet::from_iter(balanced.map(|it| it["source"].to_string())).len();
            ensure!(count == 100, "{count} {event} records");
        }
        for it in of("close") {
            ensure!(
                it["source"]["name"] == "three"
                    && ["sent", "received"]
                        .iter()
                        .all(|side| it[side]["bytes"].as_u64() > Some(150)),
                "{it}"
            );
        }
        ensure!(
            of("active").any(|it| it["destination"]["name"] == "one"),
            "no active connection"
        );
        ensure!(
            of("drop").any(|it| it["destination"]["port"] == 5432 && it["rules"][0]["allows"] == false),
            "no drop"
        );
        Ok(())
    })?;
    ensure!(fs::metadata(folder.join("flows.jsonl.1"))?.len() == 1 << 20);
    ensure!(site.metric("fab3", "fabric_flow_log_lost", &[])? == 0.0);

    std::os::unix::fs::symlink("/dev/full", folder.join("full"))?;
    fs::rename(folder.join("full"), &path)?;
    drop(lasting);
    eventually("a counted loss", || {
        ensure!(site.metric("fab3", "fabric_flow_log_lost", &[])? > 0.0);
        Ok(())
    })
}

pub(super) fn partial(world: &World) -> Result<()> {
    let site = Site::start(world, "partial", "vxlan", &HOSTS)?;
    must_query(&udp(&site.vms[0].netns, (NICS[2].addresses()[0], PORT))?)?;
    let _stopped = Stopped::daemon(&world.lab, "fab3")?;
    for line in ["trace @/one @/three", "flows @", &(apply(&site, DENY)? + " --dry-run")] {
        exits(&site, 0, line, &["(three)", "partial: no answer from fab3"])?;
    }
    exits(&site, 75, "capture @/three -w -", &["fab3 does not answer"])?;
    contains(
        &api::get(&site.tenant.socket("fab1"), "/v1/paths", DEADLINE)?,
        &[r#""partial":true,"unreachable":["fab3"]"#],
    )
}
