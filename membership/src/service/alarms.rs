//! Alarms for operators. Conditions are shown while they hold, events for a fixed time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::ca::{certificates, renewal};
use super::cluster::capacity;
use super::shared::state::State;
use super::{Alarm, Liveness, Member};
use crate::consensus::config_change::DEFAULT_ANCHORS;
use crate::id::NodeId;
use crate::liveness::gossip::Gossip;
use crate::liveness::health::UnreliableView;
use crate::mesh::Mesh;
use crate::{pki, wallclock};

/// How long an event is shown.
const EVENT_TTL: Duration = Duration::from_secs(600);
/// Maximum number of stored events, in total and per alarm name, so that a flood of one kind cannot hide the others.
const EVENTS_MAX: usize = 64;
const EVENTS_PER_NAME_MAX: usize = 8;

/// Remaining validity of the ten-year root certificate below which `ca-expiring` is raised.
const ROOT_EXPIRES_SOON: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Maximum number of nodes listed in the `ca-rotating` alarm.
const PENDING_LISTED_MAX: usize = 5;

/// Number of stalled tombstones that raises an alarm. Fewer suffice if a dead member blocks their collection.
const TOMBSTONE_ALARM_THRESHOLD: usize = 1_000;

/// Returns the current conditions and the recent events.
pub(super) fn all(state: &State, mesh: &Mesh, gossip: &Gossip) -> Vec<Alarm> {
    let now = wallclock::monotonic();
    let mut alarms = state.events().active(now);
    let conditions = [
        removed(state),
        state
            .superseded()
            .map(|notice| alarm("cluster-recovered", notice.to_string())),
        lost_votes(state),
        too_few_anchors(state),
        certificate(state),
        root(state),
        rotation(state),
        wire(state),
        nearly_full(state),
        health(state, now),
        state
            .clock_skew()
            .map(|off| alarm("clock-off", format!("{off}; until then it takes no changes"))),
        anchors(state, mesh, gossip),
        gossip_ended(gossip),
    ];
    alarms.extend(conditions.into_iter().flatten());
    if !state.is_removed() {
        alarms.extend(tombstones(state));
    }
    for (reason, words, age) in mesh.refusals() {
        let words = format!("{} ago, {reason}: {words}", format_duration(age));
        alarms.push(alarm("peer-refused", words));
    }
    for (node, offence) in gossip.offences() {
        alarms.push(alarm(
            "bad-gossip",
            format!("node {node} {offence}: look at its version and logs"),
        ));
    }
    for node in gossip.muted() {
        let why = "its gossip crashed the gossip task and is ignored for 10 minutes: check its version and logs";
        alarms.push(alarm("peer-muted", format!("node {node}: {why}")));
    }
    alarms
}

fn alarm(name: &str, message: String) -> Alarm {
    Alarm {
        name: name.to_owned(),
        message,
    }
}

fn removed(state: &State) -> Option<Alarm> {
    let why = "this node was removed from the cluster: peers reject it, and its workloads cannot reach other hosts. Save \
     the changes that only it has (`fabricctl history -d DOMAIN`, then `get --export`), stop it and run `fabric-node reset --yes`; it can join again with a token";
    state.is_removed().then(|| alarm("node-removed", why.to_owned()))
}

fn lost_votes(state: &State) -> Option<Alarm> {
    let anchors = state.roster().cluster().anchors.nodes.clone();
    let then = match anchors.len() {
        1 => "there is no other anchor, so run `fabricctl cluster recover` here",
        _ => {
            "it copies the other anchors' votes within a minute if they run; if too many are lost or damaged, see `fabricctl cluster recover`"
        }
    };
    let message = format!("this anchor does not vote, because its store was damaged or reverted; {then}");
    (state.has_lost_votes() && anchors.contains(&state.id())).then(|| alarm("anchor-votes-lost", message))
}

fn too_few_anchors(state: &State) -> Option<Alarm> {
    let roster = state.roster();
    let (nodes, anchors) = (roster.len(), roster.config().anchors().len());
    (nodes >= DEFAULT_ANCHORS && anchors < DEFAULT_ANCHORS && !roster.lacks_anchors()).then(|| {
        let message = format!("only {anchors} of {nodes} nodes can vote, so one failure loses the quorum: run `fabricctl anchor add NODE` on an anchor");
        alarm("anchors-too-few", message)
    })
}

