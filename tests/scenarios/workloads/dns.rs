//! The resolver, queried with dig.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::{Lab, repository};
use fabric_tests::netns::{command, run};
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Object, Tenant, back, ingress, lan, object};
use fabric_tests::vm::Vm;

use super::{CLIENT, FAR, SERVER, dnsmasq, output};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("dns_answers_for_endpoints_and_records", answers),
        step("dns_truncates_large_answers_over_udp", truncation),
        step("dns_forwards_other_names", forwarding),
        step("dns_hides_other_domains", isolation),
        step(
            "dns_serves_records_and_aliases_on_every_network_of_the_domain",
            domain_wide,
        ),
        step("dns_follows_changes", changes),
        step("dns_leaves_queries_to_other_servers_alone", other_server),
        step("dns_intercepts_only_the_domains_names", interception),
        step("dns_answers_while_netlink_requests_wait", slow_netlink),
    ]
}

const TRANSPORTS: [&str; 4] = ["@10.1.0.1", "@10.1.0.1 +tcp", "@fd01::1", "@fd01::1 +tcp"];

const RECORDS: &str = "records: [
    {name: db, value: 10.1.0.70, ttl: 77},
    {name: db6, type: AAAA, value: 'fd01::70'},
    {name: www, type: CNAME, value: server.shop.internal},
    {name: note, type: TXT, value: 'hello world'},
    {name: _http._tcp, type: SRV, value: '1 2 80 server.shop.internal'},
    {name: mail, type: MX, value: '10 server.shop.internal'},
    {name: 70.0.1.10.in-addr.arpa, type: PTR, value: db.shop.internal},
    {name: git.example.test, type: A, value: 10.1.0.71}]";

const NODATA: &[&str] = &["NOERROR", "ANSWER: 0,", "IN SOA"];
const NXDOMAIN: &[&str] = &["NXDOMAIN", "ANSWER: 0,", "IN SOA"];

const ANSWERS: &[(&str, &[&str])] = &[
    ("server.shop.internal AAAA", &["IN AAAA fd01::b "]),
    ("SeRvEr.Shop.INTERNAL", &[";SeRvEr.Shop.INTERNAL.", "IN A 10.1.0.11 "]),
    ("far.shop.internal", &["IN A 10.2.0.13 "]),
    ("-x 10.1.0.11", &["IN PTR server.shop.internal. "]),
    ("-x fd01::b", &["IN PTR server.shop.internal. "]),
    ("-x 10.1.0.70", &["IN PTR db.shop.internal. "]),
    ("db.shop.internal", &[" 77 IN A 10.1.0.70 "]),
    ("db6.shop.internal AAAA", &["IN AAAA fd01::70 "]),
    (
        "www.shop.internal",
        &["IN CNAME server.shop.internal. ", "IN A 10.1.0.11 "],
    ),
    ("note.shop.internal TXT", &["IN TXT \"hello world\""]),
    (
        "_http._tcp.shop.internal SRV",
        &["IN SRV 1 2 80 server.shop.internal. "],
    ),
    ("mail.shop.internal MX", &["IN MX 10 server.shop.internal. "]),
    ("git.example.test", &["IN A 10.1.0.71 "]),
    ("db.shop.internal AAAA", NODATA),
    ("server.shop.internal TYPE999", NODATA),
    ("nobody.shop.internal", NXDOMAIN),
    ("-x 10.1.0.99", NXDOMAIN),
    ("other.example.test", &["REFUSED"]),
    ("+noedns server.shop.internal", &["ANSWER: 1,", "ADDITIONAL: 0 "]),
    ("+edns=1 +noednsnegotiation server.shop.internal", &["BADVERS"]),
];

pub(super) fn network(dns: &str) -> Object {
    lan(&format!("dns: {{enabled: true, {dns}}}"))
}

/// A client in a domain that denies by default and has no router.
pub(super) fn start<'a>(lab: &'a Lab, domain: &'a str, dns: &str) -> Result<(Tenant<'a>, Vm<'a>)> {
    let objects = [
        network(dns),
        back(),
        SERVER.endpoint(""),
        CLIENT.endpoint(""),
        FAR.endpoint(""),
    ];
    let tenant = Tenant::create(lab, domain, "deny", &objects)?;
    Ok((tenant, Vm::start(tenant, CLIENT, "fab2")?))
}

/// Sends a query once, and checks that the response is well-formed and contains these texts.
pub(super) fn dig(vm: &Vm<'_>, query: &str, texts: &[&str]) -> Result<()> {
    let response = output(&vm.netns, "dig", &format!("-r +tries=1 +timeout=20 {query}"))?;
    lacks(&response, &["malformed", "extra bytes", "mismatch", "bad packet"])?;
    contains(&response, texts)
}

