//! Lists and describes objects with their status.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use membership::id::{Label, NodeId, Scope};
use membership::record::Fact;
use membership::replica::Siblings;
use membership::service::{Mark, Member};
use overlay::admission::dns_names;
use overlay::compile::networks;
use overlay::forwarding::ConditionReason;
use overlay::forwarding::Segment;
use overlay::object::{EndpointSpec, Kind, Spec};
use overlay::view::View;
use overlay::view::workload::Bound;
use tokio::sync::watch;
use tokio::time::Instant;

use super::store::ObjectStore;
use super::version;
use crate::api::types::error::ApiError;
use crate::api::types::{Attachment, Condition, Object, ObjectStatus, PeerState};
use crate::blocking::blocking;
use crate::display::{domain_not_found, object_not_found, peer_state, rfc3339};
use crate::endpoint::binding;
use crate::reconcile::applied::AppliedState;
use crate::rpc;

/// How long `describe` waits for the hosts.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Objects of a kind, by domain and name.
pub(crate) fn list(store: &ObjectStore, kind: Kind, domain: Option<&Label>) -> Result<Vec<Object>, ApiError> {
    list_named(store, kind, domain, None)
}

/// Like [`list`], but optionally only the objects with these names.
pub(crate) fn list_named(
    store: &ObjectStore,
    kind: Kind,
    domain: Option<&Label>,
    names: Option<&BTreeSet<Label>>,
) -> Result<Vec<Object>, ApiError> {
    let view = |domain| match names {
        _ if kind != Kind::Endpoint => store.views.endpoints(domain, &[]),
        Some(names) => store.views.endpoints(domain, &Vec::from_iter(names.iter().cloned())),
        None => store.views.read_endpoints(domain),
    };
    let domains: Vec<Label> = match domain {
        Some(domain) => vec![domain.clone()],
        None => store.views.domains().into_iter().collect(),
    };
    let reader = Reader::new(store);
    let mut objects = Vec::new();
    for name in &domains {
        match view(name) {
            Some(view) => objects.extend(reader.objects(name, &view, kind, names)),
            None if domain.is_some() => return Err(domain_not_found(name)),
            None => {}
        }
    }
    Ok(objects)
}

/// Describes one object. With `programmed`, also asks the domain's hosts whether they have applied it.
pub(crate) async fn describe(
    store: &ObjectStore,
    kind: Kind,
    domain: &Label,
    name: &Label,
    programmed: bool,
) -> Result<Object, ApiError> {
    let reader = Reader::new(store);
    let view = reader
        .domain(domain, kind, name)
        .ok_or_else(|| domain_not_found(domain))?;
    let found = reader.single(domain, &view, kind, name);
    let mut object = found.ok_or_else(|| object_not_found(kind, domain, name))?;
    if programmed {
        let marks = marks(store, kind, domain, name);
        let context = &store.context;
        let hosts = context.hosts(domain);
        object.status.programmed = Some(rpc::confirm(context, &marks, &hosts, Instant::now() + CALL_TIMEOUT).await);
    }
    Ok(object)
}

/// The current state of one object, if it exists.
pub(crate) fn find(store: &ObjectStore, kind: Kind, domain: &Label, name: &Label) -> Option<Object> {
    let reader = Reader::new(store);
    let view = reader.domain(domain, kind, name)?;
    reader.single(domain, &view, kind, name)
}

/// The current attachments of those `endpoints` that are attached.
pub(crate) fn attachments(store: &ObjectStore, domain: &Label, endpoints: &[&Label]) -> Vec<(Label, Attachment)> {
    let reader = Reader::new(store);
    let view = store
        .views
        .endpoints(domain, &Vec::from_iter(endpoints.iter().copied().cloned()));
    let of = |name: &&Label| {
        let (at, attachment) = view.as_ref()?.endpoints.get(*name)?.attachment.as_ref()?;
        Some(((*name).clone(), reader.attachment(*at, attachment)))
    };
    endpoints.iter().filter_map(of).collect()
}

/// Identifies the writes of an object's current versions and, for an endpoint, of its attachment facts, so that other
/// nodes can be asked whether they have applied them.
fn marks(store: &ObjectStore, kind: Kind, domain: &Label, name: &Label) -> Vec<Mark> {
    let scope = Scope::Domain(domain.clone());
    let mut marks = vec![store.views.versions(&scope, [kind.key(name)])];
    if kind == Kind::Endpoint {
        let attachment = overlay::fact::Attachment::key(name);
        marks.extend(store.membership.read(|replica| {
            let facts = replica.facts_with_key(&scope, &attachment);
            let mark = |fact: &Fact| Mark::Facts {
                origin: fact.origin,
                scope: scope.clone(),
                epoch: fact.epoch,
                seq: fact.seq,
            };
            facts.map(mark).collect::<Vec<Mark>>()
        }));
    }
    marks
}

/// The state needed to build object statuses, read once per request.
struct Reader<'a> {
    store: &'a ObjectStore,
    members: BTreeMap<NodeId, Member>,
    applied: watch::Receiver<AppliedState>,
}

