//! Random configuration changes that are applied while packets flow.

use overlay::object::domain::DefaultPolicy;

use super::hosts::{B, C, HERE, node, vtep};
use super::plan::{LABELS, MTUS, Plan};
use super::rng::Rng;
use super::world::World;
use super::{routes, rules};

/// A description of one change.
#[derive(Debug)]
pub(crate) struct Changed {
    pub(crate) what: String,
    /// The indexes of the domains that may have changed.
    pub(crate) domains: Vec<usize>,
    /// Whether the local IDs of removed objects are released for reuse.
    pub(crate) release: bool,
}

/// Makes a random change, which is sometimes a no-op.
pub(crate) fn one(rng: &mut Rng, world: &mut World) -> Changed {
    let number = rng.below(world.plans.len());
    let all: Vec<usize> = (0..world.plans.len()).collect();
    let gone = world.plans.iter().position(|plan| plan.removed);
    if let Some(number) = gone.filter(|_| rng.percent(50)) {
        world.plans[number].removed = false;
        return Changed {
            what: format!("domain {number} comes back"),
            domains: vec![number],
            release: false,
        };
    }
    let (what, domains, release) = match rng.below(40) {
        0..2 => (peer(rng, world), all, false),
        2 if world.plans.len() > 1 => (exchange(rng, world, number), all, false),
        3 | 4 => {
            world.plans[number].removed = true;
            ("it goes", vec![number], true)
        }
        _ => (within(rng, &mut world.plans[number]), vec![number], false),
    };
    Changed {
        what: format!("domain {number}: {what}"),
        domains,
        release,
    }
}

/// Changes a peer's tunnel addresses or route.
fn peer(rng: &mut Rng, world: &mut World) -> &'static str {
    let host = *rng.pick(&[B, C]);
    match rng.below(4) {
        0 => {
            if !world.unrouted.remove(&node(host)) {
                world.unrouted.insert(node(host));
            }
            "a route to a host goes or comes"
        }
        1 => {
            world.hosts.insert(node(host), vtep(host, true, true));
            "a host has both families"
        }
        2 => {
            world.hosts.insert(node(host), vtep(host + 10, host == B, host == C));
            "a host has another address"
        }
        _ => {
            world.hosts.insert(node(host), vtep(host, host == B, host == C));
            "a host has its address"
        }
    }
}

/// Swaps the VNIs of two networks in different domains.
fn exchange(rng: &mut Rng, world: &mut World, number: usize) -> &'static str {
    let other = (number + 1) % world.plans.len();
    let [mine, theirs] = [number, other].map(|of| rng.below(world.plans[of].networks.len()));
    let vni = world.plans[number].networks[mine].vni;
    world.plans[number].networks[mine].vni = std::mem::replace(&mut world.plans[other].networks[theirs].vni, vni);
    "a network exchanges its VNI with one of another domain"
}

/// Changes something within one domain.
fn within(rng: &mut Rng, plan: &mut Plan) -> &'static str {
    let one = rng.below(plan.endpoints.len());
    let network = plan.endpoints[one].network;
    let near: Vec<usize> = (0..plan.endpoints.len())
        .filter(|other| plan.endpoints[*other].network == network)
        .collect();
    let other = *rng.pick(&near);
    match rng.below(13) {
        12 => {
            plan.networks[network].flood ^= true;
            "another treatment of unknown unicast"
        }
        0 => {
            plan.policies = if rng.percent(30) {
                rules::one_way()
            } else {
                rules::random(rng)
            };
            "other policies"
        }
        1 => {
            plan.policies.clear();
            plan.default_policy = DefaultPolicy::Allow;
            "no policies"
        }
        2 => {
            let label = rng.below(LABELS);
            if !plan.endpoints[one].labels.remove(&label) {
                plan.endpoints[one].labels.insert(label);
            }
            "another label"
        }
        3 if rng.percent(50) => {
            plan.endpoints[one].host = None;
            "an endpoint is detached"
        }
        3 | 4 => {
            plan.endpoints[one].host = Some(*rng.pick(&[HERE, B, C]));
            "an endpoint moves"
        }
        5 => {
            plan.routes = routes::random(rng, plan);
            "other routes"
        }
        6 => {
            plan.endpoints[one].routes_prefixes ^= true;
            "other prefixes"
        }
        7 => {
            plan.networks[network].mtu = *rng.pick(&MTUS);
            "another MTU"
        }
        8 => {
            let mac = plan.endpoints[other].mac;
            plan.endpoints[other].mac = std::mem::replace(&mut plan.endpoints[one].mac, mac);
            "two endpoints exchange their MAC addresses"
        }
        9 => {
            let last = plan.endpoints[other].last;
            plan.endpoints[other].last = std::mem::replace(&mut plan.endpoints[one].last, last);
            "two endpoints exchange their addresses"
        }
        10 => {
            plan.networks[network].joined ^= rng.percent(50);
            "a network joins or leaves the router"
        }
        _ => "nothing",
    }
}
