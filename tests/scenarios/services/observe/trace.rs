//! `fabricctl trace`.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::netns::{Netns, output};
use fabric_tests::tenant::{ingress, object, router};
use serde_json::{Value, json};

use super::super::connections::during;
use super::super::site::{NICS, SERVICE, Site};
use super::super::web::{PORT, must_query, udp};
use super::super::world::{HOSTS, NARROW, REMOTE, World};
use super::{exits, items, json, site};

const DENY_DB: &str = "{action: deny, protocol: udp, ports: [5432]}";

pub(super) fn agree(world: &World) -> Result<()> {
    let site = site(world, "traced")?;
    let routes = format!(
        "routes: [{{prefix: {}/32, blackhole: true}}, {{prefix: '{}/128', blackhole: true}}]",
        NARROW[0], NARROW[1]
    );
    site.tenant.apply(&[ingress(DENY_DB), router(&routes)])?;
    let [one, two, three] = [0, 1, 2].map(|it| (&site.vms[it].netns, NICS[it].addresses()));
    let outside = (&world.remote, REMOTE);
    let cases = [
        (one, three.1, PORT, None, "source switch policy tunnel policy verdict"),
        (
            three,
            two.1,
            PORT,
            None,
            "source route switch policy tunnel policy verdict",
        ),
        (
            three,
            two.1,
            5432,
            Some("policy"),
            "source route switch policy tunnel policy verdict",
        ),
        (
            three,
            SERVICE.addresses(),
            80,
            None,
            "source load_balancer switch policy tunnel policy verdict",
        ),
        (three, SERVICE.addresses(), 81, Some("router_port"), "source verdict"),
        (
            three,
            REMOTE,
            PORT,
            None,
            "source route policy nat tunnel gateway verdict",
        ),
        (three, NARROW, PORT, Some("blackhole"), "source verdict"),
        (
            three,
            site.floating(),
            PORT,
            None,
            "source route policy nat tunnel gateway tunnel nat route switch policy verdict",
        ),
        (
            outside,
            site.floating(),
            5432,
            Some("policy"),
            "source gateway tunnel nat route switch policy verdict",
        ),
        (
            outside,
            site.public(),
            80,
            None,
            "source gateway load_balancer route switch policy verdict",
        ),
        (
            outside,
            site.public(),
            81,
            Some("no_translation"),
            "source gateway verdict",
        ),
    ];
    for ((netns, from), to, port, reason, stages) in cases {
        for (from, to) in from.into_iter().zip(to) {
            let (line, code) = (format!("trace -d @ {from} {to} udp/{port}"), reason.is_some().into());
            let computed = json(&site, code, &line)?;
            let found = items(&computed["paths"][0]["steps"]).iter().map(|it| &it["stage"]);
            ensure!(
                found.eq(stages.split(' ')) && computed["paths"][0]["reason"] == json!(reason),
                "{computed}"
            );
            sending(netns, (to, port).into(), || {
                let live = json(&site, code, &format!("{line} --live"))?;
                ensure!(
                    items(&computed["paths"])
                        .iter()
                        .any(|it| outline(it) == outline(&live["paths"][0])),
                    "{live} is not in {computed}"
                );
                Ok(())
            })?;
            if reason.is_none() {
                must_query(&udp(netns, (to, port))?).context(line)?;
            }
        }
    }
    exits(&site, 0, "trace 198.51.100.2 @/two tcp/80", &["FloatingIP/ipv4"])?;
    exits(
        &site,
        0,
        "trace @/one @/web TCP/80 -6",
        &["[fd01::64]:80", "delivered to two", "delivered to three"],
    )?;
    for (own, vm) in [site.snat(), site.public()]
        .concat()
        .iter()
        .flat_map(|ip| site.vms.iter().map(move |vm| (ip, vm)))
    {
        exits(&site, 0, &format!("trace @/{} {own}", vm.nic.name), &["answered"])?;
        output(&vm.netns.name, &format!("ping -c 1 -w 5 {own}"))?;
    }
    let routed = format!(
        "mode: routed, routedPrefixes: [10.1.0.0/24], virtualAddresses: [{}]",
        site.transit()[0]
    );
    site.tenant.apply(&[site.gateway(&routed)])?;
    exits(
        &site,
        1,
        "trace -d @ 198.51.100.2 10.1.0.100 tcp/80",
        &["unknown_neighbour"],
    )?;
    site.vms[2].endpoint("fab3", "detach")?;
    exits(&site, 1, "trace @/one @/three", &["three is not attached"]).map(drop)
}

/// A path's hosts, rules and drop reason.
fn outline(path: &Value) -> Value {
    let all = |key| {
        Vec::from_iter(
            items(&path["steps"])
                .iter()
                .map(|it| &it[key])
                .filter(|it| !it.is_null()),
        )
    };
    let mut hosts = all("host");
    hosts.dedup();
    json!([hosts, all("rule"), path["reason"]])
}

fn sending(from: &Netns, to: SocketAddr, action: impl FnOnce() -> Result<()>) -> Result<()> {
    let socket = udp(from, to)?;
    // An ICMP error fails the next send, but not the one after it.
    during(
        Duration::from_millis(30),
        || Ok(socket.send(b"?").or_else(|_| socket.send(b"?")).map(drop)?),
        action,
    )
}

