//! Connection tracking (tables C and K in the `overlay::model` docs), tested with timed packet sequences.

use overlay::forwarding::{Action, Rule};

use crate::campus::{at, campus, default_deny_with, outcome, port};
use crate::packets::{ACK, CLIENT_PORT, FIN, Packets, RST, SERVER_PORT, SYN};
use crate::policy::{egress, ingress};

/// Allows only web to open connections to app.
fn one_way() -> Vec<Rule> {
    let subject = |group, rule: Rule| Rule {
        subject: Some(group),
        ..rule
    };
    vec![subject(0, egress(Action::Allow)), subject(1, ingress(Action::Allow))]
}

fn forward() -> Packets {
    Packets::routed("web", "10.0.0.5", "10.0.1.5")
}

fn reverse() -> Packets {
    Packets::routed("app", "10.0.1.5", "10.0.0.5")
}

type Step = (u64, &'static str, Vec<u8>, &'static str);

#[track_caller]
fn run_sequence(name: &str, rules: &[Rule], steps: Vec<Step>) {
    let mut model = campus(&default_deny_with(rules));
    for (number, (when, who, frame, expected)) in steps.into_iter().enumerate() {
        let verdict = model.from_endpoint(&port(who), &frame, at(when));
        assert_eq!(
            outcome(&verdict),
            expected,
            "{name}: step {number} of {who} at {when} s"
        );
    }
}

#[test]
fn tcp_connections_follow_flags_and_timeouts() {
    let there = |flags| forward().tcp(CLIENT_PORT, SERVER_PORT, flags);
    let here = |flags| reverse().tcp(SERVER_PORT, CLIENT_PORT, flags);
    run_sequence(
        "a full connection",
        &one_way(),
        vec![
            (0, "app", here(SYN), "policy"),
            (0, "web", there(SYN), "to app"),
            (1, "app", here(SYN | ACK), "to web"),
            (2, "web", there(ACK), "to app"),
            (7_000, "app", here(ACK), "to web"),
            (14_439, "web", there(ACK), "to app"),
            (14_440, "app", here(FIN | ACK), "to web"),
            (14_679, "app", here(ACK), "to web"),
            (14_680, "web", there(FIN | ACK), "to app"),
            (14_689, "app", here(ACK), "to web"),
            (14_699, "app", here(ACK), "policy"),
        ],
    );
    run_sequence(
        "an unanswered SYN",
        &one_way(),
        vec![(0, "web", there(SYN), "to app"), (60, "app", here(SYN | ACK), "policy")],
    );
    run_sequence(
        "a connection picked up midstream",
        &one_way(),
        vec![
            (0, "app", here(ACK), "policy"),
            (0, "web", there(ACK), "to app"),
            (0, "app", here(ACK), "to web"),
            (7_439, "app", here(ACK), "to web"),
        ],
    );
    run_sequence(
        "the initiator alone cannot establish a connection",
        &one_way(),
        vec![
            (0, "web", there(FIN | ACK), "to app"),
            (1, "web", there(SYN | ACK), "to app"),
            (2, "web", there(FIN | ACK), "to app"),
            (62, "app", here(ACK), "policy"),
        ],
    );
    run_sequence(
        "a reset",
        &one_way(),
        vec![
            (0, "web", there(RST), "unrelated"),
            (0, "web", there(RST | ACK), "unrelated"),
            (0, "web", there(SYN), "to app"),
            (0, "app", here(RST | ACK), "to web"),
            (9, "app", here(ACK), "to web"),
            (19, "app", here(RST), "unrelated"),
        ],
    );
    run_sequence(
        "port reuse",
        &one_way(),
        vec![
            (0, "web", there(SYN), "to app"),
            (0, "app", here(SYN | ACK), "to web"),
            (0, "web", there(RST), "to app"),
            (0, "web", there(SYN), "to app"),
            (30, "app", here(SYN | ACK), "to web"),
            (30, "web", there(RST), "to app"),
            (30, "app", here(SYN), "policy"),
            (30, "app", here(ACK), "policy"),
        ],
    );
}

#[test]
fn datagram_replies_need_a_live_matching_flow() {
    let (there, here) = (
        forward().udp(CLIENT_PORT, SERVER_PORT, 8),
        reverse().udp(SERVER_PORT, CLIENT_PORT, 8),
    );
    run_sequence(
        "a request and its replies",
        &one_way(),
        vec![
            (0, "app", here.clone(), "policy"),
            (0, "web", there.clone(), "to app"),
            (119, "app", here.clone(), "to web"),
            (418, "app", here.clone(), "to web"),
            (718, "app", here.clone(), "policy"),
            (718, "web", there.clone(), "to app"),
            (838, "app", here, "policy"),
        ],
    );
    run_sequence(
        "another port",
        &one_way(),
        vec![
            (0, "web", there, "to app"),
            (0, "app", reverse().udp(SERVER_PORT + 1, CLIENT_PORT, 8), "policy"),
            (0, "web", forward().protocol(47), "to app"),
            (0, "app", reverse().protocol(47), "to web"),
            (0, "app", reverse().protocol(48), "policy"),
        ],
    );
}

#[test]
fn echo_replies_need_a_matching_request() {
    run_sequence(
        "ping",
        &one_way(),
        vec![
            (0, "web", forward().echo(1, false), "to app"),
            (0, "app", reverse().echo(2, true), "unrelated"),
            (0, "app", reverse().echo(1, true), "to web"),
            (0, "app", reverse().echo(1, false), "policy"),
            (59, "app", reverse().echo(1, true), "to web"),
            (118, "app", reverse().echo(1, true), "to web"),
            (178, "app", reverse().echo(1, true), "unrelated"),
        ],
    );
    let other = |talk: Packets| talk.icmp(13, 0, [0; 4], &[0; 12]);
    run_sequence(
        "ICMP other than echo is not tracked",
        &one_way(),
        vec![
            (0, "web", other(forward()), "to app"),
            (0, "app", other(reverse()), "policy"),
        ],
    );
}

#[test]
fn each_host_tracks_the_connection_itself() {
    let mut model = campus(&default_deny_with(&one_way()));
    let frame = Packets::routed("web", "10.0.0.5", "10.0.1.6").tcp(CLIENT_PORT, SERVER_PORT, SYN);
    let (_, verdict) = model.forward_end_to_end(&port("web"), &frame, at(0));
    assert_eq!(outcome(&verdict), "to store");
    let answer = Packets::routed("store", "10.0.1.6", "10.0.0.5");
    let (_, verdict) =
        model.forward_end_to_end(&port("store"), &answer.tcp(SERVER_PORT, CLIENT_PORT, SYN | ACK), at(1));
    assert_eq!(outcome(&verdict), "to web");
    let (_, verdict) = model.forward_end_to_end(&port("store"), &answer.tcp(SERVER_PORT, CLIENT_PORT + 1, SYN), at(1));
    assert_eq!(outcome(&verdict), "policy");
}
