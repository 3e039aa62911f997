//! Restores a domain's objects to a past time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use membership::id::{Label, NodeId};
use membership::record::{BATCH_RECORDS_MAX, Intent, Key};
use membership::service::{ExpectedVersions, IntentWrite, Mark, WriteError};
use overlay::admission::privilege::protected_objects;
use overlay::admission::{self, Outcome, admit, order};
use overlay::catalogue::{Catalogue, Contents};
use overlay::object::{Kind, Object, Spec};
use overlay::view::View;

use super::history::{self, Change, Changes, display_name, scope};
use super::store::ObjectStore;
use super::writer::{ObjectWriter, Reach};
use super::{privilege, version};
use crate::api::backend::Author;
use crate::api::types::changes::{RolledBack, RolledBackObject, Written};
use crate::api::types::error::{ApiError, Code, Detail};
use crate::api::types::moment::Moment;
use crate::blocking::blocking;
use crate::display::{node_names, rfc3339, title};
use crate::endpoint::local::LocalEndpoints;
use crate::endpoint::reinstate;
use crate::etcd_store::WriteFailure;

/// Restores a domain's objects to their state at `to`.
pub(crate) async fn rollback(
    store: &ObjectStore,
    endpoints: &Arc<LocalEndpoints>,
    author: &Author,
    domain: &Label,
    to: &Moment,
    dry_run: bool,
) -> Result<RolledBack, ApiError> {
    let reach = if dry_run { Reach::Local } else { Reach::Cluster };
    let (writer, guards) = store.lock_domain(author, domain, reach).await?;
    let mut changes = history::changes(&store.views, domain, to).await?;
    skip_containers(&mut changes.changes);
    if let Author::Restricted(..) = author {
        skip_protected(store, domain, &mut changes.changes);
    }
    for change in &changes.changes {
        privilege::check_record(
            store,
            author,
            domain,
            &change.key,
            change.then.as_ref().map(|it| it.value()),
        )?;
    }
    let mut obstacles = unknown_versions(domain, &changes);
    let (view, names) = (blocking(|| store.views.read(domain).view), store.views.node_names());
    obstacles.extend(attached_endpoints(view.as_ref(), &names, domain, &changes));
    if obstacles.is_empty() {
        obstacles = blocking(|| admission_errors(store.views.catalogue([domain]), domain, &changes));
    }
    if !obstacles.is_empty() {
        let message = format!("domain {domain} cannot be rolled back; nothing was changed");
        return Err(ApiError {
            code: Code::Refused,
            message,
            details: obstacles,
        });
    }
    let mut done = RolledBack {
        warnings: Vec::new(),
        domain: domain.to_string(),
        to: rfc3339(changes.at),
        dry_run,
        objects: changes.changes.iter().map(rolled_back_object).collect(),
    };
    if dry_run {
        return Ok(done);
    }
    let deletions = reinstate::first_deletions(endpoints, domain, changes.at).await;
    let reinstates = deletions
        .keys()
        .any(|key| matches!(Kind::of_key(key), Some((Kind::Endpoint, _))));
    let (author, mut marks) = (store.views.author(author), Vec::new());
    for batch in batches(&store.views.catalogue([domain]), domain, &changes.changes) {
        marks.push(write((store, &writer), &author, domain, batch, &changes.changes).await?);
    }
    drop((guards, writer));
    tracing::info!(%author, %domain, to = %done.to, objects = done.objects.len(), "rolled back");
    if reinstates {
        done.warnings = reinstate::on_all_hosts(endpoints, domain, changes.at, &marks).await;
    }
    Ok(done)
}

/// One batch if the changes fit, and otherwise the batches of an equivalent apply.
fn batches(catalogue: &Catalogue, domain: &Label, changes: &[Change]) -> Vec<Vec<order::Write>> {
    let (mut restored, mut deleted, mut last) = (Vec::new(), Vec::new(), Vec::new());
    for (index, Change { key, then, .. }) in changes.iter().enumerate() {
        let body = then.as_ref().and_then(|then| then.value().body.clone());
        // The fence of an interrupted attempt must stay until the end.
        let known = Kind::of_key(key).filter(|(_, name)| name.as_str() != order::FENCE);
        match (known, body) {
            (Some(object), None) => deleted.push(object),
            (Some((kind, name)), Some(body)) if let Ok(spec) = Spec::decode(kind, &body) => {
                let object = Object {
                    domain: domain.clone(),
                    name,
                    spec,
                };
                restored.push(admission::Change {
                    index,
                    object,
                    outcome: Outcome::Configured,
                });
            }
            (_, body) => last.push((key.clone(), body)),
        }
    }
    let mut batches = order::batches(
        catalogue.domain(domain).unwrap_or(&Contents::default()),
        &restored,
        &deleted,
    )
    .batches;
    batches.extend(last.chunks(BATCH_RECORDS_MAX).map(<[_]>::to_vec));
    batches
}

