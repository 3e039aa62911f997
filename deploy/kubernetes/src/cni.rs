//! The CNI plugin. It reads the pod, waits for the pod's policies, and then runs `fabric-cni` with the pod's labels.

mod bandwidth;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::domain::Id;
use crate::fabric::{self, DEFAULT_API};
use crate::pod::{Labels, Pod};
use crate::render::{host_ports, policy};

/// The error codes of the CNI specification.
const INVALID_CONFIGURATION: u32 = 7;
const TRY_AGAIN: u32 = 11;
const KUBERNETES_TIMEOUT: Duration = Duration::from_secs(30);
const POLICY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The keys of the configuration that this plugin reads itself.
#[derive(Debug, Deserialize)]
struct Config {
    domain: String,
    kubeconfig: PathBuf,
    api: Option<String>,
}

struct Failure {
    code: u32,
    error: anyhow::Error,
}

/// Runs a CNI command with the configuration on standard input.
pub async fn run(command: &str) -> ExitCode {
    let mut input: Value = serde_json::from_reader(std::io::stdin().lock()).unwrap_or_default();
    let limits = bandwidth::take(&mut input).filter(|_| command == "ADD");
    let result = complete(command, &mut input)
        .await
        .and_then(|()| delegate(&input, limits).map_err(invalid));
    result.unwrap_or_else(|Failure { code, error }| {
        let failure = json!({"cniVersion": input.get("cniVersion"), "code": code, "msg": format!("{error:#}")});
        // The exit code reports the failure even if this cannot.
        let _ = writeln!(std::io::stdout(), "{failure}");
        ExitCode::FAILURE
    })
}

/// Adds the pod's name and labels to the configuration. Only `ADD` needs the API server.
async fn complete(command: &str, input: &mut Value) -> Result<(), Failure> {
    let arguments = std::env::var("CNI_ARGS").unwrap_or_default();
    let argument = |key| arguments.split(';').find_map(|it| it.strip_prefix(key));
    let name = argument("K8S_POD_NAMESPACE=").zip(argument("K8S_POD_NAME="));
    if let Some(((namespace, name), input)) = name.zip(input.as_object_mut()) {
        input.insert("endpointPrefix".into(), format!("{namespace}-{name}").into());
    }
    if command != "ADD" {
        return Ok(());
    }
    let config = Config::deserialize(&*input).map_err(|error| invalid(error.into()))?;
    let (namespace, name) = name
        .context("CNI_ARGS names no pod; use fabric-cni for other containers")
        .map_err(invalid)?;
    let daemon = fabric::Client::new(config.api.as_deref().unwrap_or(DEFAULT_API), &config.domain).map_err(invalid)?;
    let client = crate::connect(Some(&config.kubeconfig)).await.map_err(invalid)?;
    let read = timeout(
        KUBERNETES_TIMEOUT,
        read_pod(client, namespace, name, argument("K8S_POD_UID=")),
    );
    let read = read.await.context("the API server does not answer").flatten();
    let (pod, labels, policies) = read.map_err(try_again)?;
    let selecting = policies.iter().filter(|it| policy::selects(it, pod.labels()));
    let deadline = Instant::now() + POLICY_TIMEOUT;
    for policy in selecting {
        let (wanted, title) = (
            policy::isolation(policy),
            format!("NetworkPolicy {}", policy.name_any()),
        );
        let stored = await_object(&daemon, &wanted.id, &wanted.spec["description"], &title, deadline);
        stored.await.map_err(try_again)?;
    }
    await_host_ports(&daemon, &pod, deadline).await.map_err(try_again)?;
    (input["labels"], input["description"]) = (json!(labels), Pod::description(&pod).into());
    Ok(())
}

/// Returns the pod, the labels of its endpoint, and the policies of its namespace.
async fn read_pod(
    client: kube::Client,
    namespace: &str,
    name: &str,
    uid: Option<&str>,
) -> anyhow::Result<(core::Pod, Labels, Vec<NetworkPolicy>)> {
    let (pods, all) = (
        Api::<core::Pod>::namespaced(client.clone(), namespace),
        ListParams::default(),
    );
    let policies = Api::<NetworkPolicy>::namespaced(client.clone(), namespace);
    let (pod, policies) =
        tokio::try_join!(pods.get(name), policies.list(&all)).context("cannot read the pod and its policies")?;
    // A static pod's mirror has another UID.
    let mirrored = pod.annotations().get("kubernetes.io/config.mirror");
    ensure!(
        uid.is_none() || uid == mirrored.or(pod.metadata.uid.as_ref()).map(String::as_str),
        "the pod was replaced"
    );
    let summary = Pod::new(&pod).context("the pod is not scheduled, or uses the host's network")?;
    let everywhere = match summary.has_too_many_labels() {
        true => Api::<NetworkPolicy>::all(client).list(&all).await?.items,
        false => Vec::new(),
    };
    let labels = summary.labels(|| policy::used_keys(&everywhere))?;
    Ok((pod, labels, policies.items))
}

/// Without their load balancers, a pod's host ports would count as ports of the node, which its other pods may all reach.
async fn await_host_ports(daemon: &fabric::Client, pod: &core::Pod, deadline: Instant) -> anyhow::Result<()> {
    let node_address = pod.status.as_ref().and_then(|it| it.host_ip.as_ref()?.parse().ok());
    match Pod::new(pod).and_then(|it| host_ports::first(&it, node_address)) {
        Some(id) if daemon.cluster_version().await? >= host_ports::SINCE => {
            await_object(
                daemon,
                &id,
                &Pod::description(pod).into(),
                "the pod's hostPort",
                deadline,
            )
            .await
        }
        _ => Ok(()),
    }
}

/// Waits until this host stores an object with this description. It is then in force before any later endpoint is.
async fn await_object(
    daemon: &fabric::Client,
    id: &Id,
    description: &Value,
    title: &str,
    deadline: Instant,
) -> anyhow::Result<()> {
    loop {
        match daemon.get(id).await {
            Ok(stored) if stored.spec["description"] == *description => return Ok(()),
            Ok(_) | Err(fabric::Error::Refused(_)) => {}
            Err(error) => return Err(error.into()),
        }
        ensure!(
            Instant::now() < deadline,
            "{title} is not in force yet; see its events, and check that fabric-kube runs"
        );
        sleep(POLL_INTERVAL).await;
    }
}

fn delegate(input: &Value, limits: Option<Value>) -> anyhow::Result<ExitCode> {
    let folders = std::env::var_os("CNI_PATH").unwrap_or_default();
    let beside = std::env::current_exe().map(|it| it.with_file_name("fabric-cni"));
    let mut candidates = std::env::split_paths(&folders)
        .map(|it| it.join("fabric-cni"))
        .chain(beside);
    let program = candidates
        .find(|it| it.is_absolute() && it.is_file())
        .context("fabric-cni is not in CNI_PATH")?;
    let mut child = Command::new(program)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot run fabric-cni")?;
    if let Some(mut pipe) = child.stdin.take() {
        pipe.write_all(input.to_string().as_bytes())?;
    }
    let output = child.wait_with_output()?;
    if let Some(limits) = limits.filter(|_| output.status.success()) {
        bandwidth::apply(&limits, &output.stdout)?;
    }
    std::io::stdout().write_all(&output.stdout)?;
    Ok(if output.status.success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn invalid(error: anyhow::Error) -> Failure {
    let code = INVALID_CONFIGURATION;
    Failure { code, error }
}

fn try_again(error: anyhow::Error) -> Failure {
    Failure { code: TRY_AGAIN, error }
}
