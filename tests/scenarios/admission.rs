//! Joining needs a token that this cluster issued and that is neither used up nor expired.

use std::path::PathBuf;
use std::process::{Command, Output};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::lab::Lab;
use fabric_tests::netns::{Netns, run};
use fabric_tests::peer::Peer;
use fabric_tests::scenario::{Step, progress, step};

pub(crate) fn steps() -> Vec<Step<Lab>> {
    vec![
        step(
            "repeated_init_and_join_report_existing_membership",
            repeat_init_and_join,
        ),
        step("join_without_a_token_is_refused", no_token),
        step("malformed_token_is_refused", garbage),
        step("expired_token_is_refused", expired),
        step("used_up_token_is_refused", used),
        step("token_of_another_cluster_is_refused", other_cluster),
        step("data_directory_of_another_cluster_is_refused", other_directory),
    ]
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn token(lab: &Lab, arguments: &[&str]) -> Result<String> {
    let answer = lab.json("fab1", &[&["token", "create"], arguments].concat())?;
    Ok(answer["token"].as_str().context("no token")?.to_owned())
}

/// A node in fab2's namespace that is not a member yet.
fn new_node(lab: &Lab, port: u16) -> Result<Peer> {
    Peer::new(
        &lab.netns("fab2"),
        &lab.binaries()?,
        "stranger",
        &format!("192.0.2.2:{port}"),
    )
}

fn refused(output: &Output, words: &[&str]) -> Result<()> {
    let error = text(output);
    progress(error.trim());
    ensure!(!output.status.success(), "the join succeeded");
    for word in words {
        ensure!(error.contains(word), "the error lacks {word:?}: {error}");
    }
    Ok(())
}

/// Checks that the cluster still has exactly two members.
fn check_two_members(lab: &Lab) -> Result<()> {
    let peers = lab.json("fab1", &["peers"])?;
    ensure!(
        peers.as_array().is_some_and(|list| list.len() == 1),
        "fab1's peers: {peers}"
    );
    Ok(())
}

fn repeat_init_and_join(lab: &Lab) -> Result<()> {
    let run = |host: &str, arguments: &[&str]| -> Result<Output> {
        let config = lab.host_folder(host).join("config.toml");
        Ok(lab
            .program(host, "fabric-node")
            .args(arguments)
            .arg("--config")
            .arg(config)
            .output()?)
    };
    let token = token(lab, &[])?;
    for (host, arguments) in [("fab1", vec!["init"]), ("fab2", vec!["join", &token])] {
        let output = run(host, &arguments)?;
        ensure!(output.status.success(), "{arguments:?} on {host}: {}", text(&output));
        let printed = String::from_utf8_lossy(&output.stdout).into_owned() + &text(&output);
        ensure!(
            printed.contains("already"),
            "{host} does not report that it is already a member: {printed}"
        );
    }
    check_two_members(lab)
}

fn no_token(lab: &Lab) -> Result<()> {
    let output = new_node(lab, 7801)?.node(&["join"])?;
    ensure!(output.status.code() == Some(2), "{}", output.status);
    refused(&output, &["TOKEN"])?;
    check_two_members(lab)
}

fn garbage(lab: &Lab) -> Result<()> {
    refused(&new_node(lab, 7802)?.node(&["join", "sesame"])?, &["token create"])?;
    check_two_members(lab)
}

fn expired(lab: &Lab) -> Result<()> {
    let token = token(lab, &["--ttl", "1s"])?;
    // A sleep is right here: the test waits for the token's lifetime to pass.
    std::thread::sleep(std::time::Duration::from_millis(1100));
    refused(
        &new_node(lab, 7803)?.node(&["join", &token])?,
        &["expired", "token create"],
    )?;
    check_two_members(lab)
}

/// The node that joins here never starts, so it stays in the cluster as an absent member.
fn used(lab: &Lab) -> Result<()> {
    let token = token(lab, &["--uses", "1"])?;
    let first = new_node(lab, 7804)?;
    let output = first.node(&["join", &token])?;
    ensure!(output.status.success(), "a fresh token was refused: {}", text(&output));
    let output = first.node(&["join", &token])?;
    ensure!(
        output.status.success(),
        "the same node could not repeat its join: {}",
        text(&output)
    );
    refused(
        &new_node(lab, 7805)?.node(&["join", &token])?,
        &["used", "token create"],
    )
}

/// An isolated namespace for a second cluster.
struct IsolatedNetwork {
    netns: Netns,
    binaries: PathBuf,
}

impl IsolatedNetwork {
    fn make(lab: &Lab) -> Result<Self> {
        let netns = Netns::make(lab.netns("island"))?;
        let ip = |words: &str| run(Command::new("ip").args(["-n", &netns.name]).args(words.split(' '))).map(drop);
        ip("link add eth0 type veth peer name eth1")?;
        ip("address add 192.0.2.1/24 dev eth0")?;
        ip("link set eth0 up")?;
        ip("link set eth1 up")?;
        Ok(Self {
            netns,
            binaries: lab.binaries()?,
        })
    }

    fn anchor(&self, name: &str) -> Result<Peer> {
        let mut peer = Peer::new(&self.netns.name, &self.binaries, name, "192.0.2.1:7790")?;
        let output = peer.node(&["init"])?;
        ensure!(output.status.success(), "init: {}", text(&output));
        peer.start()?;
        Ok(peer)
    }
}

/// The anchor at the token's address belongs to another cluster, so its certificate does not match the token.
fn other_cluster(lab: &Lab) -> Result<()> {
    let island = IsolatedNetwork::make(lab)?;
    let mut first = island.anchor("first")?;
    let token = first.token()?;
    first.kill()?;
    let second = island.anchor("second")?;
    let joiner = Peer::new(&island.netns.name, &island.binaries, "stranger", "192.0.2.1:7801")?;
    refused(&joiner.node(&["join", &token])?, &["token create"])?;
    drop(second);
    check_fab2_is_member(lab)
}

fn check_fab2_is_member(lab: &Lab) -> Result<()> {
    let peers = lab.json("fab1", &["peers"])?;
    ensure!(
        peers
            .as_array()
            .is_some_and(|list| list.iter().any(|p| p["name"] == "fab2")),
        "fab1's peers: {peers}"
    );
    Ok(())
}

fn other_directory(lab: &Lab) -> Result<()> {
    let outsider = new_node(lab, 7806)?;
    let output = outsider.node(&["init"])?;
    ensure!(output.status.success(), "init: {}", text(&output));
    let token = token(lab, &[])?;
    refused(&outsider.node(&["join", &token])?, &["--data"])
}
