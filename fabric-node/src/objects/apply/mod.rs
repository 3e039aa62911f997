//! Parses, admits and writes manifests. All validation happens before the first write.

mod bindings;
mod floating;
mod owner;
mod plan;
mod request;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use membership::id::{Label, NodeId};
use membership::record::{BATCH_RECORDS_MAX, Body, Key};
use membership::service::Mark;
use overlay::admission::{Change, Outcome, admit};
use overlay::catalogue::Catalogue;
use overlay::manifest::Document;
use overlay::object::{NetworkSpec, Object, Spec};
use serde_json::json;
use tokio::time::Instant;

use self::plan::{Plan, Pruned};
use super::store::ObjectStore;
use super::writer::ObjectWriter;
use super::{privilege, replicas, version};
use crate::api::backend::Author;
use crate::api::disconnect::unless_client_leaves;
use crate::api::types::error::ApiError;
use crate::api::types::version::{Precondition, Version};
use crate::api::types::{Action, Applied, AppliedObject, Apply, Programmed};
use crate::display::title;
use crate::etcd_store::Resource;
use crate::rpc;
use crate::write_lock::{Guard, Item};

/// Timeout for all nodes to apply the change, if the request sets `wait`.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// What a dry run would have written to domains that may have traffic.
type DryRunWrites = Vec<(Label, BTreeMap<Key, Option<Body>>)>;

/// Applies manifests, and returns once `replicas` other nodes have the objects on disk.
pub(crate) async fn apply(
    store: &ObjectStore,
    author: &Author,
    mut request: Apply,
    only_if: Option<Precondition>,
    replicas: usize,
) -> Result<(Applied, DryRunWrites), ApiError> {
    // A removed node refuses even a no-op, because its copy of the objects may be out of date.
    store.membership.check_member()?;
    let mut documents = request::parse(&request)?;
    request.objects = Vec::new();
    let owner = owner::assign(&request, &mut documents)?;
    let asked = request::preconditions(&documents, only_if)?;
    let located = |error| request::with_field_lines(error, &request.manifests);
    request::check_cluster_version(store, &documents).map_err(located)?;
    replicas::check(&store.views, replicas)?;
    documents
        .iter()
        .try_for_each(|it| author.check(it.object.domain.as_str(), true))?;
    let writer = writer(store, &documents, &request).await?;
    let planned = unless_client_leaves(plan(store, author, &documents, &request, owner.as_ref())).await?;
    let (mut plans, locks) = planned.map_err(located)?;
    request.manifests = Vec::new();
    let guarded = write::guarded(&plans, &documents, asked);
    let expected = version::check(store, &guarded)?;
    let warnings = plans
        .iter()
        .flat_map(|it| it.warnings(store).into_iter().chain(it.prefix_warnings(&documents)))
        // This names the endpoints of other domains.
        .chain(match author {
            Author::Restricted(..) => Vec::new(),
            _ => bindings::shared_interfaces(store, &plans),
        })
        .collect();
    drop(documents);
    if request.dry_run {
        let changed = plans.iter_mut().filter(|it| {
            (request.since.is_some() && it.before().spec.is_some() || !it.before().endpoints.is_empty())
                && it.order.batches.iter().any(|it| !it.is_empty())
        });
        let writes = changed
            .map(|it| (it.domain.clone(), it.order.batches.drain(..).flatten().collect()))
            .collect();
        return Ok((
            Applied {
                warnings,
                ..report(store, plans, true)
            },
            writes,
        ));
    }
    let marks = write::write(
        (store, &writer),
        &store.views.author(author),
        &mut plans,
        (&guarded, expected),
        request.progress_id,
    )
    .await;
    store.progress.set(request.progress_id, None);
    let (marks, mut applied) = (
        marks?,
        Applied {
            warnings,
            ..report(store, plans, false)
        },
    );
    drop((locks, writer));
    applied.replicated = unless_client_leaves(replicas::wait(&store.views, &marks, replicas)).await?;
    if request.wait {
        let programmed = applied
            .programmed
            .insert(unless_client_leaves(wait(store, &marks)).await?);
        if !programmed.unreachable.is_empty() {
            applied.warnings.push(format!(
                "not reached: {}; they apply it when they are back",
                programmed.unreachable.join(", ")
            ));
        }
    }
    Ok((applied, DryRunWrites::new()))
}

async fn writer<'a>(
    store: &'a ObjectStore,
    documents: &[Document],
    request: &Apply,
) -> Result<ObjectWriter<'a>, ApiError> {
    let is_hosted = |it: &Object| store.is_hosted(&it.scope(), &it.key(), Some(&it.spec));
    if request.dry_run || matches!(documents, [only] if !request.prune && is_hosted(&only.object)) {
        return Ok(store.local_writer());
    }
    let mut resources = BTreeSet::from_iter(documents.iter().map(|it| Resource::Domain(it.object.domain.clone())));
    if documents.iter().any(is_cluster_wide) {
        resources.insert(Resource::VnisAndExternalAddresses);
    }
    store.writer(resources).await
}

/// Whether the object may conflict with one of another domain.
fn is_cluster_wide(document: &Document) -> bool {
    matches!(
        document.object.spec,
        Spec::Gateway(_) | Spec::Network(NetworkSpec { vni: Some(_), .. })
    )
}

fn domains(documents: &[Document]) -> BTreeSet<&Label> {
    documents.iter().map(|document| &document.object.domain).collect()
}