/// Container runtimes own their endpoints, so a rollback neither restores nor deletes them, unless it deletes their
/// network. The hosts recreate those of running containers.
fn skip_containers(changes: &mut Vec<Change>) {
    let deleted: BTreeSet<Key> = changes
        .iter()
        .filter(|it| it.then.is_none())
        .map(|it| it.key.clone())
        .collect();
    let network = |intent: &Intent| match Spec::decode(Kind::of_key(&intent.key)?.0, intent.body.as_ref()?) {
        Ok(Spec::Endpoint(spec)) if spec.container.is_some() => Some(Kind::Network.key(&spec.network)),
        _ => None,
    };
    changes.retain(
        |change| match change.now.as_ref().and_then(|now| network(now.visible())) {
            Some(network) => deleted.contains(&network),
            None => change.then.as_ref().and_then(|then| network(then.value())).is_none(),
        },
    );
}

/// An editor's rollback leaves what is or was protected as it is.
fn skip_protected(store: &ObjectStore, domain: &Label, changes: &mut Vec<Change>) {
    let protected = store
        .views
        .catalogue([domain])
        .domain(domain)
        .map(protected_objects)
        .unwrap_or_default();
    changes.retain(|change| {
        Kind::of_key(&change.key).is_none_or(|object| !protected.contains(&object))
            && change
                .then
                .as_ref()
                .is_none_or(|it| !privilege::is_protected(it.value()))
    });
}