impl<'a> Reader<'a> {
    fn new(store: &'a ObjectStore) -> Self {
        let members = store
            .membership
            .members()
            .into_iter()
            .map(|member| (member.id, member))
            .collect();
        Self {
            store,
            members,
            applied: store.context.reconcile.applied(),
        }
    }

    /// The view that the status of one object of this kind needs.
    fn domain(&self, domain: &Label, kind: Kind, name: &Label) -> Option<View> {
        match kind {
            Kind::Network => self.store.views.read_without_policies(domain),
            Kind::Endpoint => self.store.views.endpoint(domain, name),
            _ => self.store.views.endpoints(domain, &[]),
        }
    }

    /// One object, with the status that is too costly for a list.
    fn single(&self, domain: &Label, view: &View, kind: Kind, name: &Label) -> Option<Object> {
        let mut object = self.objects(domain, view, kind, Some(&[name.clone()].into())).pop()?;
        if kind == Kind::Network {
            let full = blocking(|| view.full_subnets(name));
            object.status.full_subnets = full.iter().map(ToString::to_string).collect();
        }
        Some(object)
    }

    fn objects(&self, domain: &Label, view: &View, kind: Kind, names: Option<&BTreeSet<Label>>) -> Vec<Object> {
        let scope = Scope::Domain(domain.clone());
        let segments = match kind {
            Kind::Network => networks(view),
            _ => BTreeMap::new(),
        };
        let records: Vec<Siblings> = self.store.membership.read(|replica| match names {
            Some(names) => names
                .iter()
                .filter_map(|name| replica.intent(&scope, &kind.key(name)).cloned())
                .collect(),
            None => replica
                .intents_of(&scope, kind.as_str())
                .map(|(_, versions)| versions.clone())
                .collect(),
        });
        let object = |versions: &Siblings| {
            let (_, name) = Kind::of_key(&versions.visible().key)?;
            self.object(view, kind, &name, versions, segments.get(&name))
        };
        blocking(|| records.iter().filter_map(object).collect())
    }

    /// Builds the API form of an object, or `None` if it is deleted. `segment` is set only for a Network.
    fn object(
        &self,
        view: &View,
        kind: Kind,
        name: &Label,
        versions: &Siblings,
        segment: Option<&Segment>,
    ) -> Option<Object> {
        let shown = versions.visible();
        let body = shown.body.as_ref()?;
        let spec = match Spec::decode(kind, body) {
            Ok(spec) => serde_json::to_value(&spec).unwrap_or_default(),
            Err(_) => serde_json::Value::Null,
        };
        let endpoint = view.endpoints.get(name).filter(|_| kind == Kind::Endpoint);
        let attachment = endpoint.and_then(|seen| seen.attachment.as_ref());
        let mut conditions = self.conditions(&view.domain, kind, name);
        if let Some(endpoint) = endpoint {
            let host = attachment.map(|(node, _)| *node);
            self.explain_binding((&view.domain, name), &endpoint.spec, host, &mut conditions);
        }
        let status = ObjectStatus {
            stamp: rfc3339(shown.stamp),
            author: shown.author.to_string(),
            versions: versions.all().count(),
            conditions,
            addresses: endpoint
                .into_iter()
                .flat_map(|seen| seen.addresses())
                .map(|ip| ip.to_string())
                .collect(),
            attachment: attachment.map(|(node, published)| self.attachment(*node, published)),
            attached_at: attachment.and_then(|(node, _)| self.attached_at(&view.domain, name, *node)),
            standby: endpoint
                .into_iter()
                .flat_map(|seen| seen.standby.keys())
                .filter_map(|node| self.ready_node(&view.domain, name, *node))
                .collect(),
            vni: segment.map(|segment| segment.vni.get()),
            mtu: segment.map(|segment| segment.mtu),
            ..ObjectStatus::default()
        };
        Some(Object {
            kind: kind.to_string(),
            domain: view.domain.to_string(),
            name: name.to_string(),
            version: version::of(versions),
            spec,
            status,
        })
    }

    fn attachment(&self, node: NodeId, attachment: &overlay::fact::Attachment) -> Attachment {
        let member = self.members.get(&node);
        Attachment {
            node: node.to_string(),
            name: member.map_or_else(|| node.to_string(), |member| member.record.name.to_string()),
            state: member.map_or(PeerState::Dead, |member| peer_state(member.liveness)),
            counter: attachment.counter,
            binding: binding::describe(&attachment.binding),
        }
    }

    fn attached_at(&self, domain: &Label, name: &Label, node: NodeId) -> Option<String> {
        let (scope, key) = (Scope::Domain(domain.clone()), overlay::fact::Attachment::key(name));
        self.store
            .membership
            .read(|replica| Some(rfc3339(replica.fact(&scope, node, &key)?.stamp)))
    }