fn answers(lab: &Lab) -> Result<()> {
    let (_, vm) = start(lab, "shop", RECORDS)?;
    for transport in TRANSPORTS {
        dig(
            &vm,
            &format!("{transport} server.shop.internal"),
            &["qr aa", "EDNS: version: 0", "IN A 10.1.0.11 "],
        )?;
    }
    let two_queries = "@10.1.0.1 +tcp +keepopen db.shop.internal far.shop.internal";
    dig(&vm, two_queries, &["IN A 10.1.0.70 ", "IN A 10.2.0.13 "])?;
    ANSWERS
        .iter()
        .try_for_each(|(query, texts)| dig(&vm, &format!("@10.1.0.1 {query}"), texts))
}

fn slow_netlink(lab: &Lab) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (library, hold) = (folder.path().join("slow.so"), folder.path().join("hold"));
    run(Command::new("cc")
        .args(["-shared", "-fPIC", &format!("-DHOLD={hold:?}"), "-o"])
        .arg(&library)
        .arg(repository().join("tests/scenarios/workloads/slow_netlink.c")))?;
    lab.restart_with(
        "fab2",
        &[
            ("LD_PRELOAD", &library.to_string_lossy()),
            ("TOKIO_WORKER_THREADS", "1"),
        ],
    )?;
    let (_, vm) = start(lab, "rtnl", "")?;
    fs::write(&hold, "")?;
    eventually("a netlink request waits", || {
        ensure!(fs::metadata(&hold)?.len() > 0);
        Ok(())
    })?;
    let answered = dig(&vm, "@10.1.0.1 server.rtnl.internal", &["IN A 10.1.0.11 "]);
    fs::remove_file(hold)?;
    lab.restart_with("fab2", &[])?;
    answered
}

fn truncation(lab: &Lab) -> Result<()> {
    let set = |name, count| (0..count).map(move |n| format!("{{name: {name}, type: TXT, value: t{n:0200}}},"));
    let records: String = set("medium", 4).chain(set("large", 20)).collect();
    let (_, vm) = start(lab, "big", &format!("records: [{records}]"))?;
    // Clients without TCP, such as musl before 1.2.4, use the records that fit.
    dig(
        &vm,
        "@10.1.0.1 +ignore +noedns medium.big.internal TXT",
        &[" tc ", "ANSWER: 2,"],
    )?;
    dig(&vm, "@10.1.0.1 +ignore +bufsize=512 medium.big.internal TXT", &[" tc "])?;
    dig(&vm, "@10.1.0.1 medium.big.internal TXT", &["ANSWER: 4,", "(UDP)"])?;
    for server in CLIENT.router_addresses() {
        dig(
            &vm,
            &format!("@{server} +bufsize=4096 large.big.internal TXT"),
            &["Truncated", "ANSWER: 20,", "(TCP)"],
        )?;
    }
    Ok(())
}

fn forwarding(lab: &Lab) -> Result<()> {
    let underlay = lab.netns("underlay");
    run(command(&underlay, "ip").args(["address", "add", "192.0.2.250/24", "dev", "br0"]))?;
    let large: String = (0..10).map(|n| format!(" --txt-record=large.test,{n:0200}")).collect();
    let upstream = dnsmasq(
        &underlay,
        &format!("--local=/test/ --host-record=www.test,203.0.113.7 {large}"),
    )?;
    let (tenant, vm) = start(lab, "relay", "forwarders: [192.0.2.250]")?;
    dig(&vm, "@10.1.0.1 nobody.relay.internal", NXDOMAIN)?;
    for transport in TRANSPORTS {
        dig(&vm, &format!("{transport} www.test"), &["IN A 203.0.113.7 "])?;
    }
    dig(&vm, "@10.1.0.1 nobody.test", &["NXDOMAIN"])?;
    dig(&vm, "@10.1.0.1 large.test TXT", &["Truncated", "ANSWER: 10,"])?;
    lacks(&upstream.logs(&["www.test from 192.0.2.2\n"])?, &["relay.internal"])?;

    // Nothing listens on port 54.
    tenant.apply(&[network("forwarders: ['192.0.2.250:54']")])?;
    dig(&vm, "@10.1.0.1 second.test", &["SERVFAIL"])?;
    tenant.apply(&[network("forwarders: ['192.0.2.250:54', '192.0.2.250:53']")])?;
    dig(&vm, "@10.1.0.1 third.test", &["NXDOMAIN"])
}

fn isolation(lab: &Lab) -> Result<()> {
    let (_, left) = start(lab, "left", "records: [{name: private.test, value: 10.1.0.70}]")?;
    let (_, right) = start(lab, "right", "")?;
    for query in ["@10.1.0.1 client.left.internal", "@10.1.0.1 private.test"] {
        dig(&left, query, &["ANSWER: 1,"])?;
        dig(&right, query, &["ANSWER: 0,"])?;
    }
    dig(&left, "@10.1.0.1 -x 10.1.0.12", &["ANSWER: 1,", "client.left.internal"])?;
    dig(
        &right,
        "@10.1.0.1 -x 10.1.0.12",
        &["ANSWER: 1,", "client.right.internal"],
    )
}

