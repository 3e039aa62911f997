//! Formats the output of `fabricctl status`.

use fabric_client::types::encryption::EncryptionStatus;
use fabric_client::types::{Audit, Condition, Connections, Device, Direction, Peer, PeerCounts, SelfTest, Status};

use super::{NONE, encryption_cell, fields, grid, joined, lost, or_none, path_cells, section};
use crate::output::expiry::time_left;

pub(crate) fn status(status: &Status) -> String {
    let node = &status.node;
    let peers = &status.peers;
    let mut text = fields(&[
        ("Node", format!("{} ({}), version {}", node.name, node.id, node.version)),
        ("Addresses", joined(&node.addresses)),
        (
            "Tunnel",
            format!("{}, UDP port {}", joined(&node.tunnel), node.tunnel_port),
        ),
        (
            "Up",
            humantime::format_duration(std::time::Duration::from_secs(node.uptime_s)).to_string(),
        ),
        ("Cert", certificate(node.certificate_left_s)),
        ("Cluster", format!("{} ({})", status.cluster.name, status.cluster.id)),
        ("Anchors", joined(&status.cluster.anchor_names)),
        (
            "Peers",
            format!("{} live, {} suspect, {} dead", peers.live, peers.suspect, peers.dead),
        ),
        ("Kernel", or_none(Some(&status.datapath.kernel))),
    ]);
    let underlay = status
        .datapath
        .underlay
        .iter()
        .map(|underlay| format!("{} (MTU {})", underlay.interface, underlay.mtu));
    text += &fields(&[
        ("Underlay", joined(&underlay.collect::<Vec<_>>())),
        ("Fallbacks", joined(&status.datapath.fallbacks)),
        (
            "Devices",
            joined(&status.datapath.devices.iter().map(device).collect::<Vec<_>>()),
        ),
        ("Self-test", self_test(&status.datapath.self_test)),
        ("Traffic", traffic(&status.datapath.connections)),
    ]);
    if let Some(it) = &status.encryption {
        text += &fields(&[("Encryption", encryption(it, peers.live + peers.suspect + peers.dead))]);
    }
    let lost = status.lost_peers.iter().map(lost);
    text += &section("Lost peers", &grid(&["NAME", "STATE", "PATH", "WHAT"], lost));
    text += &section("Paths", &paths(status));
    text += &section("Domains", &domains(status));
    let conditions = status.domains.iter().flat_map(|domain| {
        let row = |it: &Condition| vec![domain.name.clone(), it.reason.clone(), it.message.clone()];
        domain.conditions.iter().map(row)
    });
    text += &section("Conditions", &grid(&["DOMAIN", "REASON", "MESSAGE"], conditions));
    text += &section("Audits", &audits(&status.audits));
    let hooks = status.datapath.hooks.iter();
    let hooks = hooks.map(|hook| vec![hook.interface.clone(), hook.program.clone(), hook.mechanism.clone()]);
    text += &section("Hooks", &grid(&["INTERFACE", "PROGRAM", "MECHANISM"], hooks));
    let alarms = status
        .alarms
        .iter()
        .map(|alarm| vec![alarm.name.clone(), alarm.message.clone()]);
    text + &section("Alarms", &grid(&["NAME", "MESSAGE"], alarms))
}

/// The table of the worst paths, followed by the number of omitted peers.
fn paths(status: &Status) -> String {
    let row = |peer: &Peer| {
        let name = [peer.name.clone()].into_iter();
        name.chain(path_cells(peer)).chain([encryption_cell(peer)]).collect()
    };
    let text = grid(
        &["NAME", "PATH", "RTT", "LOSS", "MTU", "ENCRYPTION"],
        status.paths.iter().map(row),
    );
    let PeerCounts { live, suspect, dead } = status.peers;
    match (live + suspect + dead).saturating_sub(status.paths.len()) {
        0 => text,
        more => format!("{text}{more} more, none worse: fabricctl peers\n"),
    }
}

fn encryption(status: &EncryptionStatus, peers: usize) -> String {
    let ports = Vec::from_iter(status.ports.iter().map(u16::to_string)).join(" and ");
    let kind = if status.userspace { "userspace" } else { "kernel" };
    let ready = status.epoch.map(|epoch| {
        format!(
            "to {} of {peers} peers; {kind} WireGuard, UDP port {ports}, key epoch {epoch}",
            status.encrypted_peers
        )
    });
    let waits = &status.rotation_waits_for;
    let rotation = (!waits.is_empty()).then(|| format!("the key rotation waits for {}", waits.join(", ")));
    Vec::from_iter([ready, rotation, status.problem.clone()].into_iter().flatten()).join("; ")
}

fn certificate(seconds: u64) -> String {
    match seconds {
        0 => time_left(seconds),
        _ => format!("{} left", time_left(seconds)),
    }
}

fn device(device: &Device) -> String {
    let Device { name, port, .. } = device;
    let problem = device.problem.as_ref().map(|problem| format!(": {problem}"));
    format!("{name} (UDP port {port}){}", problem.unwrap_or_default())
}

fn self_test(test: &SelfTest) -> String {
    match (test.done, &test.problems[..], &test.reached[..]) {
        (_, [_, ..], _) => test.problems.join("; "),
        (true, [], [_, ..]) => "passed".to_owned(),
        (true, [], []) => "devices passed; no other host confirms that TCP arrives whole".to_owned(),
        (false, [], _) => NONE.to_owned(),
    }
}

fn traffic(counts: &Connections) -> String {
    let Connections {
        established,
        half_open,
        flows,
        full,
        ..
    } = counts;
    let full = match full {
        0 => String::new(),
        full => format!(", {full} found the table full"),
    };
    format!("{established} connections, {half_open} half-open, {flows} flows{full}")
}

fn audits(audits: &[Audit]) -> String {
    let row = |audit: &Audit| {
        let direction = match audit.direction {
            Direction::Ingress => "ingress",
            Direction::Egress => "egress",
        };
        let of = [&audit.domain, &audit.policy, direction].map(str::to_owned);
        let counts = [audit.rule.into(), audit.packets, audit.bytes].map(|count: u64| count.to_string());
        of.into_iter().chain(counts).collect()
    };
    let header = ["DOMAIN", "POLICY", "LIST", "RULE", "PACKETS", "BYTES"];
    grid(&header, audits.iter().map(row))
}

fn domains(status: &Status) -> String {
    let rows = status.domains.iter().map(|domain| {
        let counts = [domain.networks, domain.endpoints, domain.attached, domain.here].map(|count| count.to_string());
        let mut row = vec![domain.name.clone()];
        row.extend(counts);
        row.push(if domain.programmed { "yes" } else { "no" }.to_owned());
        row.push(domain.digest.chars().take(12).collect());
        row
    });
    grid(
        &[
            "NAME",
            "NETWORKS",
            "ENDPOINTS",
            "ATTACHED",
            "HERE",
            "PROGRAMMED",
            "DIGEST",
        ],
        rows,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn self_test_shows_passed_only_when_confirmed() {
        let list = |text: &str| text.split_terminator(',').map(str::to_owned).collect();
        for (done, problems, reached, shown) in [
            (false, "", "", "-"),
            (false, "one", "", "one"),
            (
                true,
                "",
                "",
                "devices passed; no other host confirms that TCP arrives whole",
            ),
            (true, "", "192.0.2.2", "passed"),
            (true, "one,other", "192.0.2.2", "one; other"),
        ] {
            let test = SelfTest {
                done,
                problems: list(problems),
                reached: list(reached),
            };
            assert_eq!(self_test(&test), shown, "{test:?}");
        }
    }
}
