//! Decides what an endpoint's `binding` or `trunk` asks of this host.

use std::collections::BTreeMap;

use membership::id::{Label, NodeId, Scope};
use membership::record::{Body, Key};
use nix::net::if_::if_nametoindex;
use overlay::fact::{Attachment, Binding};
use overlay::object::endpoint::{AllowedHosts, NodeBinding};
use overlay::object::vlan::Trunk;
use overlay::object::{Kind, Spec};
use overlay::view::workload::{Bound, Standby};

use super::{Action, EndpointId, target};
use crate::endpoint::binding::describe;
use crate::endpoint::local::LocalEndpoints;
use crate::endpoint::placement::bound_to;

/// Where an endpoint's spec puts it.
#[derive(Debug)]
pub(super) enum Declared {
    OnNode(NodeBinding),
    Anywhere { interface: String, hosts: AllowedHosts },
    Subport(Trunk),
}

/// The port that this host should have.
pub(super) struct Wanted {
    binding: Binding,
    pub(super) ifindex: u32,
    standby: bool,
    /// The endpoint has migrated away, and the hypervisor has yet to clean up.
    has_left: bool,
}

impl Declared {
    pub(super) fn read(body: &Body) -> Option<Self> {
        let Spec::Endpoint(spec) = Spec::decode(Kind::Endpoint, body).ok()? else {
            return None;
        };
        Some(match spec.binding {
            Some(binding) if binding.fixed_node().is_some() => Self::OnNode(*binding),
            Some(binding) => Self::Anywhere {
                interface: binding.interface,
                hosts: spec.allowed_hosts,
            },
            None => Self::Subport(*spec.trunk?),
        })
    }

    pub(super) fn concerns(&self, node_name: &str) -> bool {
        match self {
            Self::OnNode(binding) => std::iter::once(&binding.node)
                .chain(&binding.standby_node)
                .any(|node| node.as_str() == node_name),
            Self::Anywhere { hosts, .. } => hosts.allow(node_name.parse().ok().as_ref()),
            Self::Subport(_) => true,
        }
    }

    /// Why the endpoint cannot be attached or detached by hand.
    pub(super) fn refusal(&self) -> String {
        match self {
            Self::OnNode(binding) => format!(
                "is bound to {} on {}; change its spec.binding instead",
                describe(&target(binding)),
                binding.node
            ),
            Self::Anywhere { interface, .. } => {
                format!("is bound to interface {interface}; change its spec.binding instead")
            }
            Self::Subport(trunk) => format!("is a subport, and follows its parent {}", trunk.parent),
        }
    }

    pub(super) fn wanted(
        &self,
        local: &LocalEndpoints,
        node_name: &str,
        (domain, name): &EndpointId,
    ) -> Option<Wanted> {
        let here = local.membership.id();
        match self {
            Self::OnNode(declared) => {
                let ifindex = if declared.host {
                    0
                } else {
                    if_nametoindex(declared.interface.as_str()).ok()?
                };
                let (binding, standby) = (target(declared), declared.node.as_str() != node_name);
                let has_left = !standby
                    && declared.standby_node.as_ref().is_some_and(|destination| {
                        let attached = published(local, domain, &Attachment::key(name));
                        local
                            .views
                            .node_names()
                            .iter()
                            .any(|(id, node)| node == destination && attached.get(id) == Some(&binding))
                    });
                Some(Wanted {
                    binding,
                    ifindex,
                    standby,
                    has_left,
                })
            }
            // While two hosts have the interface, the workload's frames tell where it runs.
            Self::Anywhere { interface, .. } => Some(Wanted {
                ifindex: if_nametoindex(interface.as_str()).ok()?,
                binding: Binding::Interface {
                    name: interface.clone(),
                },
                standby: host_of(local, domain, name).is_some_and(|host| host != here),
                has_left: false,
            }),
            Self::Subport(trunk) => {
                let awaited_by = published(local, domain, &Standby::key(&trunk.parent));
                let is_here = published(local, domain, &Attachment::key(&trunk.parent)).contains_key(&here)
                    && host_of(local, domain, &trunk.parent) == Some(here);
                (is_here || awaited_by.contains_key(&here)).then(|| Wanted {
                    binding: Binding::Subport {
                        domain: domain.clone(),
                        trunk: trunk.clone(),
                    },
                    ifindex: 0,
                    standby: !is_here,
                    // The subport's cutover may be seen before its parent's.
                    has_left: is_here
                        && host_of(local, domain, name).is_some_and(|host| awaited_by.contains_key(&host)),
                })
            }
        }
    }
}

/// Compares what is wanted with this host's facts about an endpoint.
pub(super) fn needed_action(
    local: &LocalEndpoints,
    (domain, name): &EndpointId,
    wanted: Option<Wanted>,
) -> Option<Action> {
    let (scope, here) = (Scope::Domain(domain.clone()), local.membership.id());
    let own = local
        .membership
        .read(|replica| Bound::read(replica, &scope, here, name));
    let Some(Wanted {
        binding,
        ifindex,
        standby,
        has_left,
    }) = wanted
    else {
        return own.map(|_| Action::Release);
    };
    let has = |key: Key| published(local, domain, &key).get(&here) == Some(&binding);
    let is_in_place = has(Attachment::key(name)) || standby && has(Standby::key(name));
    let is_done = has_left || is_in_place && own.is_some_and(|own| own.is_ready);
    (!is_done).then_some(Action::Attach {
        binding,
        ifindex,
        standby,
    })
}

/// Each host's binding under the key of an attachment or a standby port.
fn published(local: &LocalEndpoints, domain: &Label, key: &Key) -> BTreeMap<NodeId, Binding> {
    let scope = Scope::Domain(domain.clone());
    local.membership.read(|replica| {
        replica
            .facts_with_key(&scope, key)
            .filter_map(|fact| Some((fact.origin, bound_to(fact)?)))
            .collect()
    })
}

fn host_of(local: &LocalEndpoints, domain: &Label, name: &Label) -> Option<NodeId> {
    Some(
        local
            .views
            .endpoint(domain, name)?
            .endpoints
            .remove(name)?
            .attachment?
            .0,
    )
}
