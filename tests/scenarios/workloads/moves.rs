//! Connections keep working, and policy still knows their initiator, when either end moves from fab3 to fab2.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::frame::{BROADCAST, ethernet};
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, step, tiered};
use fabric_tests::tenant::{Object, Tenant, ingress, lan};
use fabric_tests::vm::Vm;
use fabric_tests::wire::send_frames;

use super::session::{Session, Side, settle};
use super::{CLIENT, SERVER, without_fab3};
use crate::fleet::metric;

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("move_of_a_client_keeps_connections", |lab| {
            plain(lab, "plain-c", Side::Client)
        }),
        step("move_of_a_server_keeps_connections", |lab| {
            plain(lab, "plain-s", Side::Server)
        }),
        step("move_of_a_client_by_standby_keeps_connections", |lab| {
            standby(lab, "standby-c", Side::Client)
        }),
        step("move_of_a_server_by_standby_keeps_connections", |lab| {
            standby(lab, "standby-s", Side::Server)
        }),
        step("move_by_standby_copies_idle_connections_early", precopy),
        step("move_by_standby_is_exempt_from_the_move_limit", repeated),
        step("move_that_is_aborted_leaves_the_guest_at_the_source", aborted),
        step("move_from_a_dead_daemon_keeps_connections", dead_source),
    ]
}

fn plain(lab: &Lab, domain: &str, moving: Side) -> Result<()> {
    let pair = Pair::start(lab, domain, moving)?;
    pair.guest().relocate("fab3", "fab2")?;
    pair.works_at("fab2")?;
    pair.deny_stops_all()
}

fn standby(lab: &Lab, domain: &str, moving: Side) -> Result<()> {
    let mut pair = Pair::start(lab, domain, moving)?;
    pair.prepare("fab2")?;
    pair.works_at("fab3")?;
    // Connections opened while the memory is being copied must move too.
    pair.connect()?;
    pair.cut_over("fab3", "fab2")?;
    pair.guest().endpoint("fab2", "attach --standby")?;
    pair.works_at("fab2")?;
    pair.deny_stops_all()
}

fn precopy(lab: &Lab) -> Result<()> {
    let mut pair = Pair::start(lab, "precopy", Side::Client)?;
    lab.must_apply(
        "fab1",
        "{kind: Domain, name: precopy, spec: {defaultPolicy: deny, quota: {connections: 1000}}}",
    )?;
    pair.guest().add_tap("fab2")?;
    eventually("the destination has the idle connections", || {
        pair.guest().endpoint("fab2", "attach --standby")?;
        let count = metric(lab, "fab2", &["fabric_domain_quota_used", "precopy"])?;
        ensure!(count == pair.sessions.len() as u64, "it has {count}");
        Ok(())
    })?;
    pair.connect()?;
    pair.cut_over("fab3", "fab2")?;
    pair.deny_stops_all()
}

fn repeated(lab: &Lab) -> Result<()> {
    let pair = Pair::start(lab, "repeated", Side::Client)?;
    let tour = [("fab3", "fab2"), ("fab2", "fab1"), ("fab1", "fab3")];
    for (from, to) in tour.into_iter().cycle().take(tiered(6, 30)) {
        pair.prepare(to)?;
        pair.cut_over(from, to).with_context(|| format!("{from} to {to}"))?;
    }
    pair.deny_stops_all()
}

fn aborted(lab: &Lab) -> Result<()> {
    let pair = Pair::start(lab, "aborted", Side::Client)?;
    let guest = pair.guest();
    let inject = |frame| send_frames(&guest.hypervisor.name, "fab2", &[frame]);
    pair.prepare("fab2")?;
    inject(ethernet([2, 0, 0, 0, 9, 9], BROADCAST, 0x8035, &[0; 46]))?;
    pair.works_at("fab3")
        .context("after a frame from another MAC address")?;
    guest.endpoint("fab2", "detach")?;
    // The detached interface is down. Its peer returns ENOBUFS until the kernel has processed the loss of carrier.
    eventually("the announcement is sent", || inject(guest.rarp()))?;
    pair.tenant.ctl("fab2", "endpoint detach aborted/client --local")?;
    pair.tenant.ctl("fab2", "endpoint detach aborted/nobody --local")?;
    pair.tenant
        .ctl("fab3", "endpoint detach aborted/client --interface other")?;
    pair.works_at("fab3")
}