pub(super) fn blame(world: &World) -> Result<()> {
    let site = Site::start(world, "blamed", "vxlan", &HOSTS[..2])?;
    let policy = |rules: &str| {
        object(
            "SecurityPolicy",
            "db",
            &format!("appliesTo: {{matchLabels: {{app: web}}}}, ingress: [{rules}]"),
        )
    };
    let latest = || anyhow::Ok(json(&site, 0, "history -d @")?["entries"][0].take());
    let same = |change: &Value, entry: &Value| {
        ["version", "author", "stamp", "name"]
            .iter()
            .all(|it| change[it].is_string() && change[it] == entry[it])
    };
    let path = |code| anyhow::Ok(json(&site, code, "trace @/one @/two udp/5432")?["paths"][0].take());
    ensure!(path(0)?["since"].is_null());

    site.tenant.apply(&[policy(DENY_DB)])?;
    let denial = latest()?;
    site.tenant
        .apply(&[policy(&format!("{{action: allow, protocol: tcp}}, {DENY_DB}"))])?;
    let denied = path(1)?;
    let step = &denied["steps"][5];
    ensure!(
        step["host"] == "fab2"
            && step["rule"] == json!({"direction": "ingress", "allows": false, "policy": "db", "index": 1}),
        "{step}"
    );
    ensure!(
        same(&step["change"], &denial) && same(&denied["since"], &denial),
        "{denied}"
    );
    exits(
        &site,
        1,
        "trace @/one @/two udp/5432",
        &[
            "rule ingress[1] denies it",
            "Denied since SecurityPolicy/db was created by root@fab1",
        ],
    )?;

    for (labels, code) in [("", 0), ("labels: {app: web}", 1)] {
        site.tenant.apply(&[NICS[1].endpoint(labels)])?;
        ensure!(same(&path(code)?["since"], &latest()?), "a label change is not found");
    }
    // The policy is older than the load balancer, so this path was never allowed and the trace has no `since`.
    let balancer = "addresses: [10.1.0.200], ports: [{protocol: udp, port: 80, targetPort: 5432}]";
    site.tenant.apply(&[object(
        "LoadBalancer",
        "db",
        &format!("{balancer}, backends: {{addresses: [{}]}}", NICS[1].addresses()[0]),
    )])?;
    let balanced = json(&site, 1, "trace @/one @/db udp/80")?["paths"][0].take();
    ensure!(
        balanced["reason"] == "policy" && balanced["since"].is_null(),
        "{balanced}"
    );
    site.ctl("fab1", "delete policy db")?;
    exits(
        &site,
        0,
        "trace @/one @/two udp/5432",
        &["Allowed since SecurityPolicy/db was deleted"],
    )
    .map(drop)
}

pub(super) fn lost(world: &World) -> Result<()> {
    let site = Site::start(world, "lossy", "vxlan", &HOSTS[..2])?;
    let (client, server) = (&site.vms[0].netns, NICS[1].addresses()[0]);
    exits(
        &site,
        1,
        "trace @/one @/two udp/443 --live --timeout 1s",
        &["no packet"],
    )?;
    let ping = || output(&client.name, &format!("ping -c 1 {server}")).map(drop);
    during(Duration::from_millis(50), ping, || {
        exits(&site, 0, "trace @/one @/two --live", &["delivered"]).map(drop)
    })?;
    sending(client, (server, 443).into(), || {
        let nft = |line| output(&world.lab.netns("underlay"), &format!("nft {line}"));
        nft("add rule bridge fabric_lab cut udp dport 4789 drop")?;
        let traced = exits(
            &site,
            1,
            "trace @/one @/two udp/443 --live",
            &["last seen leaving fab1; it never arrived at fab2"],
        );
        nft("flush chain bridge fabric_lab cut").and(traced)?;

        // The filter drops QUIC.
        let steps = "appliesTo: {}, direction: ingress, steps: [{function: builtin/tls-sni-filter, config: {deny: [a.example]}}]";
        site.tenant.apply(&[object("Chain", "https", steps)])?;
        exits(
            &site,
            0,
            "trace @/one @/two udp/443",
            &["Chain/https", "may still drop"],
        )?;
        exits(
            &site,
            1,
            "trace @/one @/two udp/443 --live",
            &["sent to fab2", "Chain/https", "dropped (function)"],
        )
        .map(drop)
    })
}

pub(super) fn refusals(world: &World) -> Result<()> {
    let site = Site::start(world, "misused", "vxlan", &[])?;
    let cases = [
        (2, "trace @/one @/two tcp", "tcp/PORT"),
        (2, "trace @/one @/two tcp/65536", "65535"),
        (2, "trace 10.1.0.11 10.2.0.12", "domain"),
        (2, "trace @/one @/two --live --timeout 1h", "1 to 45"),
        (1, "trace @/one @/typo", "typo"),
        (1, "trace @/one other/two", "isolated"),
        (1, "trace -d @ 10.1.0.11 fd02::c", "address family"),
        (2, "flows @ --limit 0", "1 to 4000"),
        (2, "flows @ --protocol tpc", "unknown protocol"),
        (1, "flows absent", "no domain"),
        (1, "capture @/one -w -", "not attached"),
        (2, "capture @/one -w - --duration 1h", "1 to 300"),
    ];
    cases
        .into_iter()
        .try_for_each(|(code, line, text)| exits(&site, code, line, &[text]).map(drop))
}
