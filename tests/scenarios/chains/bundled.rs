//! The bundled functions `rate-limit`, `dscp-mark`, `mirror` and `dns-filter`.

use std::iter::from_fn;
use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::capture::Capture;
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::command;
use fabric_tests::sandbox::{Sandbox, contains};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, lan};
use fabric_tests::vm::Vm;

use super::connection::Connection;
use super::site::{CLIENT, ENDS, SERVER, Site};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("rate_limit_drops_what_exceeds_the_burst", rate_limit),
        step("dscp_mark_marks_both_directions", dscp_mark),
        step("mirror_copies_to_any_host", mirror),
        step("dns_filter_filters_queries_to_a_server", dns_server),
        step("dns_filter_filters_queries_to_the_built_in_resolver", dns_resolver),
    ]
}

/// The bucket holds about ten datagrams, and gains one per second.
fn rate_limit(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "rate")?;
    for (end, flow) in ENDS.into_iter().zip(site.udp()?) {
        site.chain(
            end,
            "{function: builtin/rate-limit, config: {bitsPerSecond: 8000, burstBytes: 10000}}",
        )?;
        for (from, to) in [(&flow.client, &flow.server), (&flow.server, &flow.client)] {
            site.drops("function", || (0..60).try_for_each(|_| from.send(&".".repeat(950))))?;
            let passed = from_fn(|| to.poll().ok()?).count();
            ensure!((8..30).contains(&passed), "{}: {passed} of 60 passed", end.1);
        }
    }
    site.egress("{function: builtin/rate-limit, config: {bitsPerSecond: 8000, burstBytes: 10000, sent: false}}")?;
    for flow in site.udp()?.into_iter().take(1) {
        (0..40).try_for_each(|_| flow.client.send(&".".repeat(950)))?;
        site.drops("function", || {
            (0..40).try_for_each(|_| flow.server.send(&".".repeat(950)))
        })?;
        ensure!(from_fn(|| flow.server.poll().ok()?).count() == 40);
    }
    site.egress("{function: builtin/rate-limit, config: {bitsPerSecond: 10000000000}}")?;
    site.check_connectivity()
}

fn dscp_mark(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "dscp")?;
    for (end, dscp) in ENDS.into_iter().zip([46, 10]) {
        site.chain(
            end,
            &format!("{{function: builtin/dscp-mark, config: {{dscp: {dscp}}}}}"),
        )?;
        site.counts_each_packet_once()?;
        site.check_connectivity()?;
        for vm in [&site.client, &site.server] {
            captures(
                &site,
                vm,
                &format!("ip[1] >> 2 = {dscp} or (ip6[0:2] >> 6) & 63 = {dscp}"),
                2,
            )?;
        }
    }
    Ok(())
}

fn mirror(lab: &Lab) -> Result<()> {
    const SENSOR: Nic = Nic::lan("sensor", 13);
    let site = Site::start(lab, "mirror")?;
    site.tenant.apply(&[SENSOR.endpoint("")])?;
    // The mirror target is on the client's host, so the client's chain mirrors locally and the server's remotely.
    let sensor = Vm::unconfigured(site.tenant, SENSOR, "fab3")?;
    for end in ENDS {
        site.chain(end, "{function: builtin/mirror, mirrorTo: sensor}")?;
        site.check_connectivity().context(end.1)?;
        captures(&site, &sensor, "udp", 4).context(end.1)?;
    }
    Ok(())
}

/// Sends a request and a response in each address family. A guest must see `count` of them match a filter.
fn captures(site: &Site<'_>, vm: &Vm<'_>, filter: &str, count: usize) -> Result<()> {
    let capture = Capture::start(&vm.netns.name, "eth0")?;
    for flow in Connection::udp(&site.client.netns, &site.server.netns, 5000)? {
        flow.request("hello", "hello")?;
        flow.respond("hello", "hello")?;
    }
    eventually(format!("{} sees {count} of `{filter}`", vm.nic.name), || {
        let seen = capture.so_far(&format!("port 5000 and ({filter})"))?;
        ensure!(seen.len() == count, "{seen:?}");
        Ok(())
    })
}

const DNS_FILTER: &str = "{function: builtin/dns-filter, config: {allow: ['*.test'], deny: [bad.test, '*.ads.test']}}";
const ALLOWED: [&str; 3] = ["notbad.test", "www.bad.test", "ads.test"];
const BLOCKED: [&str; 3] = ["BaD.test", "a.b.ads.test", "other.example"];

fn dns_server(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "dns")?;
    let script = "dnsmasq -k --log-facility=- --conf-file=/dev/null --no-resolv --no-hosts --address=/#/10.9.9.9";
    let dnsmasq = Sandbox::start(&site.server.netns.name, &[], script)?;
    dnsmasq.logs(&["started"])?;
    ENDS.into_iter().try_for_each(|end| {
        site.chain(end, DNS_FILTER)?;
        check_filtering(&site, SERVER.addresses()).context(end.1)
    })
}

fn dns_resolver(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "resolver")?;
    let record = |name: &&str| format!("{{name: {}, value: 10.9.9.9}},", name.to_lowercase());
    let records: String = ALLOWED.iter().chain(&BLOCKED).map(record).collect();
    site.tenant
        .apply(&[lan(&format!("dns: {{enabled: true, records: [{records}]}}"))])?;
    site.egress(DNS_FILTER)?;
    check_filtering(&site, CLIENT.router_addresses())?;
    contains(
        &site.ctl("flows --dropped")?,
        &["main", "dns-filter", "a.b.ads.test", "other.example"],
    )?;
    for counter in ["allowed", "blocked"] {
        ensure!(
            site.status(&format!("0/counters/{counter}"))?.as_u64() >= Some(12),
            "{counter}"
        );
    }
    Ok(())
}

fn check_filtering(site: &Site<'_>, servers: [IpAddr; 2]) -> Result<()> {
    for server in servers {
        let dig = |transport: &str, names: &[&str], text: &str| {
            let mut dig = command(&site.client.netns.name, "dig");
            dig.args(["-r", "+tries=1", "+timeout=10", &format!("@{server}")])
                .args(transport.split(' '));
            let output = String::from_utf8(dig.args(names).output()?.stdout)?;
            ensure!(
                output.matches(text).count() == names.len(),
                "not {text:?} for each name:\n{output}"
            );
            Ok(output)
        };
        dig("+notcp", &ALLOWED, "10.9.9.9")?;
        dig("+tcp +keepopen", &ALLOWED, "10.9.9.9")?;
        dig("+notcp", &BLOCKED, "NXDOMAIN")?;
        dig("+tcp", &BLOCKED, "connection reset")?;
        // An allowed query does not exempt later queries on its connection.
        contains(
            &dig("+tcp +keepopen ads.test", &["bad.test"], "connection reset")?,
            &["10.9.9.9"],
        )?;
    }
    Ok(())
}