async fn write(
    (store, writer): (&ObjectStore, &ObjectWriter<'_>),
    author: &str,
    domain: &Label,
    batch: Vec<order::Write>,
    changes: &[Change],
) -> Result<Mark, ApiError> {
    let (mut writes, mut preconditions) = (Vec::new(), Vec::new());
    for (key, body) in batch {
        if let Ok(index) = changes.binary_search_by_key(&&key, |change| &change.key)
            && &*key.name != order::FENCE
        {
            preconditions.push(ExpectedVersions::unchanged(key.clone(), changes[index].now.as_ref()));
        }
        let body = body.map(|body| version::inherit_age(store, &scope(domain), &key, body));
        writes.push(IntentWrite { key, body });
    }
    let written = writer.write(scope(domain), author, writes, preconditions).await;
    written.map_err(|error| match error {
        WriteFailure::Replica(WriteError::Changed(key)) => ApiError::try_again(format!(
            "{} was changed concurrently; check with --dry-run, then repeat the rollback to the same time or version",
            display_name(domain, &key)
        )),
        other => other.into(),
    })
}

fn obstacle(domain: &Label, key: &Key, message: impl Into<String>) -> Detail {
    Detail {
        object: Some(display_name(domain, key)),
        message: message.into(),
        ..Detail::default()
    }
}

fn unknown_versions(domain: &Label, changes: &Changes) -> Vec<Detail> {
    let why = "its earlier version is not known on this node: it was replaced while this node was offline, or has expired from \
     the history; try another node, or a later time";
    changes.unknown.iter().map(|key| obstacle(domain, key, why)).collect()
}

/// Error details for attached endpoints that the rollback would delete.
fn attached_endpoints(
    view: Option<&View>,
    names: &BTreeMap<NodeId, Label>,
    domain: &Label,
    changes: &Changes,
) -> Vec<Detail> {
    let gone = changes.changes.iter().filter(|change| change.then.is_none());
    let attached = gone.filter_map(|change| {
        let (Kind::Endpoint, name) = Kind::of_key(&change.key)? else {
            return None;
        };
        let (node, _) = view?.endpoints.get(&name)?.attachment.as_ref()?;
        let host = node_names(&[*node], names).concat();
        let why = format!(
            "it did not exist then, and is attached on {host}: `fabricctl endpoint detach {domain}/{name}` there first, or delete the endpoint"
        );
        Some(obstacle(domain, &change.key, why))
    });
    attached.collect()
}

/// Runs admission on the rolled-back domain against the current state of the other domains, and returns the refusals.
fn admission_errors(mut catalogue: Catalogue, domain: &Label, changes: &Changes) -> Vec<Detail> {
    let (mut objects, mut wrong) = (Vec::new(), Vec::new());
    for change in &changes.changes {
        if let (None, Some((kind, name))) = (&change.then, Kind::of_key(&change.key)) {
            catalogue.remove(domain, kind, &name);
        }
    }
    let then = changes.changes.iter().filter_map(|change| change.then.as_ref());
    for version in then.chain(&changes.same) {
        let intent = version.value();
        let known = Kind::of_key(&intent.key).zip(intent.body.as_ref());
        let object = known.and_then(|((kind, name), body)| {
            let spec = Spec::decode(kind, body).ok()?;
            let domain = domain.clone();
            Some(Object { domain, name, spec })
        });
        match object {
            Some(object) => objects.push(object),
            None => {
                let why = "this release cannot read it: roll back on a node with the release that wrote it";
                wrong.push(obstacle(domain, &intent.key, why));
            }
        }
    }
    let refusals = admit(&catalogue, &objects)
        .into_values()
        .filter_map(Result::err)
        .flatten();
    wrong.extend(refusals.map(|refusal| {
        let object = objects.get(refusal.index);
        Detail {
            object: object.map(|object| title(object.kind(), domain, &object.name)),
            field: Some(refusal.path.clone()).filter(|path| !path.is_empty()),
            message: refusal.rule.to_string(),
            ..Detail::default()
        }
    }));
    wrong
}

fn rolled_back_object(change: &Change) -> RolledBackObject {
    let is_there = change.now.as_ref().is_some_and(|now| now.visible().body.is_some());
    RolledBackObject {
        kind: change.key.kind.to_string(),
        name: change.key.name.to_string(),
        action: match (&change.then, is_there) {
            (None, _) => Written::Deleted,
            (Some(_), true) => Written::Configured,
            (Some(_), false) => Written::Created,
        },
        as_of: change.then.as_ref().map(version::of_record),
    }
}

#[cfg(test)]
mod tests {
    use membership::hlc::Stamp;
    use membership::signed::Signed;

    use super::*;
    use crate::sim::fixture::{Writer, lan};

    fn label(text: &str) -> Label {
        text.parse().expect("a label")
    }

    fn object(text: &str) -> Object {
        overlay::manifest::parse("test", text)
            .expect("a valid manifest")
            .remove(0)
            .object
    }

    /// A change of the network `lan` from `then` to the writer's current version.
    fn changes(then: Option<Signed<Intent>>, now: &Writer) -> Changes {
        let change = Change {
            key: lan(),
            then,
            now: Some(now.lan()),
        };
        Changes {
            at: Stamp::default(),
            changes: vec![change],
            same: Vec::new(),
            unknown: [Kind::Router.key(&label("core"))].into(),
        }
    }

    #[test]
    fn admission_failure_blocks_rollback() {
        let mut writer = Writer::new();
        let then = writer.write_lan(1, Some("10.0.0.0/24"));
        writer.write_lan(2, None);
        let changes = changes(Some(then), &writer);
        let mut catalogue = Catalogue::default();
        catalogue.insert(object("{kind: Domain, name: red}"), Stamp::default());
        assert_eq!(admission_errors(catalogue.clone(), &label("red"), &changes), []);
        catalogue.insert(object("{kind: Domain, name: blue}"), Stamp::default());
        let taken = "{kind: Network, domain: blue, name: lan, spec: {subnets: [10.9.0.0/24], vni: 7}}";
        catalogue.insert(object(taken), Stamp::default());
        let wrong = admission_errors(catalogue, &label("red"), &changes);
        let [detail] = &wrong[..] else { panic!("{wrong:?}") };
        assert_eq!(detail.object.as_deref(), Some("Network red/lan"));
        assert!(detail.message.contains("belongs to network blue/lan"), "{detail:?}");
        let unknown = unknown_versions(&label("red"), &changes);
        assert_eq!(unknown[0].object.as_deref(), Some("Router red/core"));
        let rolled_back = rolled_back_object(&changes.changes[0]);
        assert_eq!(
            (rolled_back.action, rolled_back.as_of.is_some()),
            (Written::Created, true)
        );
    }

    #[test]
    fn objects_to_be_deleted_do_not_conflict() {
        let mut writer = Writer::new();
        writer.write_lan(1, Some("10.0.0.0/24"));
        let mut catalogue = Catalogue::default();
        catalogue.insert(object("{kind: Domain, name: red}"), Stamp::default());
        let there = "{kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 7}}";
        catalogue.insert(object(there), Stamp::default());
        let mut other = changes(None, &writer);
        let mut elsewhere = Writer::new();
        let old = elsewhere.write_lan(1, Some("10.0.0.0/24"));
        // The same subnet and VNI had another name at the rollback time.
        let mut renamed = old.value().clone();
        renamed.key = Kind::Network.key(&label("old"));
        other.same.push(elsewhere.sign(renamed));
        assert_eq!(admission_errors(catalogue.clone(), &label("red"), &other), []);
        other.changes.clear();
        assert!(
            !admission_errors(catalogue, &label("red"), &other).is_empty(),
            "the networks conflict if both exist"
        );
        assert_eq!(
            rolled_back_object(&changes(None, &writer).changes[0]).action,
            Written::Deleted
        );
    }
}
