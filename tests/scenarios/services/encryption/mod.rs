//! Encrypted domains, as seen by their workloads and by an observer of the underlay.

mod streams;
mod underlay;

use std::fs;
use std::net::UdpSocket;

use anyhow::{Context as _, Result, ensure};
use data_encoding::{BASE64, HEXLOWER};
use fabric_tests::api;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::fault::simulate_other_build;
use fabric_tests::flow::{End, tcp};
use fabric_tests::inject::links;
use fabric_tests::lab::Lab;
use fabric_tests::netns::{inside, output, run};
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{Step, progress, step};
use fabric_tests::wire::{mac_of, send_frames};
use serde_json::Value;

use self::streams::{NAMES, Streams, marker};
use self::underlay::{Wiretap, has};
use super::site::Site;
use super::world::{HOSTS, World};

type Event = fn(&Streams<'_>) -> Result<()>;

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("running_domain_converts_without_loss", converts),
        step("payload_never_crosses_the_underlay_in_clear", never_in_clear),
        step("rebooted_gateway_node_waits_for_its_tunnels", gateway_reboot),
    ]
}

fn converts(world: &World) -> Result<()> {
    let (lab, streams) = (&world.lab, Streams::start(world, "convert")?);
    let (site, domain) = (&streams.site, streams.domain());
    ensure!(lab.try_ctl("fab1", &["encryption", "rotate"])?.status.code() == Some(1));
    let control = Wiretap::start(lab)?;
    streams.survive(|| Ok(()))?;
    let clear = control.frames()?;
    for stream in NAMES {
        let marker = marker(domain, stream);
        ensure!(
            clear.iter().any(|frame| has(frame, marker.as_bytes())),
            "the control lacks {marker}"
        );
    }

    let warnings = streams.survive(|| {
        streams
            .encrypt("preferred")
            .and_then(|it| settle(lab, "status").map(|()| it))
    })?;
    contains(
        &warnings,
        &["network lan from 1430 to 1350", "one, sensor, three", "network back"],
    )?;
    let wiretap = Wiretap::start(lab)?;
    streams.survive(|| Ok(()))?;
    lacks(&streams.survive(|| streams.encrypt("required"))?, &["MTU"])?;
    // The guests still have the old MTU.
    for (from, to) in [(0, 2), (2, 0), (0, 1)] {
        for address in site.vms[to].nic.addresses() {
            let [from, to] = [from, to].map(|index| End {
                netns: site.vms[index].netns.name.clone(),
                address,
            });
            tcp(&from, &to, 300_000)?;
        }
    }
    wiretap.lacks("plaintext")?;

    replay_is_dropped(lab, &clear)?;
    let wide = format!("{{kind: Network, domain: {domain}, name: wide, spec: {{subnets: [10.99.0.0/24], mtu: 1430}}}}");
    ensure!(lab.apply("fab1", &wide)?.status.success());
    site.shows("describe network wide", &["MtuTooLarge", "the underlay of fab"])?;
    contains(&site.ctl("fab2", "trace one three icmp")?, &["encrypted by WireGuard"])?;
    contains(&text(lab, "fab2", "status")?, &["to 2 of 2 peers"])?;
    contains(&text(lab, "fab2", "peers")?, &["encrypted"])?;
    ensure!(site.metric("fab2", "fabric_peer_encrypted", &[])? == 2.0);
    streams.survive(|| streams.encrypt("preferred").and_then(|_| streams.encrypt("none")))?;
    contains(&site.ctl("fab2", "trace one three icmp")?, &["in clear"])
}

