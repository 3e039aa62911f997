//! DNS forwarding: compares the resolver with dnsmasq, and tests slow, dead, lossy, truncating and non-EDNS forwarders.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::lab::Lab;
use fabric_tests::netns::{command, run};
use fabric_tests::sandbox::Sandbox;
use fabric_tests::scenario::{Step, step};
use fabric_tests::vm::Vm;

use super::dns::{dig, network, start};
use super::{dnsmasq, output};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("dns_relays_the_same_answers_as_dnsmasq", same_answers),
        step("dns_survives_faulty_forwarders", faulty),
    ]
}

const ZONE: &str = "--local=/test/ --local=/113.0.203.in-addr.arpa/ --local-ttl=300
    --host-record=www.test,203.0.113.7,2001:db8::7 --cname=alias.test,www.test --mx-host=test,www.test,10
    --srv-host=_ldap._tcp.test,www.test,389 --txt-record=text.test,one,two --caa-record=test,0,issue,ca.test
    --naptr-record=sip.test,1,2,s,SIP+D2U,,www.test --dns-rr=odd.test,65280,c0ffee --dns-rr=empty.test,65281
    --dns-rr=www.test,65,000100000100030268320003000220fb";

const QUERIES: [&str; 15] = [
    "www.test",
    "WwW.TeSt AAAA",
    "www.test HTTPS",
    "www.test MX",
    "alias.test",
    "test MX",
    "test CAA",
    "_ldap._tcp.test SRV",
    "text.test TXT",
    "sip.test NAPTR",
    "odd.test TYPE65280",
    "empty.test TYPE65281",
    "-x 203.0.113.7",
    "nobody.test",
    "+noedns +tcp www.test",
];

/// Gives the underlay's namespace an address for a server.
pub(super) fn underlay(lab: &Lab, address: &str) -> Result<String> {
    let netns = lab.netns("underlay");
    run(command(&netns, "ip").args(["address", "add", &format!("{address}/24"), "dev", "br0"]))?;
    Ok(netns)
}

fn same_answers(lab: &Lab) -> Result<()> {
    let netns = underlay(lab, "192.0.2.251")?;
    let _upstream = dnsmasq(&netns, &format!("--port=5301 {}", ZONE.replace('\n', " ")))?;
    let _reference = dnsmasq(&netns, "--port=5302 --cache-size=0 --server=192.0.2.251#5301")?;
    let (_, vm) = start(lab, "twin", "forwarders: ['192.0.2.251:5301']")?;
    let summary = |netns: &str, server: &str, query: &str| -> Result<Vec<String>> {
        let text = fabric_tests::netns::output(netns, &format!("dig -r +noall +comments +answer {server} {query}"))?;
        let status = text.split("status: ").nth(1).and_then(|it| it.split(',').next());
        let records = text.lines().filter(|line| !line.is_empty() && !line.starts_with(';'));
        Ok(records
            .chain([status.context("no status")?])
            .map(str::to_lowercase)
            .collect())
    };
    for query in QUERIES {
        let actual = summary(&vm.netns.name, "@10.1.0.1", query)?;
        let expected = summary(&netns, "@192.0.2.251 -p 5302", query)?;
        ensure!(actual == expected, "{query}: {actual:?} instead of {expected:?}");
    }
    Ok(())
}

fn faulty(lab: &Lab) -> Result<()> {
    let netns = underlay(lab, "192.0.2.252")?;
    let forwarder = Sandbox::start(
        &netns,
        &[("faulty.py", include_str!("faulty_forwarder.py"))],
        "python3 /etc/faulty.py",
    )?;
    forwarder.logs(&["ready"])?;
    let (tenant, vm) = start(lab, "faulty", "")?;
    for (name, ports, texts) in [
        ("slow", &[5311][..], &["ANSWER: 1,"][..]),
        ("lossy", &[5312], &["ANSWER: 1,"]),
        ("without-edns", &[5313], &["ANSWER: 1,"]),
        ("truncating", &[5314], &["ANSWER: 1,", " tc "]),
        ("forged", &[5315], &["ANSWER: 1,", "203.0.113.7"]),
        ("refusing", &[5316, 5315], &["ANSWER: 1,"]),
        ("dead", &[5310], &["SERVFAIL"]),
    ] {
        let list = Vec::from_iter(ports.iter().map(|port| format!("192.0.2.252:{port}")));
        tenant.apply(&[network(&format!("forwarders: {list:?}"))])?;
        dig(&vm, &format!("@10.1.0.1 +ignore {name}.test"), texts).context(name)?;
    }
    tenant.apply(&[network("forwarders: ['192.0.2.252:5310', '192.0.2.252:5315']")])?;
    demotes_the_dead_one(&vm, &forwarder)
}

fn demotes_the_dead_one(vm: &Vm<'_>, forwarder: &Sandbox) -> Result<()> {
    for number in 0..10 {
        output(&vm.netns, "dig", &format!("-r +tries=1 @10.1.0.1 next-{number}.test"))?;
    }
    let log = forwarder.logs(&["5315 next-9"])?;
    ensure!(
        log.matches("5310 next-").count() < 5,
        "the dead forwarder stays first:\n{log}"
    );
    Ok(())
}
