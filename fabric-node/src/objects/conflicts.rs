//! Lists and resolves conflicting versions, and lists discarded writes of removed nodes.

use std::collections::BTreeMap;

use membership::id::{Label, NodeId, Scope};
use membership::record::{Intent, Key};
use membership::replica::Siblings;
use membership::service::{IntentWrite, InvalidatedWrite};
use membership::signed::Signed;
use overlay::admission::{self, DeleteError, admit};
use overlay::object::{Kind, Object, Spec};
use serde_json::Value;

use super::history::spec;
use super::privilege;
use super::store::ObjectStore;
use super::version::{self, Guarded};
use super::writer::Reach;
use crate::api::backend::Author;
use crate::api::types::changes::{Conflict, ConflictVersion, Conflicts, Resolved, VoidVersion};
use crate::api::types::error::{ApiError, Code, Detail};
use crate::api::types::version::{Precondition, Version};
use crate::display::{node_names, rfc3339, title};

/// Limit on the differing fields that are listed for one version.
const DIFFERS_MAX: usize = 32;

/// Lists the conflicts and the invalidated writes of removed nodes, in one domain or in all.
pub(crate) async fn list(store: &ObjectStore, domain: Option<&Label>) -> Result<Conflicts, ApiError> {
    let invalidated = store.membership.invalidated_writes().await;
    let invalidated =
        invalidated.map_err(|error| ApiError::internal(format!("the store could not be read: {error}")))?;
    Ok(Conflicts {
        conflicts: conflicts(store, domain),
        void: invalidated
            .iter()
            .filter_map(|invalidated| void_version(invalidated, domain))
            .collect(),
    })
}

/// Converts an invalidated write for the API, if it matches the domain filter.
fn void_version(invalidated: &InvalidatedWrite, domain: Option<&Label>) -> Option<VoidVersion> {
    let intent = invalidated.record.value();
    let Scope::Domain(of) = &intent.scope else { return None };
    if domain.is_some_and(|domain| domain != of) {
        return None;
    }
    let node = intent.dot.writer.to_string();
    Some(VoidVersion {
        domain: of.to_string(),
        // Kinds that this release does not know are listed too, so that no lost write is hidden.
        kind: intent.key.kind.to_string(),
        name: intent.key.name.to_string(),
        version: version::of_record(&invalidated.record),
        stamp: rfc3339(intent.stamp),
        author: intent.author.to_string(),
        node_name: invalidated
            .writer
            .as_ref()
            .map_or_else(|| node.clone(), ToString::to_string),
        node,
        deleted: intent.body.is_none(),
        spec: spec(intent),
    })
}

fn conflicts(store: &ObjectStore, domain: Option<&Label>) -> Vec<Conflict> {
    let names = store.views.node_names();
    store.membership.read(|replica| {
        let mut found = Vec::new();
        for scope in replica.scopes() {
            let Scope::Domain(of) = scope else { continue };
            if domain.is_some_and(|domain| domain != of) {
                continue;
            }
            let disagree = replica.intents(scope).filter(|(_, held)| held.all().count() > 1);
            found.extend(disagree.filter_map(|(key, held)| conflict(of, key, held, &names)));
        }
        found
    })
}

fn conflict(domain: &Label, key: &Key, held: &Siblings, names: &BTreeMap<NodeId, Label>) -> Option<Conflict> {
    let (kind, name) = Kind::of_key(key)?;
    let shown = spec(held.visible());
    Some(Conflict {
        domain: domain.to_string(),
        kind: kind.to_string(),
        name: name.to_string(),
        version: version::of(held),
        in_force: conflict_effect(kind).to_owned(),
        versions: held
            .versions()
            .map(|record| conflict_version(record, shown.as_ref(), names))
            .collect(),
    })
}

/// Describes what takes effect while an object of this kind has conflicting versions.
fn conflict_effect(kind: Kind) -> &'static str {
    match kind {
        Kind::SecurityPolicy => "denies what any version denies, and allows only what all allow",
        Kind::Domain => "the shown version, with default policy deny if any version has it",
        _ => "the shown version",
    }
}

fn conflict_version(
    record: &Signed<Intent>,
    shown: Option<&Value>,
    names: &BTreeMap<NodeId, Label>,
) -> ConflictVersion {
    let intent = record.value();
    let spec = spec(intent);
    let differs = match (shown, &spec) {
        (Some(shown), Some(spec)) => differing_fields(shown, spec),
        (None, _) | (_, None) => Vec::new(),
    };
    ConflictVersion {
        version: version::of_record(record),
        stamp: rfc3339(intent.stamp),
        author: intent.author.to_string(),
        node: intent.dot.writer.to_string(),
        node_name: node_names(&[intent.dot.writer], names).concat(),
        deleted: intent.body.is_none(),
        differs,
        spec,
    }
}

/// The fields in which two objects differ, as `spec.subnets`; lists count as one field.
fn differing_fields(a: &Value, b: &Value) -> Vec<String> {
    let mut found = Vec::new();
    collect_differences("spec", Some(a), Some(b), &mut found);
    found.truncate(DIFFERS_MAX);
    found
}