/// Sends each host the clear frames that it has received from its peers. They match its cached flows.
fn replay_is_dropped(lab: &Lab, clear: &[Vec<u8>]) -> Result<()> {
    HOSTS.iter().try_for_each(|host| {
        let (mac, before) = (mac_of(&lab.netns(host), "eth0")?, lab.dropped(host, "not_encrypted")?);
        let frames = clear
            .iter()
            .filter(|frame| frame.starts_with(&mac) && has(frame, b"plaintext"));
        let frames = Vec::from_iter(frames.cloned());
        send_frames(&lab.netns("underlay"), host, &frames)?;
        eventually(format!("{host} drops clear frames"), || {
            let dropped = lab.dropped(host, "not_encrypted")? - before;
            ensure!(
                dropped > 0 && dropped == frames.len() as u64,
                "{dropped} of {}",
                frames.len()
            );
            Ok(())
        })
    })
}

fn never_in_clear(world: &World) -> Result<()> {
    let (lab, streams) = (&world.lab, Streams::start(world, "secret")?);
    streams.encrypt("required")?;
    settle(lab, "status")?;
    let wiretap = Wiretap::start(lab)?;
    let events: [(&str, Event); 6] = [
        ("wrong peer ports", wrong_ports),
        ("rotation", rotation),
        ("deleted devices", deleted_devices),
        ("missing key", missing_key),
        ("migration and reboot", reboot),
        ("removal and join", rejoin),
    ];
    for (name, event) in events {
        progress(name);
        streams.flow().and_then(|()| event(&streams)).context(name)?;
    }
    streams.flow()?;
    wiretap.lacks("plaintext")?;
    keys_stay_private(&streams)
}

/// fab1 is the preferred node, and its first handshakes with fab3, the guest's host, are lost.
fn gateway_reboot(world: &World) -> Result<()> {
    let (lab, site) = (&world.lab, Site::start(world, "reboot", "vxlan", &["fab3"])?);
    let domain = site.tenant.domain;
    let manifest = format!("{{kind: Domain, name: {domain}, spec: {{defaultPolicy: allow, encryption: required}}}}");
    ensure!(lab.apply("fab1", &manifest)?.status.success());
    let nft = |command: &str| output(&lab.netns("fab3"), &format!("nft {command}"));
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    site.float(&site.vms[0])?;
    let inbound = site.inbound(&site.vms[0], site.floating());
    inbound.connects()?;
    lab.sh(&["off", "fab1"])?;
    site.active("fab2", true)?;
    nft(
        "add table inet lossy { chain input { type filter hook input priority 0 ; \
         ip saddr 192.0.2.1 udp dport 7792-7793 drop ; } ; }",
    )?;
    lab.sh(&["start", "fab1"])?;
    world.plug("fab1")?;
    let first = eventually("fab1 returns", || {
        let state = site.status("fab2", "gateway out")?["nodes"][0]["state"].take();
        ensure!(state == "drained" || state == "ready", "{state}");
        Ok(state)
    })?;
    nft("delete table inet lossy")?;
    ensure!(first == "drained", "fab1 is {first} without its tunnel");
    site.active("fab1", true)?;
    inbound.connects()
}

/// A rotation waits for a dead daemon, which then returns as another build.
fn rotation(streams: &Streams<'_>) -> Result<()> {
    let lab = &streams.site.world.lab;
    let keys = || -> Result<Vec<Value>> {
        let nodes = lab.json("fab1", &["encryption", "status"])?["nodes"].take();
        Ok(nodes
            .as_array()
            .into_iter()
            .flatten()
            .map(|it| it["public_key"].clone())
            .collect())
    };
    let before = keys()?;
    streams.survive(|| {
        settle(lab, "rotate")?;
        lab.sh(&["kill", "fab3"])?;
        lab.ctl("fab2", &["encryption", "rotate"])?;
        eventually("the others switch", || {
            let state = text(lab, "fab1", "peers")? + &text(lab, "fab1", "status")?;
            contains(&state, &["UDP port 7793 and 7792", "rotation waits for fab3"])
        })?;
        let refused = lab.try_ctl("fab1", &["encryption", "rotate"])?;
        contains(&String::from_utf8(refused.stderr)?, &["still waits for fab3:"])?;
        simulate_other_build(lab, "fab3")?;
        lab.sh(&["start", "fab3"])?;
        settle(lab, "status")
    })?;
    ensure!(
        keys()?.iter().all(|key| key.is_string() && !before.contains(key)),
        "an old key is left"
    );
    let devices = in_private_namespace(lab, "fab3", "ip -o link")?;
    ensure!(devices.matches("fabw").count() == 1, "{devices}");
    Ok(())
}

