//! `tls-sni-filter` between curl or OpenSSL and nginx.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::netns::{Netns, output};
use fabric_tests::sandbox::{Sandbox, contains};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, object};
use fabric_tests::vm::sysctl;

use super::connection::Connection;
use super::site::{CLIENT, ENDS, SERVER, Site, refused};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("sni_filter_applies_allow_and_deny_lists", lists),
        step("sni_filter_reads_multi_segment_client_hellos", segments),
        step("sni_filter_works_through_gateways_and_load_balancers", translated),
    ]
}

const FILTER: &str = "{function: builtin/tls-sni-filter, config: {deny: [bad.test]}}";

const NGINX: &str = r#"
daemon off;
master_process off;
error_log stderr notice;
events {}
http {
    access_log off;
    ssl_certificate /run/certificate;
    ssl_certificate_key /run/key;
    server { listen 443 ssl; listen [::]:443 ssl; return 200 "page of $ssl_server_name"; }
}"#;

fn lists(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "sni")?;
    let (_nginx, client) = (nginx(&site.server.netns)?, &site.client.netns);
    site.egress(FILTER)?;
    check_filtering(client, SERVER.addresses())?;
    site.reports("0/counters/allowed", 2)?;
    site.reports("0/counters/blocked", 2)?;
    contains(&site.ctl("flows --dropped")?, &["main", "tls-sni-filter", "bad.test"])?;
    site.check_connectivity()?;
    for quic in Connection::udp(client, &site.server.netns, 443)? {
        site.drops("function", || quic.client.send("hello"))?;
    }
    // curl sends no SNI for an IP address.
    let [ip, _] = SERVER.addresses();
    curl(client, ip, "10.2.0.12")?;
    site.egress("{function: builtin/tls-sni-filter, config: {allow: ['*.shop.test'], deny: [ads.shop.test]}}")?;
    curl(client, ip, "a.b.shop.test")?;
    ["shop.test", "myshop.test", "ads.shop.test", "10.2.0.12"]
        .into_iter()
        .try_for_each(|name| refused(curl(client, ip, name), "reset").context(name))
}

fn segments(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "segments")?;
    let _nginx = nginx(&site.server.netns)?;
    large_hellos(&site).context("as one GSO packet")?;
    // With this segment size, the name is not in the first segment.
    site.disable_offloads()?;
    for (client, gateway) in CLIENT.addresses().into_iter().zip(SERVER.router_addresses()) {
        site.server
            .netns
            .ip(&format!("route add {client} via {gateway} advmss 88"))?;
    }
    large_hellos(&site)
}

fn large_hellos(site: &Site<'_>) -> Result<()> {
    let protocols = "padding-protocol,".repeat(120);
    for end in ENDS {
        site.chain(end, FILTER)?;
        for address in SERVER.addresses().map(|ip| SocketAddr::new(ip, 443)) {
            let client = format!("timeout 20 openssl s_client -no-CAfile -connect {address} -alpn {protocols}http/1.1");
            let connect = |name| output(&site.client.netns.name, &format!("{client} -servername {name}"));
            contains(&connect("good.test")?, &["ALPN protocol: http/1.1"])?;
            refused(connect("bad.test"), "errno=104").context(end.1)?;
        }
    }
    Ok(())
}

fn translated(lab: &Lab) -> Result<()> {
    let (site, outside) = (Site::start(lab, "translated")?, outside(lab)?);
    let _servers = (nginx(&site.server.netns)?, nginx(&outside)?);
    let gateway = "router: core, mode: nat, nodes: [fab2], interface: ext0, nextHops: [203.0.113.1, '2001:db8:e::1'],
        snatAddresses: [203.0.113.2, '2001:db8:e::2'], addressPool: [203.0.113.4/30, '2001:db8:e::4/126']";
    let balancer = "addresses: [10.1.0.100, 'fd01::64', 203.0.113.5, '2001:db8:e::5'], ports: [{port: 443}],
        backends: {selector: {matchLabels: {app: server}}}";
    let (service, next_hop, public) = (Nic::lan("web", 100).addresses(), external(1), external(5));
    site.tenant.apply(&[
        object("Gateway", "out", gateway),
        object("LoadBalancer", "web", balancer),
    ])?;
    let client = &site.client.netns;
    for ip in next_hop {
        eventually("the gateway forwards", || {
            output(&client.name, &format!("ping -n -c 1 -W 0.1 {ip}"))
        })?;
    }
    site.egress(FILTER)?;
    check_filtering(client, next_hop)?;
    check_filtering(client, service).context("egress")?;
    site.chain((SERVER, "both"), FILTER)?;
    check_filtering(client, service).context("ingress")?;
    check_filtering(&site.server.netns, next_hop).context("on the gateway node")?;
    check_filtering(&outside, public).context("on the gateway node")?;
    site.server.relocate("fab2", "fab1")?;
    eventually("the server has moved", || curl(&outside, public[0], "good.test"))?;
    check_filtering(&outside, public)
}

fn external(number: u8) -> [IpAddr; 2] {
    [
        [203, 0, 113, number].into(),
        [0x2001, 0xdb8, 0xe, 0, 0, 0, 0, number.into()].into(),
    ]
}

/// A machine behind the external interface of fab2.
fn outside(lab: &Lab) -> Result<Netns> {
    let (outside, host) = (Netns::make(lab.netns("external"))?, lab.netns("fab2"));
    sysctl(&outside.name, "ipv6/conf/default/accept_dad", "0")?;
    outside.ip(&format!("link add eth0 up type veth peer name ext0 netns {host}"))?;
    outside.ip("address add 203.0.113.1/24 dev eth0")?;
    outside.ip("address add 2001:db8:e::1/64 dev eth0")?;
    sysctl(&host, "ipv6/conf/ext0/accept_dad", "0")?;
    output(&host, "ip link set ext0 up")?;
    Ok(outside)
}

fn check_filtering(client: &Netns, servers: [IpAddr; 2]) -> Result<()> {
    servers.into_iter().try_for_each(|ip| {
        contains(&curl(client, ip, "good.test")?, &["page of good.test"])?;
        refused(curl(client, ip, "bad.test"), "reset").context(ip)
    })
}

fn curl(client: &Netns, server: IpAddr, name: &str) -> Result<String> {
    let address = SocketAddr::new(server, 443);
    output(
        &client.name,
        &format!("curl -q -fksS --noproxy * --max-time 20 --connect-to ::{address} https://{name}"),
    )
}

fn nginx(netns: &Netns) -> Result<Sandbox> {
    let script = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout /run/key -out /run/certificate
        mkdir /var/lib/nginx; nginx";
    let nginx = Sandbox::start(&netns.name, &[("nginx/nginx.conf", NGINX)], script)?;
    nginx.logs(&["event method"])?;
    Ok(nginx)
}