fn certificate(state: &State) -> Option<Alarm> {
    let (held, now) = (renewal::current_certificate(state), wallclock::since_epoch());
    let why = state.renewal_error().unwrap_or_else(|| "no anchor answered".to_owned());
    let then =
        "renewal will be retried; check that an anchor is reachable and holds the CA key (`fabricctl anchor list`)";
    if held.is_expired(now) {
        let words = format!(
            "this node's certificate has expired or is not yet valid, and peers refuse it; it was not renewed: {why}; {then}"
        );
        return Some(alarm("certificate-expired", words));
    }
    held.is_expiring(now).then(|| {
        let left = format_duration(held.remaining(now));
        let words = format!("this node's certificate expires in {left} and was not renewed: {why}; {then}");
        alarm("certificate-expiring", words)
    })
}

/// Warns early that the issuing root expires, because an operator has to replace it.
fn root(state: &State) -> Option<Alarm> {
    let roots = state.roster().config().roots().to_vec();
    let (_, not_after) = pki::root_validity(roots.last()?).ok()?;
    let left = not_after.saturating_sub(wallclock::since_epoch());
    (left < ROOT_EXPIRES_SOON).then(|| {
        let words = format!(
            "the cluster's CA certificate expires in {}: replace it with `fabricctl ca rotate`, and renew all \
             users before `--finish`",
            format_duration(left)
        );
        alarm("ca-expiring", words)
    })
}

fn rotation(state: &State) -> Option<Alarm> {
    if state.roster().config().roots().len() < 2 {
        return None;
    }
    let ca = certificates::ca(state);
    let all = format!(
        "the cluster trusts two roots: {} of {} nodes",
        ca.members - ca.pending.len(),
        ca.members
    );
    let words = match &ca.pending[..] {
        [] => format!(
            "{all} have certificates from the new root; give the API clients new files from `fabricctl user renew NAME` \
             and `fabricctl ca export FILE`, or they will be locked out; then finish with \
             `fabricctl ca rotate --finish`"
        ),
        pending => {
            let named: Vec<String> = pending
                .iter()
                .take(PENDING_LISTED_MAX)
                .map(|node| display_name(state, *node))
                .collect();
            let more = if pending.len() > PENDING_LISTED_MAX {
                ", …"
            } else {
                ""
            };
            format!(
                "{all} have certificates from the new root, {}{more} not yet: start those that are stopped; \
                 `fabricctl ca show`",
                named.join(", ")
            )
        }
    };
    Some(alarm("ca-rotating", words))
}

/// The node's name, or its ID if the name is unknown.
fn display_name(state: &State, node: NodeId) -> String {
    let roster = state.roster();
    roster
        .record(node)
        .map_or_else(|| node.to_string(), |record| record.name.to_string())
}

/// Formats a duration in a single unit, from seconds to days.
fn format_duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} minutes", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} hours", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

fn wire(state: &State) -> Option<Alarm> {
    let agreed = state.roster().config().wire();
    (agreed > state.wire.max()).then(|| {
        let words = format!(
            "the cluster uses wire version {agreed}, but this node supports only {}: peers reject it, and it forwards with \
             its last known state; upgrade its software, or raise `max` under [wire] and restart it",
            state.wire
        );
        alarm("wire-version-too-old", words)
    })
}

fn nearly_full(state: &State) -> Option<Alarm> {
    let roster = state.roster();
    capacity::alarm_message(roster.len(), capacity::limit(roster.config().wire()))
        .map(|words| alarm("cell-filling", words))
}

fn tombstones(state: &State) -> Option<Alarm> {
    let held = state.core().tombstones();
    let members = state.roster().members(&BTreeMap::new());
    let awaited = members.iter().filter(|member| held.waiting_for.contains(&member.id));
    let (dead, others): (Vec<&Member>, _) = awaited.partition(|member| member.liveness == Liveness::Dead);
    let lasts = held.stalled >= TOMBSTONE_ALARM_THRESHOLD || !dead.is_empty();
    // Live members do not confirm while another is dead.
    let awaited = if dead.is_empty() { others } else { dead };
    (held.count > 0 && lasts && !awaited.is_empty()).then(|| {
        let names: Vec<&str> = awaited.iter().map(|member| member.record.name.as_str()).collect();
        let words = format!(
            "tombstones of deleted objects are kept ({}, {} bytes) until these members confirm: {}; bring them back, \
             or remove those that are gone for good",
            held.count,
            held.bytes,
            names.join(", ")
        );
        alarm("tombstones-held-back", words)
    })
}

fn health(state: &State, now: Instant) -> Option<Alarm> {
    let until = "it does not act on peer liveness until its timers have been on time for 10 s";
    let reason = state.health().doubt(now)?;
    Some(match reason {
        UnreliableView::Late => alarm(
            "ticks-late",
            format!("this node's timers fired late: it was paused or is short of CPU; {until}"),
        ),
        // Another alarm has the real cause.
        UnreliableView::MassDeath { .. } if state.is_removed() || state.superseded().is_some() => return None,
        UnreliableView::MassDeath {
            died,
            live_before: knew,
        } => alarm(
            "mass-death",
            format!(
                "{died} of {knew} peers were lost at once: this node may be the one that is cut off, look at its underlay; \
                 {until}"
            ),
        ),
    })
}