    /// The node's name, unless it is not live or is still setting up the endpoint's port.
    fn ready_node(&self, domain: &Label, name: &Label, node: NodeId) -> Option<String> {
        let (member, scope) = (self.members.get(&node)?, Scope::Domain(domain.clone()));
        let bound = self
            .store
            .membership
            .read(|replica| Bound::read(replica, &scope, node, name));
        let is_ready = peer_state(member.liveness) == PeerState::Live && bound.is_none_or(|bound| bound.is_ready);
        is_ready.then(|| member.record.name.to_string())
    }

    /// Says what a bound endpoint waits for, and why one of its nodes cannot attach it.
    fn explain_binding(
        &self,
        (domain, name): (&Label, &Label),
        spec: &EndpointSpec,
        host: Option<NodeId>,
        conditions: &mut Vec<Condition>,
    ) {
        let fixed = spec.binding.as_ref().and_then(|binding| binding.fixed_node());
        let place = fixed.map_or("an allowed host", Label::as_str);
        let awaited = match (&spec.binding, &spec.trunk) {
            (Some(binding), _) if binding.host => format!("it becomes the host port of {place}"),
            (Some(binding), _) => format!("it is attached when interface {} exists on {place}", binding.interface),
            (None, Some(trunk)) => format!("it is attached with its parent {}", trunk.parent),
            (None, None) => return,
        };
        for condition in conditions
            .iter_mut()
            .filter(|condition| condition.reason == ConditionReason::NotAttached.name())
        {
            condition.message.clone_from(&awaited);
        }
        let scope = Scope::Domain(domain.clone());
        let nodes = match fixed {
            Some(node) => Vec::from_iter(
                [node]
                    .into_iter()
                    .chain(spec.binding.iter().flat_map(|binding| &binding.standby_node)),
            ),
            None => self.store.membership.read(|replica| {
                replica
                    .facts_with_key(&scope, &Bound::key(name))
                    .filter_map(|fact| Some(&self.members.get(&fact.origin)?.record.name))
                    .collect()
            }),
        };
        for node in nodes {
            let Some(member) = self.members.values().find(|member| member.record.name == *node) else {
                let message = format!("spec.binding names {node}, which is not a node of this cluster");
                conditions.push(Condition::new(ConditionReason::UnknownNode, message));
                continue;
            };
            let bound = self
                .store
                .membership
                .read(|it| Bound::read(it, &scope, member.id, name));
            let is_pending = host == Some(member.id) && !bound.as_ref().is_some_and(|it| it.is_ready);
            let pending = is_pending.then(|| "the port is being set up".to_owned());
            let error = bound.and_then(|it| it.error).or(pending);
            conditions.extend(error.map(|it| Condition::new(ConditionReason::PortWaiting, format!("on {node}: {it}"))));
        }
    }

    fn conditions(&self, domain: &Label, kind: Kind, name: &Label) -> Vec<Condition> {
        let applied = self.applied.borrow();
        let Some(applied_domain) = applied.domains.get(domain) else {
            return Vec::new();
        };
        let known = applied_domain
            .conditions
            .get(&(kind, name.to_string()))
            .into_iter()
            .flatten();
        let known = known.map(|it| Condition {
            reason: it.reason.to_owned(),
            message: it.message.clone().into_owned(),
        });
        let port = applied_domain.ports.get(name).filter(|_| kind == Kind::Endpoint);
        let waiting = port.and_then(|port| match port {
            datapath::PortState::Waiting(why) => Some(Condition::new(ConditionReason::PortWaiting, why)),
            datapath::PortState::Programmed { .. } => None,
        });
        known.chain(waiting).collect()
    }
}

/// Marks the policies whose rules by DNS name cannot match. That depends on all endpoints, which no incremental compile has.
pub(crate) fn add_resolver_conditions(store: &ObjectStore, kind: Kind, objects: &mut [Object]) {
    let problem = |policy: &Object| {
        policy.spec["egress"]
            .as_array()?
            .iter()
            .find(|rule| rule["to"]["dnsNames"].is_array())?;
        let (domain, name): (Label, Label) = (policy.domain.parse().ok()?, policy.name.parse().ok()?);
        let catalogue = store.views.catalogue([&domain]);
        let contents = catalogue.domain(&domain)?;
        dns_names::problem(&domain, contents, contents.policies.get(&name)?)
    };
    for policy in objects.iter_mut().take_while(|_| kind == Kind::SecurityPolicy) {
        let condition = problem(policy).map(|message| Condition::new(ConditionReason::NoResolver, message));
        policy.status.conditions.extend(condition);
    }
}

#[cfg(test)]
mod tests {
    use membership::hlc::Stamp;

    use super::*;

    #[test]
    fn stamps_are_shown_as_rfc_3339() {
        assert_eq!(
            rfc3339(Stamp {
                millis: 1_700_000_000_250,
                logical: 3
            }),
            "2023-11-14T22:13:20.25Z"
        );
        assert_eq!(
            rfc3339(Stamp {
                millis: u64::MAX,
                logical: 0
            }),
            format!("{} ms", u64::MAX)
        );
    }
}