/// Returns the plans, and the locks that keep them valid.
async fn plan(
    store: &ObjectStore,
    author: &Author,
    documents: &[Document],
    request: &Apply,
    owner: Option<&Label>,
) -> Result<(Vec<Plan>, Vec<Guard>), ApiError> {
    let objects = documents.iter().map(|document| &document.object);
    // What an editor or an owner may do depends on the stored objects, so they must not change meanwhile.
    let is_simple = !(request.dry_run
        || request.prune
        || owner.is_some()
        || documents.len() > BATCH_RECORDS_MAX
        || matches!(author, Author::Restricted(..))
        || objects.clone().any(floating::lacks_address));
    let reaches_others = documents.iter().any(is_cluster_wide);
    let domains = Vec::from_iter(domains(documents));
    if is_simple
        && !reaches_others
        && let [domain] = domains[..]
    {
        let objects = Vec::from_iter(objects.cloned());
        if let Some((guard, verdicts)) = store
            .writes
            .try_shared(domain, &objects, || store.views.catalogue([domain]))
            .await
        {
            return Ok((plan::plans(store, verdicts, Pruned::new(), documents)?, vec![guard]));
        }
    }
    let mut guards = Vec::new();
    for domain in if request.dry_run { &[] } else { &domains[..] } {
        guards.push(store.writes.lock_domain(domain).await);
    }
    if is_simple && reaches_others {
        guards.push(store.writes.lock(Item::VnisAndExternalAddresses).await);
    }
    let (mut contested, mut has_waited) = (BTreeSet::new(), false);
    loop {
        let plans = plan_on_snapshot(store, author, documents, request.prune, owner, &contested)?;
        let planned = if request.dry_run { &[] } else { &plans[..] };
        let held = floating::claim_addresses(store, planned, documents).await;
        if held.is_empty() {
            return Ok((plans, guards));
        }
        // Only contested addresses are left.
        if held.is_subset(&contested) {
            if std::mem::replace(&mut has_waited, true) {
                floating::check_abandoned(store, &plans)?;
                return Ok((plans, guards));
            }
            tokio::time::sleep(floating::RIVAL_DELAY).await;
        }
        contested.extend(held);
    }
}

/// Plans the writes against a snapshot of the stored objects. If another domain takes a VNI or an external address
/// meanwhile, the conflict is resolved like concurrent writes on two nodes.
fn plan_on_snapshot(
    store: &ObjectStore,
    author: &Author,
    documents: &[Document],
    prune: bool,
    owner: Option<&Label>,
    contested: &BTreeSet<IpAddr>,
) -> Result<Vec<Plan>, ApiError> {
    let mut catalogue = store.views.catalogue(domains(documents));
    catalogue.contested.clone_from(contested);
    catalogue.may_isolate = owner.is_some() && !matches!(author, Author::Restricted(..));
    let mut objects = Vec::from_iter(documents.iter().map(|it| it.object.clone()));
    owner::keep_stored(&catalogue, &mut objects, owner);
    if let Author::Restricted(..) = author {
        inherit_quotas(&catalogue, &mut objects);
    }
    let pruned = if prune {
        plan::prune(&mut catalogue, author, &objects, owner)?
    } else {
        Pruned::new()
    };
    let deletions = pruned
        .iter()
        .flat_map(|(domain, all)| all.iter().map(move |(kind, name)| (domain, *kind, name, None)));
    privilege::check(
        store,
        author,
        objects
            .iter()
            .map(|it| (&it.domain, it.kind(), &it.name, Some(&it.spec)))
            .chain(deletions),
    )?;
    let verdicts = admit(&catalogue, &objects);
    drop(objects);
    let plans = plan::plans(store, verdicts, pruned, documents)?;
    owner.map_or(Ok(()), |owner| owner::check(&plans, owner))?;
    Ok(plans)
}

/// A tenant's manifest need not repeat the quota that the admin has set.
fn inherit_quotas(catalogue: &Catalogue, objects: &mut [Object]) {
    for object in objects {
        if let Spec::Domain(spec) = &mut object.spec
            && spec.quota == Default::default()
            && let Some(stored) = catalogue.domain(&object.domain).and_then(|it| it.spec.as_ref())
        {
            spec.quota = stored.quota;
        }
    }
}

fn report(store: &ObjectStore, plans: Vec<Plan>, with_specs: bool) -> Applied {
    let mut changes: Vec<_> = plans
        .iter()
        .flat_map(|plan| plan.changes.iter().map(move |it| (plan, it)))
        .collect();
    changes.sort_by_key(|(_, it)| it.index);
    let objects = changes
        .into_iter()
        .map(|(plan, change @ Change { object, .. })| AppliedObject {
            before: with_specs
                .then(|| plan.before().get(object.kind(), &object.name))
                .flatten()
                .map(|it| json!(it)),
            after: with_specs.then(|| json!(object.spec)),
            ..applied_object(change, version::current(store, &object.scope(), &object.key()))
        });
    let pruned = plans
        .iter()
        .flat_map(|it| it.pruned.iter().map(|(kind, name)| title(*kind, &it.domain, name)));
    Applied {
        objects: objects.collect(),
        pruned: pruned.collect(),
        ..Applied::default()
    }
}

fn applied_object(change: &Change, version: Option<Version>) -> AppliedObject {
    AppliedObject {
        kind: change.object.kind().to_string(),
        domain: change.object.domain.to_string(),
        name: change.object.name.to_string(),
        action: match change.outcome {
            Outcome::Created => Action::Created,
            Outcome::Configured => Action::Configured,
            Outcome::Unchanged => Action::Unchanged,
        },
        version,
        before: None,
        after: None,
    }
}

/// Waits for all nodes, because each stores every domain and may be the next to attach one of its endpoints.
async fn wait(store: &ObjectStore, marks: &[Mark]) -> Programmed {
    let nodes: BTreeSet<NodeId> = store.membership.members().into_iter().map(|member| member.id).collect();
    rpc::confirm(&store.context, marks, &nodes, Instant::now() + WAIT_TIMEOUT).await
}