fn collect_differences(path: &str, a: Option<&Value>, b: Option<&Value>, found: &mut Vec<String>) {
    match (a, b) {
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            let only_b = b.keys().filter(|key| !a.contains_key(*key));
            for key in a.keys().chain(only_b) {
                collect_differences(&format!("{path}.{key}"), a.get(key), b.get(key), found);
            }
        }
        (a, b) if a == b => {}
        _ => found.push(path.to_owned()),
    }
}

/// Resolves a conflict by writing one version again, so that it supersedes all of them.
pub(crate) async fn resolve(
    store: &ObjectStore,
    author: &Author,
    (kind, domain, name): (Kind, &Label, &Label),
    take: Version,
    only_if: Option<Precondition>,
) -> Result<Resolved, ApiError> {
    let (scope, key) = (Scope::Domain(domain.clone()), kind.key(name));
    let (writer, _guard) = store.lock_domain(author, domain, Reach::Cluster).await?;
    let held = store.membership.read(|replica| replica.intent(&scope, &key).cloned());
    let held = held.ok_or_else(|| {
        let what = title(kind, domain, name);
        ApiError::not_found(format!(
            "there is no {what}; `fabricctl conflicts` lists unresolved conflicts"
        ))
    })?;
    if held.all().count() == 1 {
        let what = title(kind, domain, name);
        return Err(ApiError::refused(format!(
            "{what} has no conflict: its version is {}",
            version::of(&held)
        )));
    }
    let taken = held.versions().find(|record| version::of_record(record) == take);
    let taken = taken
        .ok_or_else(|| no_such_version(&title(kind, domain, name), &held, &take))?
        .value();
    privilege::check_record(store, author, domain, &key, Some(taken))?;
    check_admission(store, (kind, domain, name), taken)?;
    let asked = only_if.unwrap_or_else(|| Precondition::Version(vec![version::of(&held)]));
    let guarded = [Guarded {
        scope: scope.clone(),
        key: key.clone(),
        precondition: asked,
        location: Detail {
            object: Some(title(kind, domain, name)),
            ..Detail::default()
        },
    }];
    let preconditions = version::check(store, &guarded)?;
    let body = taken
        .body
        .clone()
        .map(|body| version::inherit_age(store, &scope, &key, body));
    let author = store.views.author(author);
    let deleted = body.is_none();
    let written = writer
        .write(scope, &author, vec![IntentWrite { key, body }], preconditions)
        .await;
    written.map_err(|error| version::write_error(store, error, &guarded))?;
    tracing::info!(%author, %domain, %kind, %name, %take, "a conflict was resolved");
    Ok(Resolved {
        domain: domain.to_string(),
        kind: kind.to_string(),
        name: name.to_string(),
        deleted,
        took: take,
    })
}

fn no_such_version(what: &str, held: &Siblings, take: &Version) -> ApiError {
    let versions: Vec<String> = held
        .versions()
        .map(|record| version::of_record(record).to_string())
        .collect();
    ApiError::not_found(format!(
        "{take} is not one of the conflicting versions of {what}; they are {}",
        versions.join(", ")
    ))
}

/// Checks that the chosen version passes admission against the other objects.
fn check_admission(
    store: &ObjectStore,
    (kind, domain, name): (Kind, &Label, &Label),
    taken: &Intent,
) -> Result<(), ApiError> {
    let what = title(kind, domain, name);
    let catalogue = store.views.catalogue([domain]);
    let details: Vec<Detail> = match &taken.body {
        None => match admission::delete(&catalogue, domain, kind, name, false) {
            Ok(_) | Err(DeleteError::NotFound { .. }) => Vec::new(),
            Err(DeleteError::Needed { dependants, .. }) => dependants
                .iter()
                .map(|(kind, name)| Detail {
                    object: Some(title(*kind, domain, name)),
                    message: "depends on it".to_owned(),
                    ..Detail::default()
                })
                .collect(),
        },
        Some(body) => {
            let unreadable = |_| ApiError::refused(format!("this release cannot read that version of {what}"));
            let spec = Spec::decode(kind, body).map_err(unreadable)?;
            let (domain, name) = (domain.clone(), name.clone());
            let verdicts = admit(&catalogue, &[Object { domain, name, spec }]);
            let refusals = verdicts.into_values().filter_map(Result::err).flatten();
            refusals
                .map(|refusal| Detail {
                    object: Some(what.clone()),
                    field: Some(refusal.path.clone()).filter(|path| !path.is_empty()),
                    message: refusal.rule.to_string(),
                    ..Detail::default()
                })
                .collect()
        }
    };
    if details.is_empty() {
        return Ok(());
    }
    Err(ApiError {
        code: Code::Refused,
        message: format!("that version of {what} is incompatible with the other objects; nothing was changed"),
        details,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn differing_fields_are_listed() {
        let a = json!({"mtu": 1400, "subnets": ["10.0.0.0/24"], "gone": 1, "in": {"same": 1, "other": 1}});
        let b = json!({"mtu": 1400, "subnets": ["10.0.1.0/24"], "come": 1, "in": {"same": 1, "other": 2}});
        let mut found = differing_fields(&a, &b);
        found.sort();
        assert_eq!(found, ["spec.come", "spec.gone", "spec.in.other", "spec.subnets"]);
        assert!(differing_fields(&a, &a).is_empty());
    }
}