fn changes(lab: &Lab) -> Result<()> {
    let (tenant, vm) = start(lab, "live", "")?;
    let becomes =
        |name: &str, text: &str| eventually(name, || dig(&vm, &format!("@10.1.0.1 {name}.live.internal"), &[text]));
    becomes("new", "NXDOMAIN")?;
    for n in [20, 21] {
        tenant.apply(&[Nic::lan("new", n).endpoint("")])?;
        becomes("new", &format!("IN A 10.1.0.{n} "))?;
        tenant.apply(&[network(&format!("records: [{{name: db, value: 10.9.0.{n}}}]"))])?;
        becomes("db", &format!("IN A 10.9.0.{n} "))?;
    }
    tenant.ctl("fab1", "delete endpoint new -d live")?;
    becomes("new", "NXDOMAIN")?;
    tenant.apply(&[lan("")])?;
    ensure!(
        dig(&vm, "@10.1.0.1 +timeout=1 client.live.internal", &[]).is_err(),
        "a disabled resolver answers"
    );
    Ok(())
}

fn other_server(lab: &Lab) -> Result<()> {
    let (tenant, vm) = start(lab, "own", "")?;
    let server = Vm::start(tenant, SERVER, "fab1")?;
    let _dnsmasq = dnsmasq(&server.netns.name, "--host-record=client.own.internal,203.0.113.8")?;
    ensure!(
        dig(&vm, "@10.1.0.11 +timeout=1 client.own.internal", &[]).is_err(),
        "port 53 is exempt from policy"
    );
    tenant.apply(&[ingress("{action: allow}")])?;
    for transport in ["@10.1.0.11", "@10.1.0.11 +tcp", "@fd01::b"] {
        dig(&vm, &format!("{transport} client.own.internal"), &["IN A 203.0.113.8 "])?;
    }
    Ok(())
}

fn interception(lab: &Lab) -> Result<()> {
    let objects = [lan("interceptDns: true"), SERVER.endpoint(""), CLIENT.endpoint("")];
    let tenant = Tenant::create(lab, "mixed", "deny", &objects)?;
    let (vm, server) = (Vm::start(tenant, CLIENT, "fab2")?, Vm::start(tenant, SERVER, "fab1")?);
    let records = "--host-record=client.mixed.internal,other.mixed.internal,203.0.113.8 --txt-record=client.mixed.internal,theirs";
    let _dnsmasq = dnsmasq(&server.netns.name, records)?;
    ensure!(
        dig(&vm, "@10.1.0.11 +timeout=1 other.mixed.internal", &[]).is_err(),
        "port 53 is exempt from policy"
    );
    tenant.apply(&[ingress("{action: allow}")])?;
    // With one source port, a cached flow would let the later queries pass.
    for path in ["@10.1.0.11 -b 0.0.0.0#5300", "@fd01::b -b ::#5300"] {
        for (query, text) in [
            ("other.mixed.internal", "IN A 203.0.113.8 "),
            ("client.mixed.internal TXT", "theirs"),
            ("-x 203.0.113.8", "IN PTR client.mixed.internal. "),
            ("server.mixed.internal", "IN A 10.1.0.11 "),
            ("-x fd01::b", "IN PTR server.mixed.internal. "),
        ] {
            dig(&vm, &format!("{path} {query}"), &[text])?;
        }
    }
    lab.sh(&["kill", "fab2"])?;
    let outcome = eventually("queries bypass the dead daemon", || {
        dig(
            &vm,
            "@10.1.0.11 +timeout=1 client.mixed.internal",
            &["IN A 203.0.113.8 "],
        )
    });
    lab.sh(&["start", "fab2"])?;
    lab.wait_peer(&["fab1"], "fab2", "live")?;
    outcome
}

fn domain_wide(lab: &Lab) -> Result<()> {
    let (tenant, vm) = start(lab, "wide", "records: [{name: both, value: 10.1.0.70}]")?;
    let records = "records: [{name: db, value: 10.2.0.70}, {name: both, value: 10.2.0.71}]";
    tenant.apply(&[
        object(
            "Network",
            "back",
            &format!("subnets: [10.2.0.0/24, 'fd02::/64'], dns: {{{records}}}"),
        ),
        SERVER.endpoint("aliases: [web, API]"),
        FAR.endpoint("aliases: [web, remote]"),
        CLIENT.endpoint("aliases: [web]"),
    ])?;
    for (name, texts) in [
        ("db.wide.internal", &["IN A 10.2.0.70 "][..]),
        ("both.wide.internal", &["ANSWER: 1,", "IN A 10.1.0.70 "]),
        ("api.wide.internal AAAA", &["IN AAAA fd01::b "]),
        (
            "web.wide.internal",
            &["ANSWER: 2,", "IN A 10.1.0.11 ", "IN A 10.1.0.12 "],
        ),
        ("remote.wide.internal", &["IN A 10.2.0.13 "]),
        ("server", &["IN A 10.1.0.11 "]),
    ] {
        eventually(name, || dig(&vm, &format!("@10.1.0.1 {name}"), texts))?;
    }
    Ok(())
}
