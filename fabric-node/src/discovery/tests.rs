//! Tests against a real etcd with client certificates and passwords. Each test starts one on its own loopback address.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use etcd_client::{Client, Permission};
use membership::id::ClusterId;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

use super::*;
use crate::config::Discovery;

/// Timeout of every wait.
const DEADLINE: Duration = Duration::from_secs(60);

struct Etcd {
    folder: tempfile::TempDir,
    ip: String,
    process: Option<Child>,
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Etcd {
    /// Starts an etcd with the user `fabric`, who has access to `/fabric/` only.
    async fn start(number: u8) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let process = std::process::id();
        let ip = format!("127.{}.{}.{number}", 1 + process / 250 % 250, 1 + process % 250);
        certificates(folder.path(), &ip);
        std::fs::write(folder.path().join("password"), "secret\n").expect("written");
        let mut etcd = Self {
            folder,
            ip,
            process: None,
        };
        etcd.run();
        let mut root = etcd.client(&etcd.config("").expect("valid")).await;
        root.role_add("root").await.expect("a role");
        root.role_add("nodes").await.expect("a role");
        let below = Permission::read_write("/fabric/").with_prefix();
        root.role_grant_permission("nodes", below).await.expect("granted");
        for (user, role) in [("root", "root"), ("fabric", "nodes")] {
            root.user_add(user, "secret", None).await.expect("a user");
            root.user_grant_role(user, role).await.expect("granted");
        }
        root.auth_enable().await.expect("enabled");
        etcd
    }

    fn run(&mut self) {
        let (at, ip) = (self.folder.path().display(), &self.ip);
        let log = File::create(self.folder.path().join("log")).expect("a log");
        let flags = format!(
            "--data-dir {at}/data --listen-client-urls https://{ip}:2379 --advertise-client-urls https://{ip}:2379 \
             --listen-peer-urls http://{ip}:2380 --initial-advertise-peer-urls http://{ip}:2380 \
             --initial-cluster default=http://{ip}:2380 --cert-file {at}/own.pem --key-file {at}/own.key \
             --client-cert-auth --trusted-ca-file {at}/ca.pem"
        );
        let mut command = Command::new("etcd");
        command.args(flags.split_whitespace()).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("a log")).stderr(log);
        self.process = Some(command.spawn().expect("etcd starts"));
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ended = process.kill().and_then(|()| process.wait());
        }
    }

    fn config(&self, login: &str) -> Option<crate::config::Etcd> {
        let (at, ip) = (self.folder.path().display(), &self.ip);
        let text = format!(
            "etcd = [\"https://{ip}:1\", \"https://{ip}:2379\"]\nca_file = \"{at}/ca.pem\"\n\
             certificate_file = \"{at}/own.pem\"\nkey_file = \"{at}/own.key\"\n{login}"
        );
        let discovery: Discovery = toml::from_str(&text).expect("valid");
        discovery.etcd().expect("valid")
    }

    fn config_for(&self, user: &str) -> Option<crate::config::Etcd> {
        let at = self.folder.path().display();
        self.config(&format!("user = \"{user}\"\npassword_file = \"{at}/password\""))
    }

    async fn client(&self, etcd: &crate::config::Etcd) -> Client {
        let connected = timeout(DEADLINE, async {
            loop {
                if let Ok(mut client) = crate::etcd::connect(etcd, &etcd.servers[1]).await
                    && client.status().await.is_ok()
                {
                    return client;
                }
                sleep(Duration::from_millis(100)).await;
            }
        });
        let log = || std::fs::read_to_string(self.folder.path().join("log"));
        connected.await.unwrap_or_else(|_| panic!("no etcd: {:?}", log()))
    }
}

/// Writes a CA certificate, and a leaf certificate that serves both as server and as client.
fn certificates(folder: &Path, ip: &str) {
    let mut root = CertificateParams::new([]).expect("a certificate");
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root = CertifiedIssuer::self_signed(root, KeyPair::generate().expect("a key")).expect("a certificate");
    let key = KeyPair::generate().expect("a key");
    let own = CertificateParams::new([ip.to_owned()]).expect("a certificate");
    let own = own.signed_by(&key, &root).expect("a certificate");
    for (name, text) in [
        ("ca.pem", root.pem()),
        ("own.pem", own.pem()),
        ("own.key", key.serialize_pem()),
    ] {
        std::fs::write(folder.join(name), text).expect("written");
    }
}

/// The discovery task of one node.
struct Node {
    own: Registration,
    hints: watch::Receiver<BTreeMap<NodeId, Vec<SocketAddr>>>,
    alarms: watch::Receiver<Vec<Alarm>>,
    tasks: Tasks,
}

impl Drop for Node {
    fn drop(&mut self) {
        futures::FutureExt::now_or_never(self.tasks.stop());
    }
}

