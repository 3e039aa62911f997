//! The active role moves from fab1 to fab2 and back under 1,000 TCP connections, and none is reset.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::netns::output;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, progress, step, tiered};

use super::connections::{Connections, during};
use super::site::Site;
use super::survival::translated;
use super::web::{PORT, query, udp};
use super::world::{REMOTE, World, items};

pub(super) fn steps() -> Vec<Step<World>> {
    let mut steps = vec![
        step("drain_and_gateway_failures_reset_no_connection", failures),
        step(
            "silent_clients_of_a_backend_on_a_lost_gateway_node_are_reset",
            lost_backend,
        ),
    ];
    let returning = step(
        "udp_sessions_keep_their_backend_when_the_preferred_node_returns",
        returning_node,
    );
    steps.extend(tiered(None, Some(returning)));
    steps
}

/// The sessions are older than the second backend, so a node that hashed them again would move about half.
fn returning_node(world: &World) -> Result<()> {
    let site = Site::start(world, "return", "vxlan", &["fab3", "fab2"])?;
    let balancer = |count| {
        let addresses = Vec::from_iter(site.vms[..count].iter().map(|vm| items(vm.nic.addresses())));
        site.balancer(&format!("addresses: [{}]", addresses.join(", ")), "")
    };
    site.tenant.apply(&[site.gateway("mode: nat"), balancer(1)])?;
    // Until then fab2 may answer for the addresses, and know a session without a report.
    eventually("fab2 defers to fab1", || {
        let status = site.status("fab2", "gateway out")?;
        let is_ready = status["nodes"][0]["state"] == "ready";
        ensure!(is_ready && status["active"] == "fab1", "{status}");
        Ok(())
    })?;
    let ([ipv4, ipv6], mut sessions) = (site.public(), Vec::new());
    for frontend in [ipv4; 32].into_iter().chain([ipv6]) {
        let socket = udp(&world.remote, (frontend, PORT))?;
        sessions.push((eventually("a session opens", || query(&socket))?, socket));
    }
    site.tenant.apply(&[balancer(2)])?;
    eventually("the standby node knows the youngest session", || {
        ensure!(world.map_has("fab2", "CHOICES", ipv6)?, "it does not");
        Ok(())
    })?;
    world.lab.sh(&["off", "fab1"])?;
    site.active("fab2", true)?;
    // A failover may lose a datagram.
    let probe = || {
        sessions.iter().try_for_each(|(first, socket)| {
            let reply = eventually("a session continues", || query(socket))?;
            ensure!(reply == *first, "{first} has become {reply}");
            Ok(())
        })
    };
    probe().context("after the failover")?;
    // Hosts repeat their reports only to a node that they have missed, and a lab host boots too quickly for that.
    world.lab.wait_peer(&["fab2", "fab3"], "fab1", "dead")?;
    during(Duration::from_millis(2), probe, || {
        // As on a real host, the external interface exists before the daemon starts.
        thread::scope(|scope| {
            let start = scope.spawn(|| world.lab.sh(&["start", "fab1"]));
            eventually("fab1 has its external interface", || world.plug("fab1"))?;
            start.join().map_err(|_| anyhow!("the start panicked"))?
        })?;
        site.active("fab1", true)?;
        site.active("fab2", false)
    })
}

/// No packet of these connections has passed another host.
fn lost_backend(world: &World) -> Result<()> {
    let site = Site::start(world, "lost", "vxlan", &["fab1", "fab3"])?;
    let backends = format!("addresses: [{}]", items(site.vms[0].nic.addresses()));
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(&backends, "")])?;
    site.active("fab1", true)?;
    let mut connections = Connections::default();
    connections.over(&site.inbound(&site.vms[0], site.public()), 4)?;
    for frontend in site.public() {
        eventually("the standby node knows the connections", || {
            ensure!(world.map_has("fab2", "STATION_CHOICES", frontend)?, "it has none");
            Ok(())
        })?;
    }
    world.lab.sh(&["off", "fab1"])?;
    let outcome = world
        .lab
        .wait_peer(&["fab2"], "fab1", "dead")
        .and_then(|()| connections.are_reset());
    world.lab.sh(&["start", "fab1"])?;
    world.plug("fab1").and(outcome)
}

fn failures(world: &World) -> Result<()> {
    let sites = [
        Site::start(world, "failover", "vxlan", &["fab3", "fab2"])?,
        Site::start(world, "failover", "geneve", &["fab2", "fab3"])?,
    ];
    let load = Load {
        connections: translated(&sites, 125)?,
        world,
        sites,
    };
    let link = |state| world.upstream.ip(&format!("link set fab1 {state}"));
    for _ in 0..tiered(1, 5) {
        load.drain()?;
        load.event("the external link is cut", "fab2", || link("down"))?;
        load.blocked_port()?;
        load.stopped_daemon(link)?;
        load.partitions()?;
        load.power_cycle()?;
    }
    Ok(())
}

