//! The metadata service, with cloud-init and curl. It is always at a test address, and all domains deny by default.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::sandbox::{Sandbox, contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Tenant, back, lan, router};
use fabric_tests::vm::Vm;

use super::forwarders::underlay;
use super::{CLIENT, SERVER, drops, output};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("metadata_configures_cloud_init", cloud_init),
        step("metadata_is_served_only_to_its_endpoint", only_own),
        step("metadata_proxy_gets_the_endpoints_identity", proxy),
    ]
}

const ADDRESS: &str = "198.51.100.254";
const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIB7m1H3xkq0YyGZq0m3k0cXh5o1c8m9r3v0b2n4l6k8j Smith, Ann";

/// The data source follows. Without `metadata_urls`, cloud-init would try its default addresses.
const CLOUD_CFG: &str = "
datasource:
  OpenStack: {metadata_urls: ['http://ADDRESS']}
  Ec2: {metadata_urls: ['http://ADDRESS'], strict_id: false}
  NoCloud: {seedfrom: 'http://ADDRESS/'}
network: {config: disabled}
system_info: {distro: debian}
cloud_init_modules: [write-files, set_hostname, ssh]
disable_root: false
ssh_genkeytypes: []
datasource_list: ";

/// Runs the copy from `deploy/setup.sh`, whose built-in metadata address is the test address. It recognizes OpenStack by
/// the environment of process 1.
const BOOT: &str = r#"
mkdir /run/package
mount -n --bind PACKAGE /run/package
test -e /run/package/ready
mount -n -t tmpfs tmpfs /root
mount -n -t tmpfs tmpfs /var/log
exec env product_name='OpenStack Nova' PYTHONPATH=/run/package/usr/lib/python3/dist-packages sh -c '
/usr/bin/python3 -m cloudinit.cmd.main init
hostname; cat /root/.ssh/authorized_keys /run/greeting /var/lib/cloud/data/instance-id; echo finished'
"#;

/// Answers with the headers that it got, if the signature is right.
const NOVA: &str = r#"
daemon off;
master_process off;
error_log stderr notice;
events {}
http {
    access_log off;
    server {
        listen 8775;
        if ($http_x_instance_id_signature != "signed") { return 403; }
        return 200 "$request_method $request_uri $http_x_instance_id $http_x_forwarded_for
            $http_x_fabric_domain/$http_x_fabric_endpoint tenant=$http_x_tenant_id length=$content_length";
    }
}"#;

fn network(extra: &str) -> fabric_tests::tenant::Object {
    lan(&format!("dhcp: true, metadata: {{address: {ADDRESS}, {extra}}}"))
}

/// Requests a path, which further options of curl may follow. The status code ends the result.
fn get(vm: &Vm<'_>, path: &str) -> Result<String> {
    let options = "-q -gsS --noproxy * --max-time 5 -w |%{http_code}";
    output(&vm.netns, "curl", &format!("{options} http://{ADDRESS}{path}"))
}

fn cloud_init(lab: &Lab) -> Result<()> {
    let home = std::env::var("HOME").map(|it| format!("{it}/.cache"));
    let package = format!("{}/fabric/cloud-init", std::env::var("XDG_CACHE_HOME").or(home)?);
    let data = r##"userData: "#cloud-config\nwrite_files: [{path: /run/greeting, content: hello from user data}]""##;
    let endpoint = CLIENT.endpoint(&format!("metadata: {{sshKeys: ['{KEY}'], {data}}}"));
    let tenant = Tenant::create(lab, "cloud", "deny", &[network(""), endpoint])?;
    let vm = Vm::unconfigured(tenant, CLIENT, "fab1")?;
    // The network has no router, so the only route to the service comes from the lease.
    let dhcp = Sandbox::start(&vm.netns.name, &[], "dhclient -4 -d eth0")?;
    dhcp.logs(&["bound to"])?;
    for source in ["OpenStack", "Ec2", "NoCloud"] {
        let config = format!("{}[{source}]", CLOUD_CFG.replace("ADDRESS", ADDRESS));
        let script = BOOT.replace("PACKAGE", &package);
        let log = Sandbox::start(&vm.netns.name, &[("cloud/cloud.cfg", &config)], &script)?.logs(&["finished"])?;
        contains(&log, &["\nclient\n", KEY, "hello from user data", "client.cloud\n"]).context(source)?;
        lacks(&log, &["Traceback", "169.254.169.254"]).context(source)?;
    }
    Ok(())
}

