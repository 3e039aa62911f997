//! The stored data and public interfaces of each earlier release still work. `tests/releases/record.sh` records the
//! fixtures.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::lab::{repository, tested_binaries};
use fabric_tests::netns::{Netns, command, inside, output, run};
use fabric_tests::peer::Peer;
use fabric_tests::scenario::{on, step};
use serde_json::{Value, json};

/// Each with the namespace of its recorded container. Without that, the daemon would delete the endpoint.
const RELEASES: [(&str, Option<&str>); 3] = [
    ("cfdc837", None),
    ("95e20c0", Some("release-container")),
    ("d4f92bc", Some("release-d4f92bc")),
];
const ETCD_SNAPSHOT: &str = "etcd.db.xz";

pub(crate) fn main() -> ExitCode {
    on(
        "compatibility",
        || RELEASES.into_iter().map(Release::open).collect(),
        vec![
            step("data_directory_opens_with_objects_and_history", |all: &Vec<Release>| {
                all.iter().try_for_each(data_directory)
            }),
            step("backup_restores_every_object", |all| all.iter().try_for_each(backup)),
            step("routes_and_json_fields_remain", |all| all.iter().try_for_each(routes)),
            step("flags_configuration_keys_and_metrics_remain", |all| {
                all.iter().try_for_each(names)
            }),
            step("compiled_function_still_filters_packets", |all| {
                all.iter().try_for_each(function)
            }),
            step("signed_package_still_guards_a_container", |all| {
                all.iter().skip(1).try_for_each(package)
            }),
            step("tunnel_keys_are_kept", |all| {
                all.iter().skip(2).try_for_each(tunnel_key)
            }),
            step("etcd_store_accepts_writes_and_restores_every_object", |all| {
                all.iter().skip(2).try_for_each(etcd_store)
            }),
            step("expired_user_is_renewed_with_its_role", |all| {
                all.iter().skip(2).try_for_each(user)
            }),
        ],
    )
}

/// This build's daemon, running on a release's data directory.
struct Release {
    node: Peer,
    _etcd: Option<Etcd>,
    host: Netns,
    container: Option<Netns>,
    fixtures: PathBuf,
}

impl Release {
    fn open((name, container): (&str, Option<&str>)) -> Result<Self> {
        let container = container.map(Netns::make).transpose()?;
        let fixtures = repository().join("tests/releases").join(name);
        let host = Netns::host(name)?;
        host.ip("link add port0 type veth peer name guest0")?;
        host.ip("link set guest0 up")?;
        let mut node = Peer::new(&host.name, &tested_binaries()?, "host-1", "192.0.2.1")?;
        run(Command::new("tar")
            .arg("-xf")
            .arg(fixtures.join("data.tar.xz"))
            .current_dir(node.folder()))?;
        let snapshot = fixtures.join(ETCD_SNAPSHOT);
        let etcd = snapshot.exists().then(|| Etcd::start(&host, &snapshot, &node));
        let _etcd = etcd.transpose()?;
        node.start()?;
        Ok(Self {
            node,
            _etcd,
            host,
            container,
            fixtures,
        })
    }

    fn recorded(&self, file: &str) -> Result<serde_json::Map<String, Value>> {
        let recorded: serde_json::Map<_, _> = serde_json::from_slice(&fs::read(self.fixtures.join(file))?)?;
        ensure!(!recorded.is_empty(), "{file} is empty");
        Ok(recorded)
    }
}

/// One etcd server on a host's loopback interface.
struct Etcd(Child);

