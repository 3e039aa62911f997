//! The traffic history, and the commands that read it.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::netns::output;
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::tenant::{Tenant, object};
use fabric_tests::tftp::Tftp;

use super::{dig, forwarder, reaches, resolving_lan, start};
use crate::services::connections::Connections;
use crate::services::site::{SERVICE, Site};
use crate::services::web::{PORT, bind, curl, must_query, udp};
use crate::services::world::{HOSTS, NARROW, REMOTE, World};

const EXPECTED: &str = "name: allow-api
spec:
  appliesTo: { matchLabels: { app: api } }
  ingress:
    - { action: allow, from: { selector: { matchLabels: { app: web } } }, protocol: icmp, icmpType: 8 }
    - { action: allow, from: { selector: { matchLabels: { app: web } } }, protocol: tcp, ports: [8080] }
    - { action: allow, from: { selector: { matchLabels: { app: web } } }, protocol: udp, ports: [7001] }
  egress:
    - { action: allow, to: { selector: { matchLabels: { app: db } } }, protocol: tcp, ports: [8080] }
    - { action: allow, to: { dnsNames: [api.test] }, protocol: udp, ports: [8080] }
---";

fn record(site: &Site<'_>) -> Result<()> {
    Tenant::create(&site.world.lab, site.tenant.domain, "allow, trafficHistory: 14d", &[]).map(drop)
}

fn policy(site: &Site<'_>, command: &str) -> Result<String> {
    Ok(String::from_utf8(
        site.tenant
            .ctl("fab2", &format!("policy {command} {}", site.tenant.domain))?,
    )?)
}

fn apply(site: &Site<'_>, manifest: &str, flags: &str) -> Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, manifest)?;
    Ok(String::from_utf8(site.tenant.ctl(
        "fab1",
        &format!("apply {flags} -f {}", file.path().display()),
    )?)?)
}

pub(super) fn lock_down(world: &World) -> Result<()> {
    let (_upstream, site) = (forwarder(world)?, Site::start(world, "shop", "vxlan", &HOSTS)?);
    let (web, db, api) = (&site.vms[0], &site.vms[1], &site.vms[2]);
    site.tenant.apply(&[
        resolving_lan(""),
        site.gateway("mode: nat"),
        site.balancer("addresses: [10.1.0.13]", ""),
    ])?;
    site.float(web)?;
    let (mut pool, [database, _], listener) = (Connections::default(), db.nic.addresses(), bind(&api.netns, 7001)?);
    pool.open(&api.netns, db.nic.addresses(), PORT, 2)?;
    contains(
        &format!("{:?}", policy(&site, "traffic")),
        &["keeps no traffic history"],
    )?;
    record(&site)?;
    contains(&policy(&site, "traffic")?, &["10.2.0.12 (two)"]).context("the idle connections")?;
    let sender = bind(&web.netns, 0)?;
    sender.set_broadcast(true)?;
    let application = || {
        site.inbound(web, site.floating()).connects()?;
        curl(&web.netns, (SERVICE.addresses()[0], 80), "/")?;
        output(&web.netns.name, "ping -c 1 -W 20 10.1.0.13")?;
        eventually("the broadcast arrives", || {
            Ok(sender
                .send_to(b"?", "10.1.0.255:7001")
                .and_then(|_| listener.recv(&mut [0]))
                .map(drop)?)
        })?;
        dig(api, "api.test")?;
        must_query(&udp(&api.netns, (REMOTE[0], PORT))?)?;
        pool.exchange()
    };
    application()?;
    ensure!(curl(&web.netns, (database, 23), "/").is_err());
    sender.send_to(b"log", (database, 514))?;
    site.tenant.apply(&[
        db.nic.endpoint("labels: {app: db}"),
        api.nic.endpoint("labels: {app: api}"),
    ])?;

    let proposal = policy(&site, "propose --by app")?;
    contains(
        &proposal,
        &[EXPECTED, "udp/514", "no history from", "on fab1, fab2, fab3"],
    )?;
    lacks(&proposal, &["[23]", "tcp/23", "[514"])?;
    contains(
        &apply(&site, &proposal, "--dry-run --since 7d")?,
        &["would deny: 1\n", "udp/514"],
    )?;
    let proposal = policy(&site, "propose --by app --include-unconfirmed")?;
    contains(&apply(&site, &proposal, "--dry-run --since 7d")?, &["would deny: 0"])?;
    contains(
        &apply(&site, &proposal.replace("api.test", "x.test"), "--dry-run --since 7d")?,
        &["would deny: 1\n", "(api.test)"],
    )?;
    let closed = "{kind: Network, domain: shop-vxlan, name: lan, spec: {subnets: [10.1.0.0/24, 'fd01::/64'], dns: {forward: allowed}}}";
    contains(
        &apply(&site, closed, "--dry-run --since 1h")?,
        &["would deny: 1\n", "(api.test)"],
    )?;
    pool.survive(|| apply(&site, &proposal, "--wait").map(drop))?;
    application()?;
    for (from, to) in [(web, database), (api, NARROW[0])] {
        site.drops("policy", || {
            curl(&from.netns, (to, PORT), "/ --max-time 1")
                .err()
                .context("it connects")
        })?;
    }
    contains(&policy(&site, "unused")?, &["Every allow rule was used"])?;
    site.tenant.apply(&[object(
        "SecurityPolicy",
        "ssh",
        "appliesTo: {}, ingress: [{action: allow, ports: [22/tcp]}]",
    )])?;
    contains(&policy(&site, "unused")?, &["ssh", "ingress[0]", "tcp 22"])
}