fn only_own(lab: &Lab) -> Result<()> {
    let endpoint = |nic: Nic, data: &str| nic.endpoint(&format!("portSecurity: false, metadata: {{userData: {data}}}"));
    let objects = [
        network(""),
        back(),
        router(""),
        endpoint(CLIENT, "mine"),
        endpoint(SERVER, "theirs"),
    ];
    let tenant = Tenant::create(lab, "own", "deny", &objects)?;
    let (client, server) = (Vm::start(tenant, CLIENT, "fab1")?, Vm::start(tenant, SERVER, "fab1")?);
    contains(&get(&server, "/latest/user-data")?, &["theirs|200"])?;
    contains(
        &get(&client, "/latest/user-data -H X-Forwarded-For:10.1.0.11")?,
        &["mine|200"],
    )?;
    contains(&get(&client, "/latest/meta-data/missing")?, &["|404"])?;
    contains(&get(&client, "/latest/api/token -X PUT")?, &["|405"])?;
    for foreign in ["10.1.0.11", "10.1.0.99"] {
        client.netns.ip(&format!("address add {foreign}/32 dev eth0"))?;
        drops(tenant, "fab1", CLIENT, "service_refused", || {
            let reply = get(
                &client,
                &format!("/latest/user-data --max-time 0.3 --interface {foreign}"),
            );
            ensure!(reply.is_err(), "{foreign} got {reply:?}");
            Ok(())
        })?;
        client.netns.ip(&format!("address delete {foreign}/32 dev eth0"))?;
    }

    let large = "x".repeat(11_000);
    tenant.apply(&[endpoint(CLIENT, &large)])?;
    client.relocate("fab1", "fab2")?;
    // More connections than may be open at once, closed by either side.
    for close in ["", "-H Connection:close"].repeat(20) {
        ensure!(get(&client, &format!("/openstack/latest/user_data {close}"))? == format!("{large}|200"));
    }
    let verdict = String::from_utf8(tenant.ctl("fab1", &format!("trace client {ADDRESS} tcp/80 -d own"))?)?;
    contains(&verdict, &["answered by the metadata service"])?;

    tenant.apply(&[lan("metadata: {address: 'fe80::fe'}")])?;
    eventually("the service answers over IPv6", || {
        let request = "-q -gsS --noproxy * --max-time 1 http://[fe80::fe%25eth0]/latest/meta-data/instance-id";
        contains(&output(&client.netns, "curl", request)?, &["i-client.own"])
    })?;
    let request = "-q -gsSi --noproxy * --max-time 5 http://[fe80::fe%25eth0]/openstack/2013-04-04/meta_data.json";
    contains(&output(&client.netns, "curl", request)?, &[" 404 "])
}

fn proxy(lab: &Lab) -> Result<()> {
    let netns = underlay(lab, "192.0.2.240")?;
    let identity = "metadata: {proxyHeaders: {X-Instance-ID: i-1, X-Instance-ID-Signature: signed}}";
    let proxied = network("proxy: 'http://192.0.2.240:8775/base/'");
    let objects = [proxied, CLIENT.endpoint(identity), SERVER.endpoint("")];
    let tenant = Tenant::create(lab, "nova", "deny", &objects)?;
    let (client, other) = (Vm::start(tenant, CLIENT, "fab1")?, Vm::start(tenant, SERVER, "fab2")?);
    contains(&get(&client, "/openstack")?, &["|502"])?;

    let nova = Sandbox::start(&netns, &[("nginx/nginx.conf", NOVA)], "mkdir /var/lib/nginx; nginx")?;
    nova.logs(&["event method"])?;
    let forged = "-H X-Instance-ID:i-2 -H X-Tenant-ID:t -H X-Forwarded-For:1.1.1.1 -H X-Instance-ID-Signature:signed";
    let reply = get(&client, &format!("/openstack?a=b {forged}"))?;
    ensure!(
        reply == "GET /base/openstack?a=b i-1 10.1.0.12 nova/client tenant= length=|200",
        "{reply}"
    );
    let reply = get(&client, &format!("/password -d {}", "p".repeat(5000)))?;
    contains(&reply, &["POST /base/password i-1", "length=5000|200"])?;
    contains(&get(&other, &format!("/openstack {forged}"))?, &["|403"])?;
    for outside in ["/../admin", "/%2E%2e/admin"] {
        contains(&get(&client, &format!("{outside} --path-as-is"))?, &["|400"])?;
    }
    Ok(())
}
