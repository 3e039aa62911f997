//! Three etcd members on the lab's underlay, with TLS and client certificates.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result};
use fabric_tests::deadline::eventually;
use fabric_tests::netns::{command, output, run};
use serde_json::Value;
use tempfile::TempDir;

const ADDRESS: &str = "192.0.2.200";
pub(super) const MEMBERS: [usize; 3] = [0, 1, 2];
pub(super) const QUOTA_BYTES: usize = 16 << 20;

pub(super) struct Etcd {
    netns: String,
    folder: TempDir,
    running: Mutex<[Option<Child>; 3]>,
}

fn client_url(member: usize) -> String {
    format!("https://{ADDRESS}:{}", 2370 + member)
}

fn peer_url(member: usize) -> String {
    format!("http://{ADDRESS}:{}", 2380 + member)
}

impl Etcd {
    pub(super) fn create(netns: String) -> Result<Self> {
        output(&netns, &format!("ip address add {ADDRESS}/24 dev br0"))?;
        let folder = TempDir::new()?;
        let signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE";
        for (name, options) in [
            ("ca", String::new()),
            ("server", format!("{signed} -addext subjectAltName=IP:{ADDRESS}")),
            ("client", signed.to_owned()),
        ] {
            let line = format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name} \
                 -keyout {name}.key -out {name}.pem {options}"
            );
            run(Command::new("openssl")
                .current_dir(&folder)
                .args(line.split_whitespace()))?;
        }
        let etcd = Self {
            netns,
            folder,
            running: Mutex::default(),
        };
        etcd.start(&MEMBERS)?;
        Ok(etcd)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The `[store]` section of a node's configuration.
    pub(super) fn section(&self) -> String {
        let [ca, certificate, key] = ["ca.pem", "client.pem", "client.key"].map(|it| self.path(it));
        let servers = MEMBERS.map(client_url);
        format!(
            "[store]\netcd = {servers:?}\nca_file = {ca:?}\ncertificate_file = {certificate:?}\nkey_file = {key:?}\n"
        )
    }

    /// The options that `etcd` and `etcdctl snapshot restore` share.
    fn identity(member: usize) -> String {
        let cluster = MEMBERS.map(|it| format!("m{it}={}", peer_url(it))).join(",");
        let peer = peer_url(member);
        format!(
            "--name m{member} --data-dir m{member} --initial-advertise-peer-urls {peer} --initial-cluster {cluster}"
        )
    }

    pub(super) fn start(&self, members: &[usize]) -> Result<()> {
        for &member in members {
            let (client, peer) = (client_url(member), peer_url(member));
            let line = format!(
                "--pdeathsig KILL etcd {} --listen-peer-urls {peer} --listen-client-urls {client} \
                 --advertise-client-urls {client} --cert-file server.pem --key-file server.key --client-cert-auth \
                 --trusted-ca-file ca.pem --quota-backend-bytes {QUOTA_BYTES}",
                Self::identity(member)
            );
            let log = File::create(self.path(&format!("m{member}.log")))?;
            let mut etcd = command(&self.netns, "setpriv");
            etcd.current_dir(&self.folder).args(line.split_whitespace());
            let child = etcd.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
            self.running.lock().unwrap_or_else(PoisonError::into_inner)[member] = Some(child?);
        }
        eventually("etcd is healthy", || self.ctl("endpoint health")).map(drop)
    }

    pub(super) fn kill(&self, members: &[usize]) -> Result<()> {
        for &member in members {
            if let Some(mut child) = self.running.lock().unwrap_or_else(PoisonError::into_inner)[member].take() {
                child.kill()?;
                child.wait()?;
            }
        }
        Ok(())
    }

    pub(super) fn etcdctl(&self, members: &[usize], arguments: &str) -> Command {
        let mut etcdctl = command(&self.netns, "etcdctl");
        let endpoints = Vec::from_iter(members.iter().copied().map(client_url)).join(",");
        let line = format!("--endpoints {endpoints} --cacert ca.pem --cert client.pem --key client.key {arguments}");
        etcdctl.current_dir(&self.folder).args(line.split_whitespace());
        etcdctl
    }

    pub(super) fn ctl(&self, arguments: &str) -> Result<String> {
        Ok(String::from_utf8(run(&mut self.etcdctl(&MEMBERS, arguments))?.stdout)?)
    }

    /// The metrics of all members.
    pub(super) fn metrics(&self) -> Result<String> {
        let mut curl = command(&self.netns, "curl");
        curl.args("-sSm5 --noproxy * --cacert ca.pem --cert client.pem --key client.key".split(' '));
        curl.current_dir(&self.folder)
            .args(MEMBERS.map(|member| client_url(member) + "/metrics"));
        Ok(String::from_utf8(run(&mut curl)?.stdout)?)
    }

    fn statuses(&self) -> Result<Vec<Value>> {
        Ok(serde_json::from_str(&self.ctl("endpoint status -w json")?)?)
    }

    pub(super) fn leader(&self) -> Result<usize> {
        let leads = |it: &Value| it["Status"]["leader"] == it["Status"]["header"]["member_id"];
        self.statuses()?.iter().position(leads).context("no leader")
    }

    pub(super) fn compact(&self) -> Result<()> {
        let revision = self.statuses()?[self.leader()?]["Status"]["header"]["revision"].clone();
        self.ctl(&format!("compact --physical {revision}")).map(drop)
    }

    /// Replaces all members' data with a snapshot.
    pub(super) fn restore(&self, snapshot: &str) -> Result<()> {
        self.kill(&MEMBERS)?;
        for member in MEMBERS {
            std::fs::remove_dir_all(self.path(&format!("m{member}")))?;
            self.ctl(&format!("snapshot restore {snapshot} {}", Self::identity(member)))?;
        }
        self.start(&MEMBERS)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        if let Err(error) = self.kill(&MEMBERS) {
            eprintln!("    etcd: {error:#}");
        }
    }
}
