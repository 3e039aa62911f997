//! Makes this host a member of the cluster, and runs `fabric-node`.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use fabric_client::Client;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::registry::{REPLACED, Registry};
use super::{Options, coordinator, node_id, retry};
use crate::names;

/// `init` and `join` write it last.
const IDENTITY: &str = "/var/lib/fabric/node.json";
/// The UID of the Kubernetes cluster for which the identity was made. `kubeadm reset` leaves the directory behind.
const OWNER: &str = "/var/lib/fabric/kubernetes-cluster";
/// How long a member's start waits for the API server.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(15);
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(600);

pub(super) struct Daemon<'a> {
    member: Member<'a>,
    process: Option<Child>,
}

struct Member<'a> {
    options: &'a Options,
    api: &'a Client,
    registry: &'a Registry,
}

impl<'a> Daemon<'a> {
    pub(super) fn new(options: &'a Options, api: &'a Client, registry: &'a Registry) -> Self {
        Self {
            member: Member { options, api, registry },
            process: None,
        }
    }

    /// Returns only on failure. A node that was removed joins again as a new one.
    pub(super) async fn supervise(&mut self) -> anyhow::Result<()> {
        if Path::new(IDENTITY).exists() {
            let owner = fs::read_to_string(OWNER).context(
                "the chart did not create the node in /var/lib/fabric: set daemon.enabled=false, or reset that node",
            )?;
            if let Err(error) = timeout(REFRESH_TIMEOUT, self.member.refresh(&owner))
                .await
                .context("timed out")
                .flatten()
            {
                tracing::warn!(reason = format!("{error:#}"), "cannot check the node's membership");
            }
        }
        loop {
            let member = &self.member;
            retry("cannot join the cluster yet", async || member.enrol().await).await;
            let process = self.process.insert(member.command(&["run"]).spawn()?);
            tokio::select! {
                status = process.wait() => bail!("fabric-node ended with {}", status?),
                () = member.participate() => {}
                () = member.await_removal() => tracing::warn!("the node was removed, and joins again"),
            }
            self.stop().await?;
            self.member.execute(&["reset", "--yes"], "").await?;
        }
    }

    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        if let Some(process) = &mut self.process
            && let Some(id) = process.id()
        {
            kill(Pid::from_raw(id.cast_signed()), Signal::SIGTERM)?;
            process.wait().await?;
        }
        Ok(())
    }
}

impl Member<'_> {
    /// Discards the identity of a former Kubernetes cluster. Otherwise the node learns an anchor's address, because all
    /// peers that it knows may have been replaced.
    async fn refresh(&self, owner: &str) -> anyhow::Result<()> {
        if self.registry.cluster_uid().await? != owner {
            tracing::warn!("the node belongs to a former Kubernetes cluster, and is reset");
            self.execute(&["reset", "--yes"], "").await?;
        } else if let Some(token) = self.registry.token().await? {
            self.execute(&["join", "-"], &token).await?;
        }
        Ok(())
    }

    async fn enrol(&self) -> anyhow::Result<()> {
        if Path::new(IDENTITY).exists() {
            return Ok(());
        }
        fs::write(OWNER, self.registry.cluster_uid().await?)?;
        fs::File::open(OWNER)?.sync_all()?;
        if self.registry.become_founder(&self.options.node).await? {
            return self.execute(&["init", "--cluster-name", "kubernetes"], "").await;
        }
        // A former installation of this host holds its name and tunnel address.
        for (id, node) in self.registry.members().await? {
            if node == self.options.node {
                self.registry.set_member(&id, Some(REPLACED)).await?;
            }
        }
        let token = self.registry.token().await?;
        self.execute(&["join", "-"], &token.context("no anchor has published a token")?)
            .await
    }

    /// Never returns.
    async fn participate(&self) {
        let register = async || retry("cannot register the node", async || self.register().await).await;
        let id = register().await;
        let stay_registered = async {
            loop {
                sleep(REGISTRATION_INTERVAL).await;
                register().await;
            }
        };
        tokio::join!(
            stay_registered,
            coordinator::run(&id, self.api, self.registry, self.options.anchor_label.as_deref())
        );
    }

    /// Returns the node's ID.
    async fn register(&self) -> anyhow::Result<String> {
        let (id, members) = (node_id(self.api).await?, self.registry.members().await?);
        if members.get(&id) != Some(&self.options.node) {
            ensure!(
                members.is_empty()
                    || self
                        .api
                        .peers()
                        .await?
                        .iter()
                        .any(|peer| members.contains_key(&peer.id)),
                "none of its peers is in the ConfigMap fabric-members; if this lasts, they belong to different Fabric clusters"
            );
            self.registry.set_member(&id, Some(&self.options.node)).await?;
        }
        Ok(id)
    }

    async fn await_removal(&self) {
        loop {
            sleep(REMOVAL_CHECK_INTERVAL).await;
            let alarms = self.api.status().await.map(|status| status.alarms);
            if alarms.iter().flatten().any(|alarm| alarm.name == "node-removed") {
                return;
            }
        }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("fabric-node");
        command.args(arguments).kill_on_drop(true);
        command.arg("--name").arg(names::node_name(&self.options.node));
        command.arg("--advertise").arg(self.options.address.to_string());
        command
    }

    async fn execute(&self, arguments: &[&str], input: &str) -> anyhow::Result<()> {
        let mut command = self.command(arguments);
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        if let Some(mut pipe) = process.stdin.take() {
            pipe.write_all(input.as_bytes()).await?;
        }
        let output = process.wait_with_output().await?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(())
    }
}