pub(super) fn tftp(world: &World) -> Result<()> {
    let site = Site::start(world, "boot", "vxlan", &HOSTS[..2])?;
    record(&site)?;
    let server = Tftp::serve(&site.vms[1].netns)?;
    let fetch = || server.fetch(&site.vms[0].netns, site.vms[1].nic.addresses()[0]);
    fetch()?;
    let proposal = policy(&site, "propose --by app")?;
    contains(&proposal, &["from 1 recorded", "ports: [69]"])?;
    apply(&site, &proposal, "--wait")?;
    fetch()
}

pub(super) fn scan(world: &World) -> Result<()> {
    let (lab, quiet, noisy) = (
        &world.lab,
        start(world, "quiet", &["fab3"; 2])?,
        start(world, "noisy", &["fab3"; 2])?,
    );
    [&quiet, &noisy].into_iter().try_for_each(record)?;
    let ([ipv4, ipv6], scanner) = (quiet.vms[1].nic.addresses(), bind(&noisy.vms[0].netns, 0)?);
    reaches(&quiet.vms[0], ipv6, true)?;
    contains(&policy(&quiet, "traffic")?, &["fd02::c (two)"])?;
    lab.sh(&["kill", "fab3"])?;
    (10_000..20_000).try_for_each(|port| scanner.send_to(b"?", (ipv4, port)).map(drop))?;
    [&quiet, &noisy]
        .into_iter()
        .try_for_each(|site| reaches(&site.vms[0], ipv4, true))?;
    contains(&policy(&quiet, "traffic -o json")?, &["unreachable", "fab3"])?;
    lab.sh(&["start", "fab3"])?;
    eventually("fab3 has both records", || {
        contains(&policy(&quiet, "traffic")?, &["fd02::c (two)", "10.2.0.12 (two)"])
    })?;
    contains(
        &policy(&noisy, "propose --by app")?,
        &["ports: [8080]", "exceeded the limits on fab3"],
    )?;
    quiet.ctl("fab1", "delete endpoint one")?;
    let proposal = policy(&quiet, "propose --by app")?;
    contains(&proposal, &["from: { selector: { matchLabels: { app: web } } }"])?;
    lacks(&proposal, &["exceeded"])?;
    let file = lab
        .host_folder("fab3")
        .join("data/traffic-history")
        .join(quiet.tenant.domain);
    ensure!(file.exists(), "no {}", file.display());
    Tenant::create(lab, quiet.tenant.domain, "allow", &[])?;
    policy(&noisy, "unused")?;
    record(&quiet)?;
    contains(&policy(&quiet, "traffic")?, &["(one)"]).context("after a manifest without trafficHistory")?;
    lab.ctl("fab1", &["delete", "domain", quiet.tenant.domain, "--cascade"])?;
    eventually("the history is deleted", || {
        (!file.exists()).then_some(()).context("it exists")
    })
}