struct Load<'a> {
    connections: Connections,
    world: &'a World,
    sites: [Site<'a>; 2],
}

impl Load<'_> {
    /// UDP flows without retransmission show that no packet is lost during an action.
    fn without_loss(&self, action: impl FnOnce() -> Result<()>) -> Result<()> {
        let mut flows = Vec::new();
        for site in &self.sites {
            for ip in REMOTE {
                let flow = udp(&site.vms[0].netns, (ip, PORT))?;
                flow.set_read_timeout(Some(DEADLINE))?;
                flows.push(flow);
            }
        }
        let probe = || flows.iter().try_for_each(|flow| query(flow).map(drop));
        during(Duration::from_millis(2), probe, action)
    }

    fn drain(&self) -> Result<()> {
        self.wait_for_active("fab1")?;
        for (command, active, state) in [("drain", "fab2", "drained"), ("undrain", "fab1", "ready")] {
            self.without_loss(|| {
                self.event(command, active, || {
                    self.world.lab.ctl("fab3", &["node", command, "fab1"])
                })?;
                self.sites[0].shows("describe gateway out", &[state])
            })
            .context(command)?;
        }
        Ok(())
    }

    /// The carrier returns before the switch port forwards, as with spanning tree or LACP.
    fn blocked_port(&self) -> Result<()> {
        let port = |settings| self.world.upstream.ip(&format!("link set fab1 {settings}"));
        self.without_loss(|| {
            port("nomaster up")?;
            eventually("fab1 misses its next hops", || {
                contains(
                    &self.sites[0].ctl("fab1", "describe gateway out")?,
                    &["does not answer"],
                )
            })
        })
        .context("the switch port is blocked")?;
        self.event("the switch port forwards", "fab1", || port("master br0").map(drop))
    }

    /// A node without a daemon keeps answering probes from its datapath, even after its external link fails.
    fn stopped_daemon<T>(&self, link: impl Fn(&'static str) -> Result<T>) -> Result<()> {
        self.event("the daemon is killed and the link cut", "fab2", || {
            self.world.lab.sh(&["kill", "fab1"])?;
            link("down").map(drop)
        })?;
        self.sites[0].shows("describe gateway out", &["stopped"])?;
        self.event("both return", "fab1", || {
            link("up")?;
            self.world.lab.sh(&["start", "fab1"])
        })
    }

    fn partitions(&self) -> Result<()> {
        let nft = |command: &str| output(&self.world.lab.netns("underlay"), &format!("nft {command}")).map(drop);
        let cut = |rule| nft(&format!("add rule bridge fabric_lab cut {rule} drop"));
        let heal = || nft("flush chain bridge fabric_lab cut");
        self.event("the gateway nodes are partitioned from each other", "fab1", || {
            cut("iifname != fab3 oifname != fab3")
        })?;
        self.event("the partition heals", "fab1", heal)?;
        self.event("the underlay is cut", "fab2", || {
            cut("iifname fab1")?;
            cut("oifname fab1")?;
            self.sites.iter().try_for_each(|site| site.active("fab1", false))
        })?;
        self.event("the underlay returns", "fab1", heal)
    }

    fn power_cycle(&self) -> Result<()> {
        self.event("power off", "fab2", || self.world.lab.sh(&["off", "fab1"]))?;
        self.event("power on", "fab1", || {
            self.world.lab.sh(&["start", "fab1"])?;
            self.world.plug("fab1")
        })
    }

    /// Old connections survive the action, and new ones work after it.
    fn event(&self, name: &'static str, active: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
        progress(name);
        self.connections
            .survive(|| action().and_then(|()| self.wait_for_active(active)))
            .context(name)?;
        for site in &self.sites {
            Connections::default()
                .open(&site.vms[0].netns, REMOTE, PORT, 2)
                .context(name)?;
        }
        Ok(())
    }

    /// Waits until a node has the active role and fab3 knows it.
    fn wait_for_active(&self, active: &str) -> Result<()> {
        self.sites.iter().try_for_each(|site| {
            site.active(active, true)?;
            eventually(format!("fab3 uses {active}"), || {
                let status = site.status("fab3", "gateway out")?;
                ensure!(status["active"] == active, "{status}");
                Ok(())
            })
        })
    }
}