fn registration(n: u8) -> Registration {
    Registration {
        cluster: ClusterId::from_random([1; 16]),
        node: NodeId::of_key(&[n; 32]),
        addresses: vec![SocketAddr::from(([192, 0, 2, n], 7790))],
    }
}

impl Node {
    fn start(etcd: Option<crate::config::Etcd>, own: Registration) -> Self {
        let (sender, hints) = watch::channel(BTreeMap::new());
        let hint = Arc::new(move |all| drop(sender.send_replace(all)));
        let tasks = Tasks::default();
        Self {
            alarms: start(etcd, own.clone(), hint, &tasks),
            own,
            hints,
            tasks,
        }
    }

    /// Waits until the hints list exactly these nodes.
    async fn wait_for_hints(&mut self, nodes: &[&Registration]) {
        let wanted: BTreeMap<_, _> = nodes.iter().map(|own| (own.node, own.addresses.clone())).collect();
        let known = timeout(DEADLINE, self.hints.wait_for(|hints| *hints == wanted))
            .await
            .is_ok();
        assert!(known, "{:?} {:?}", *self.hints.borrow(), *self.alarms.borrow());
    }

    /// Waits until this is the only alarm or, if `name` is empty, until there is none.
    async fn wait_for_alarm(&mut self, name: &str, words: &str) {
        let is = |alarms: &Vec<Alarm>| match &alarms[..] {
            [] => name.is_empty(),
            [alarm] => alarm.name == name && alarm.message.contains(words),
            _ => false,
        };
        let raised = timeout(DEADLINE, self.alarms.wait_for(is)).await.is_ok();
        assert!(raised, "{name}: {:?}", *self.alarms.borrow());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_discover_each_other_and_survive_etcd_outage() {
    let mut etcd = Etcd::start(1).await;
    let mut one = Node::start(etcd.config_for("fabric"), registration(1));
    one.wait_for_hints(&[&registration(1)]).await;
    let mut two = Node::start(etcd.config_for("fabric"), registration(2));
    one.wait_for_hints(&[&registration(1), &registration(2)]).await;
    two.wait_for_hints(&[&registration(1), &registration(2)]).await;

    let mut root = etcd.client(&etcd.config_for("root").expect("configured")).await;
    let folder = KeyPrefix::new("/fabric", one.own.cluster);
    let rubbish = format!("{}rubbish", folder.as_str());
    root.put(rubbish.clone(), "x", None).await.expect("written");
    one.wait_for_alarm("etcd-entries", "rubbish (not a node ID)").await;
    root.delete(rubbish, None).await.expect("deleted");
    one.wait_for_alarm("", "").await;
    let many = |n: u8| format!("{}rubbish-{n}", folder.as_str());
    for n in 0..10 {
        root.put(many(n), "x", None).await.expect("written");
    }
    one.wait_for_alarm("etcd-entries", "rubbish-3 (not a node ID), and more")
        .await;
    for n in 0..9 {
        root.delete(many(n), None).await.expect("deleted");
    }
    one.wait_for_alarm("etcd-entries", "rubbish-9 (not a node ID); delete")
        .await;
    root.delete(many(9), None).await.expect("deleted");
    one.wait_for_alarm("", "").await;
    let key = folder.key(two.own.node);
    root.delete(key.clone(), None).await.expect("deleted");
    let again = timeout(DEADLINE, async {
        while root.get(key.clone(), None).await.expect("read").count() == 0 {
            sleep(Duration::from_millis(100)).await;
        }
    });
    again.await.expect("a node registers again after its entry is deleted");
    one.wait_for_hints(&[&registration(1), &registration(2)]).await;

    etcd.stop();
    one.wait_for_alarm("etcd-unreachable", "").await;
    one.wait_for_hints(&[&registration(1), &registration(2)]).await;
    etcd.run();
    one.wait_for_alarm("", "").await;
    let three = Node::start(etcd.config_for("fabric"), registration(3));
    one.wait_for_hints(&[&registration(1), &registration(2), &three.own])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn access_errors_raise_an_alarm_with_the_reason() {
    let etcd = Etcd::start(2).await;
    let mut unauthorized = Node::start(etcd.config_for("nobody"), registration(1));
    unauthorized
        .wait_for_alarm("etcd-unreachable", "authentication failed")
        .await;
    let mut elsewhere = etcd.config_for("fabric").expect("configured");
    elsewhere.prefix = "/other".to_owned();
    let mut elsewhere = Node::start(Some(elsewhere), registration(1));
    elsewhere.wait_for_alarm("etcd-unreachable", "permission denied").await;
    certificates(etcd.folder.path(), &etcd.ip);
    let mut stranger = Node::start(etcd.config_for("fabric"), registration(1));
    stranger.wait_for_alarm("etcd-unreachable", "ertificate").await;
}