impl Etcd {
    /// Restores a compressed snapshot, and makes the server the node's store.
    fn start(host: &Netns, snapshot: &Path, node: &Peer) -> Result<Self> {
        let folder = node.folder();
        fs::write(
            folder.join("etcd.db"),
            run(Command::new("xz").arg("-dc").arg(snapshot))?.stdout,
        )?;
        run(Command::new("etcdctl")
            .args(["snapshot", "restore", "etcd.db"])
            .current_dir(folder))?;
        let mut server = command(&host.name, "setpriv");
        server.args(["--pdeathsig", "KILL", "etcd"]).current_dir(folder);
        let etcd = Self(server.stderr(Stdio::null()).spawn()?);
        eventually("etcd is healthy", || output(&host.name, "etcdctl endpoint health"))?;
        let mut config = fs::File::options().append(true).open(folder.join("config.toml"))?;
        writeln!(config, "[encryption]\nuserspace = \"/usr/bin/wireguard-go\"")?;
        writeln!(config, "[store]\netcd = [\"http://127.0.0.1:2379\"]")?;
        Ok(etcd)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn get(node: &Peer, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&api::get(
        &node.folder().join("api.sock"),
        path,
        DEADLINE,
    )?)?)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

/// Fails unless `current` has every field and list item of `recorded`. Additions and reworded messages are compatible.
fn includes(current: &Value, recorded: &Value) -> Result<()> {
    match (current, recorded) {
        (Value::Object(current), Value::Object(recorded)) => {
            for (key, value) in recorded {
                let found = current.get(key).with_context(|| format!("{key} is missing"))?;
                if key != "message" || !found.is_string() {
                    includes(found, value).with_context(|| key.clone())?;
                }
            }
        }
        (Value::Array(items), Value::Array(recorded)) => {
            for value in recorded {
                ensure!(
                    items.iter().any(|item| includes(item, value).is_ok()),
                    "{value} is not in {current}"
                );
            }
        }
        _ => ensure!(current == recorded, "{current} instead of {recorded}"),
    }
    Ok(())
}

fn data_directory(release: &Release) -> Result<()> {
    for (path, recorded) in release.recorded("responses.json")? {
        eventually(&path, || {
            let current = get(&release.node, &path)?;
            let count = |value: &Value| value.as_array().map(Vec::len);
            ensure!(
                count(&current) == count(&recorded),
                "the number of items differs: {current}"
            );
            includes(&current, &recorded)
        })?;
    }
    Ok(())
}

fn backup(release: &Release) -> Result<()> {
    let host = Netns::host("restored")?;
    let mut node = Peer::new(&host.name, &tested_binaries()?, "host-1", "192.0.2.1")?;
    let restored = node.node(&["init", "--restore", text(&release.fixtures.join("backup"))?])?;
    ensure!(restored.status.success(), "{restored:?}");
    node.start()?;
    has_objects(&node, release, |_| true)
}

fn etcd_store(release: &Release) -> Result<()> {
    let keys = || output(&release.host.name, "etcdctl get --prefix /fabric --keys-only");
    let (before, manifest) = (keys()?, release.node.folder().join("written.yaml"));
    fs::write(&manifest, "{kind: Domain, name: written, spec: {}}")?;
    release.node.json(&["apply", "-f", text(&manifest)?])?;
    ensure!(!before.contains("written") && keys()?.contains("written"), "{before}");

    let host = Netns::host("rebuilt")?;
    let mut node = Peer::new(&host.name, &tested_binaries()?, "host-1", "192.0.2.1")?;
    let _etcd = Etcd::start(&host, &release.fixtures.join(ETCD_SNAPSHOT), &node)?;
    let restored = node.node(&["init", "--restore"])?;
    ensure!(restored.status.success(), "{restored:?}");
    node.start()?;
    // etcd does not hold the endpoints of containers.
    has_objects(&node, release, |object| object["spec"]["container"].is_null())
}

fn has_objects(node: &Peer, release: &Release, is_expected: fn(&Value) -> bool) -> Result<()> {
    let responses = release.recorded("responses.json")?;
    for (path, mut objects) in responses
        .into_iter()
        .filter(|(path, _)| path.starts_with("/v1/objects/"))
    {
        let list = objects.as_array_mut().context("not a list")?;
        list.retain(is_expected);
        // A restored cluster has new version ids and no attachments.
        for object in list {
            object
                .as_object_mut()
                .context("not an object")?
                .retain(|key, _| key != "version" && key != "status");
        }
        includes(&get(node, &path)?, &objects).context(path)?;
    }
    Ok(())
}

fn tunnel_key(release: &Release) -> Result<()> {
    let recorded = Value::from(release.recorded("tunnel-key.json")?);
    eventually("the node uses its recorded key", || {
        let status = release.node.json(&["status"])?;
        ensure!(status["encryption"]["epoch"] == recorded["epoch"], "{status}");
        includes(&release.node.json(&["encryption", "status"])?["nodes"][0], &recorded)
    })
}

fn user(release: &Release) -> Result<()> {
    let file = release.node.folder().join("tenant.pem");
    let renewed = release.node.json(&["user", "renew", "tenant", "--out", text(&file)?])?;
    includes(&renewed, &json!({"role": "viewer", "domains": ["red"]}))
}

fn routes(release: &Release) -> Result<()> {
    let mut recorded = Value::from(release.recorded("openapi.json")?);
    let errata = fs::read_to_string(release.fixtures.join("openapi-errata.txt"))?;
    for (parent, key) in errata.lines().filter_map(|it| it.rsplit_once('/')) {
        let removed = recorded
            .pointer_mut(parent)
            .and_then(|it| it.as_object_mut()?.remove(key));
        removed.with_context(|| format!("{parent}/{key} is not in the document"))?;
    }
    includes(&get(&release.node, "/v1/openapi.json")?, &recorded)
}

fn names(release: &Release) -> Result<()> {
    let mut list = Command::new(repository().join("tests/releases/names.sh"));
    let current = run(list.arg(tested_binaries()?).arg(release.node.folder().join("api.sock")))?;
    let current = String::from_utf8(current.stdout)?;
    let recorded = fs::read_to_string(release.fixtures.join("names.txt"))?;
    let missing: Vec<_> = recorded
        .lines()
        .filter(|name| !current.lines().any(|it| it == *name))
        .collect();
    ensure!(missing.is_empty(), "missing: {missing:?}");
    Ok(())
}

fn function(release: &Release) -> Result<()> {
    let attach = |name: &str| -> Result<Netns> {
        let netns = Netns::make(format!("{}-{name}", release.host.name))?;
        release
            .node
            .json(&["endpoint", "attach", &format!("red/{name}"), "--netns", &netns.name])?;
        Ok(netns)
    };
    let (client, _server) = (attach("web-1")?, attach("web-2")?);
    let ping = |size| run(command(&client.name, "ping").args(["-nc1", "-W2", "-s", size, "10.0.0.12"]));
    ping("1200")?;
    let object = release.fixtures.join("small.o");
    release
        .node
        .json(&["function", "load", "red/small", "--hook", "packet", text(&object)?])?;
    ensure!(ping("1200").is_err(), "the function did not drop a large packet");
    ping("100").map(drop)
}

/// The stored package resets connections to port 8000, and its file can be pushed again.
fn package(release: &Release) -> Result<()> {
    let container = release.container.as_ref().context("no container")?;
    let (node, client) = (&release.node, Netns::make(format!("{}-client", release.host.name))?);
    node.json(&["endpoint", "attach", "signed/client", "--netns", &client.name])?;
    let listen = |port| inside(&container.name, || Ok(TcpListener::bind(("0.0.0.0", port))?));
    let _listeners = (listen(8000)?, listen(8001)?);
    let connect = |port| {
        let server = SocketAddr::from(([10, 0, 0, 77], port));
        inside(&client.name, || Ok(TcpStream::connect_timeout(&server, DEADLINE)))
    };
    let guarded = || {
        eventually("the chain passes port 8001", || Ok(connect(8001)??))?;
        let refused = connect(8000)?.map_err(|error| error.kind());
        ensure!(matches!(refused, Err(ErrorKind::ConnectionRefused)), "{refused:?}");
        Ok(())
    };
    guarded()?;
    node.json(&[
        "function",
        "push",
        "signed/again",
        text(&release.fixtures.join("gate.fpk"))?,
    ])?;
    guarded()
}