/// Raises an alarm if this node cannot reach a quorum of the anchors, or else if an anchor is dead.
fn anchors(state: &State, mesh: &Mesh, gossip: &Gossip) -> Option<Alarm> {
    if state.is_removed() || state.superseded().is_some() {
        return None;
    }
    let (live, roster) = (gossip.live(), state.roster());
    let (config, live) = (roster.config(), live.borrow());
    // A node that has just started is connected before gossip reports it as live.
    let is_here = |node| node == state.id() || mesh.is_connected(node) || live.contains(&node);
    let lost: Vec<_> = config
        .anchors()
        .iter()
        .map(|anchor| anchor.node)
        .filter(|node| !is_here(*node))
        .collect();
    let all = config.anchors().len();
    let Some(spare) = (all - lost.len()).checked_sub(config.majority()) else {
        let named: Vec<String> = lost
            .iter()
            .map(|node| {
                roster
                    .record(*node)
                    .map_or_else(|| node.to_string(), |record| record.name.to_string())
            })
            .collect();
        let words = format!(
            "{} of {all} anchors cannot be reached from here ({}): until a majority can, no node joins or is \
             removed, and hosts get no further allocated IPv4 addresses; start them, or check the underlay; if they are \
             lost for good, see `fabricctl cluster recover`",
            lost.len(),
            named.join(", ")
        );
        return Some(alarm("anchors-unreachable", words));
    };
    let dead = lost.iter().filter(|node| roster.liveness(**node) == Liveness::Dead);
    let dead = Vec::from_iter(dead.filter_map(|node| Some(roster.record(*node)?.name.as_str())));
    (!dead.is_empty()).then(|| {
        let words = format!(
            "{} of {all} anchors are dead ({}), and the quorum tolerates {spare} more: start them, or run `fabricctl \
             node remove` for those that are gone for good",
            dead.len(),
            dead.join(", ")
        );
        alarm("anchor-down", words)
    })
}

fn gossip_ended(gossip: &Gossip) -> Option<Alarm> {
    gossip.ended().map(|why| {
        alarm(
            "gossip-ended",
            format!("the gossip task stopped and will restart: {why}"),
        )
    })
}

/// Recent alarm events, with the time of their last occurrence.
#[derive(Debug, Default)]
pub(crate) struct Events {
    last: BTreeMap<(String, String), Instant>,
}

impl Events {
    /// Records an event; a repeat only refreshes its time. Returns whether the event was added.
    pub(super) fn record(&mut self, name: &str, message: String, now: Instant) -> bool {
        self.last.retain(|_, at| now.duration_since(*at) < EVENT_TTL);
        let key = (name.to_owned(), message);
        let same = self.last.keys().filter(|(of, _)| of == name).count();
        if (self.last.len() >= EVENTS_MAX || same >= EVENTS_PER_NAME_MAX) && !self.last.contains_key(&key) {
            return false;
        }
        self.last.insert(key, now).is_none()
    }

    /// The events that have not expired.
    pub(super) fn active(&self, now: Instant) -> Vec<Alarm> {
        let fresh = self.last.iter().filter(|(_, at)| now.duration_since(**at) < EVENT_TTL);
        fresh
            .map(|((name, message), _)| Alarm {
                name: name.clone(),
                message: message.clone(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs a base time")]
    fn events_are_deduplicated_bounded_and_expire() {
        let (now, mut events) = (Instant::now(), Events::default());
        assert!(events.record("store-failed", "full".to_owned(), now));
        assert!(!events.record("store-failed", "full".to_owned(), now + EVENT_TTL / 2));
        assert_eq!(events.active(now + EVENT_TTL).len(), 1);
        assert_eq!(events.active(now + 2 * EVENT_TTL), []);
        let later = now + EVENT_TTL / 2;
        for n in 0..1_000 {
            events.record("bad-frame", n.to_string(), later);
        }
        assert_eq!(events.active(later).len(), 1 + EVENTS_PER_NAME_MAX);
        assert!(
            events.record("origin-forked", String::new(), later),
            "a flood of one kind does not hide other alarms"
        );
        for n in 0..1_000 {
            events.record(&n.to_string(), String::new(), later);
        }
        assert_eq!(events.active(later).len(), EVENTS_MAX);
    }
}