/// Two hosts have learned ports from a NAT that is gone, so neither hears from the other.
fn wrong_ports(streams: &Streams<'_>) -> Result<()> {
    let lab = &streams.site.world.lab;
    output(&lab.netns("underlay"), "ip link set fab2 nomaster")?;
    for (host, peer) in [("fab2", "192.0.2.3"), ("fab3", "192.0.2.2")] {
        let endpoints = in_private_namespace(lab, host, &format!("wg show {} endpoints", wireguard(lab, host)?))?;
        let line = endpoints.lines().find(|it| it.contains(peer)).context("no peer")?;
        let key = line.split_whitespace().next().context("no key")?;
        let command = format!("wg set {} peer {key} endpoint {peer}:9", wireguard(lab, host)?);
        in_private_namespace(lab, host, &command)?;
    }
    output(&lab.netns("underlay"), "ip link set fab2 master br0").map(drop)
}

/// The daemons repair both kinds of device.
fn deleted_devices(streams: &Streams<'_>) -> Result<()> {
    let lab = &streams.site.world.lab;
    delete_wireguard(lab, "fab2")?;
    let links = links(&lab.netns("fab1"))?;
    let vxlan = links
        .iter()
        .filter_map(|it| it["ifname"].as_str())
        .find(|it| it.starts_with("fabex"));
    output(
        &lab.netns("fab1"),
        &format!("ip link delete {}", vxlan.context("no device")?),
    )?;
    settle(lab, "status")
}

fn missing_key(streams: &Streams<'_>) -> Result<()> {
    let (site, lab) = (&streams.site, &streams.site.world.lab);
    lab.sh(&["kill", "fab3"])?;
    delete_wireguard(lab, "fab3")?;
    let ports = eventually("free ports", || {
        inside(&lab.netns("fab3"), || {
            Ok([UdpSocket::bind("0.0.0.0:7792")?, UdpSocket::bind("0.0.0.0:7793")?])
        })
    })?;
    lab.sh(&["start", "fab3"])?;
    site.drops("no_encryption", || Ok(()))?;
    site.shows(
        &format!("describe domain {}", streams.domain()),
        &["NotEncrypted", "not ready on fab3"],
    )?;
    contains(
        &text(lab, "fab3", "status")?,
        &["encryption-failed", "cannot listen on UDP port"],
    )?;
    contains(&text(lab, "fab1", "encryption status")?, &["fab3 (no-key)"])?;
    contains(&check(lab, "fab3")?, &["7792/udp is used by"])?;
    contains(&check(lab, "fab2")?, &["7793/udp are free or held by this node"])?;
    let trace = lab.try_ctl("fab2", &["trace", "one", "two", "icmp", "-d", streams.domain()])?;
    contains(&String::from_utf8(trace.stdout)?, &["no_encryption"])?;
    drop(ports);
    settle(lab, "status")
}

fn reboot(streams: &Streams<'_>) -> Result<()> {
    let (world, guest) = (streams.site.world, &streams.site.vms[1]);
    guest.relocate("fab3", "fab2")?;
    streams.flow()?;
    world.lab.sh(&["off", "fab3"])?;
    world.lab.sh(&["start", "fab3"])?;
    world.plug("fab3")?;
    guest.relocate("fab2", "fab3")
}