fn dead_source(lab: &Lab) -> Result<()> {
    let pairs = [
        Pair::start(lab, "dead-c", Side::Client)?,
        Pair::start(lab, "dead-s", Side::Server)?,
    ];
    without_fab3(lab, || {
        pairs.iter().try_for_each(|pair| {
            pair.guest().relocate("fab3", "fab2")?;
            pair.works_at("fab2").context(pair.tenant.domain.to_owned())
        })
    })?;
    pairs.iter().try_for_each(Pair::deny_stops_all)
}

/// A client and a server under default deny. The one that will move is on fab3, the other on fab1.
struct Pair<'a> {
    tenant: Tenant<'a>,
    vms: [Vm<'a>; 2],
    moving: Side,
    /// Each session, with the side that sends first after a move.
    sessions: Vec<(Side, Session)>,
}

/// A policy with `action` for the sessions' ports. Port 4000 is always allowed, for a reference connection.
fn policy(action: &str) -> Object {
    ingress(&format!(
        "{{action: {action}, protocol: tcp, ports: [5000-5099]}}, {{action: {action}, protocol: udp, ports: [5000-5099]}},
         {{action: allow, protocol: tcp, ports: [4000]}}"
    ))
}

impl<'a> Pair<'a> {
    fn start(lab: &'a Lab, domain: &'a str, moving: Side) -> Result<Self> {
        let objects = [lan(""), policy("allow"), CLIENT.endpoint(""), SERVER.endpoint("")];
        let tenant = Tenant::create(lab, domain, "deny", &objects)?;
        let mut hosts = ["fab1"; 2];
        hosts[moving as usize] = "fab3";
        let vms = [
            Vm::start(tenant, CLIENT, hosts[0])?,
            Vm::start(tenant, SERVER, hosts[1])?,
        ];
        let mut pair = Self {
            tenant,
            vms,
            moving,
            sessions: Vec::new(),
        };
        pair.connect()?;
        Ok(pair)
    }

    fn guest(&self) -> &Vm<'a> {
        &self.vms[self.moving as usize]
    }

    /// Opens a session for each combination of address family, first sender and protocol.
    fn connect(&mut self) -> Result<()> {
        let [client, server] = &self.vms;
        for ip in SERVER.addresses() {
            for first in Side::BOTH {
                let address = (ip, 5000 + u16::try_from(self.sessions.len())?).into();
                self.sessions.push((first, Session::tcp(client, server, address)?));
                self.sessions.push((first, Session::udp(client, server, address)?));
            }
        }
        settle(server, client)
    }

    fn prepare(&self, host: &str) -> Result<()> {
        self.guest().add_tap(host)?;
        self.guest().endpoint(host, "attach --standby")
    }

    /// Resumes the guest at the destination, then cleans up the source as a hypervisor does.
    fn cut_over(&self, from: &str, to: &str) -> Result<()> {
        let guest = self.guest();
        guest.unplug(from)?;
        guest.plug(to)?;
        guest.send(&[guest.rarp()])?;
        // These packets race with the transfer of the conntrack entries.
        for (first, session) in &self.sessions {
            session.send(*first)?;
        }
        self.works_at(to)?;
        guest.hypervisor.ip(&format!("link delete {from}"))?;
        guest.endpoint(from, "detach")
    }

    fn works_at(&self, host: &str) -> Result<()> {
        eventually(format!("the endpoint is on {host}"), || {
            let endpoints = self.tenant.endpoints("fab1")?;
            let found = endpoints
                .iter()
                .find(|endpoint| endpoint["name"] == self.guest().nic.name);
            let status = &found.context("no endpoint")?["status"];
            ensure!(status["attachment"]["name"] == host, "{status}");
            Ok(())
        })?;
        self.sessions
            .iter()
            .try_for_each(|(first, session)| session.exchange(*first))
    }

    fn deny_stops_all(&self) -> Result<()> {
        let [client, server] = &self.vms;
        self.tenant.apply(&[policy("deny")])?;
        let mut sent = Vec::new();
        for (_, session) in &self.sessions {
            for side in Side::BOTH {
                sent.push((session, side, session.send(side)?));
            }
        }
        // This allowed connection takes the same path, so once it is open, the earlier packets would have arrived.
        Session::tcp(client, server, (SERVER.addresses()[0], 4000).into())?;
        for (session, side, message) in sent {
            let passed = session.received(side.other(), &[message]);
            ensure!(!passed, "{}: data from the {side:?} passes a deny rule", session.name);
        }
        Ok(())
    }
}