/// The removed node's devices and programs go on sending with its key.
fn rejoin(streams: &Streams<'_>) -> Result<()> {
    let (site, lab) = (&streams.site, &streams.site.world.lab);
    let (guest, peer) = (&site.vms[1], &site.vms[0]);
    let ping = || {
        output(
            &guest.netns.name,
            &format!("ping -c 1 -W 0.5 {}", peer.nic.addresses()[0]),
        )
    };
    lab.sh(&["kill", "fab3"])?;
    ping()?;
    lab.ctl("fab1", &["node", "remove", "fab3"])?;
    eventually("WireGuard forgets the node", || {
        lacks(&in_private_namespace(lab, "fab2", "ip route")?, &["192.0.2.3"])
    })?;
    let before = lab.json("fab2", &["drops"])?.to_string().contains("unknown_");
    ensure!(ping().is_err(), "the removed node still sends");
    ensure!(
        lab.json("fab2", &["drops"])?.to_string().contains("unknown_") == before,
        "its packets were decrypted"
    );

    let config = lab.host_folder("fab3").join("config.toml");
    let node = |arguments: &[&str]| {
        run(lab
            .program("fab3", "fabric-node")
            .args(arguments)
            .arg("--config")
            .arg(&config))
    };
    node(&["reset", "--yes"])?;
    ensure!(!lab.host_folder("fab3").join("data/tunnel-keys.json").exists());
    node(&["join", text(lab, "fab1", "token create")?.trim()])?;
    lab.sh(&["start", "fab3"])?;
    eventually("attach", || guest.endpoint("fab3", "attach"))
}

fn keys_stay_private(streams: &Streams<'_>) -> Result<()> {
    let (tenant, lab) = (streams.site.tenant, &streams.site.world.lab);
    let backup = lab.host_folder("fab1").join("backup");
    tenant.ctl("fab1", &format!("backup {}", backup.display()))?;
    let mut public = [fs::read(backup)?, fs::read(lab.host_folder("fab1").join("log"))?].concat();
    for path in ["/v1/status", "/v1/peers", "/v1/encryption", "/metrics"] {
        public.extend(api::get(&tenant.socket("fab1"), path, DEADLINE)?.bytes());
    }
    let file: Value = serde_json::from_slice(&fs::read(lab.host_folder("fab1").join("data/tunnel-keys.json"))?)?;
    let key = file["keys"]
        .as_object()
        .and_then(|it| it.values().next())
        .context("no key")?;
    let key: Vec<u8> = serde_json::from_value(key.clone())?;
    let spellings = [HEXLOWER.encode(&key), BASE64.encode(&key), format!("{key:?}")];
    ensure!(!has(&public, &key) && spellings.iter().all(|it| !has(&public, it.as_bytes())));
    Ok(())
}

/// Runs `fabricctl encryption COMMAND --wait`.
fn settle(lab: &Lab, command: &str) -> Result<()> {
    lab.ctl("fab1", &["encryption", command, "--wait"])
}

fn text(lab: &Lab, host: &str, arguments: &str) -> Result<String> {
    Ok(String::from_utf8(
        run(lab.fabricctl(host).args(arguments.split(' ')))?.stdout,
    )?)
}

fn check(lab: &Lab, host: &str) -> Result<String> {
    let config = lab.host_folder(host).join("config.toml");
    let checked = lab
        .program(host, "fabric-node")
        .args(["check", "--config"])
        .arg(config)
        .output()?;
    Ok(String::from_utf8(checked.stdout)?)
}

fn in_private_namespace(lab: &Lab, host: &str, command: &str) -> Result<String> {
    let node = fs::read_dir(lab.host_folder(host).join("bpf/fabric"))?
        .next()
        .context("no pins")??;
    output(
        &lab.netns(host),
        &format!(
            "nsenter --net=/run/fabric-encryption/{} {command}",
            node.file_name().display()
        ),
    )
}

/// The name of a host's WireGuard device.
fn wireguard(lab: &Lab, host: &str) -> Result<String> {
    let listed = in_private_namespace(lab, host, "ip -br link")?;
    let name = listed.split_whitespace().find(|it| it.starts_with("fabw"));
    name.map(str::to_owned).context("no device")
}

fn delete_wireguard(lab: &Lab, host: &str) -> Result<()> {
    in_private_namespace(lab, host, &format!("ip link delete {}", wireguard(lab, host)?)).map(drop)
}
