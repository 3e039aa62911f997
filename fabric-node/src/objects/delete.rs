//! Deletes an object and, with `cascade`, its dependants.

use membership::id::{Label, Scope};
use membership::record::{BATCH_RECORDS_MAX, Key};
use membership::service::IntentWrite;
use overlay::admission::{self, DeleteError, hazards};
use overlay::object::Kind;

use super::store::ObjectStore;
use super::version::{self, Guarded};
use super::writer::Reach;
use super::{privilege, read, replicas};
use crate::api::backend::Author;
use crate::api::types::error::{ApiError, Code, Detail};
use crate::api::types::version::Precondition;
use crate::api::types::{Attachment, DeleteQuery, Deleted};
use crate::display::title;

/// Names one object.
pub(crate) struct ObjectRef<'a> {
    pub(crate) kind: Kind,
    pub(crate) domain: &'a Label,
    pub(crate) name: &'a Label,
}

/// Deletes an object if the precondition holds, and waits for the requested number of replicas. A dry run also returns
/// the keys that it would have deleted.
pub(crate) async fn delete(
    store: &ObjectStore,
    author: &Author,
    &ObjectRef { kind, domain, name }: &ObjectRef<'_>,
    ask: DeleteQuery,
    only_if: Option<Precondition>,
) -> Result<(Deleted, Vec<Key>), ApiError> {
    replicas::check(&store.views, ask.replicas)?;
    let scope = Scope::Domain(domain.clone());
    // A cascade may reach shared objects.
    let local_only = ask.dry_run || !ask.cascade && store.is_hosted(&scope, &kind.key(name), None);
    let reach = if local_only { Reach::Local } else { Reach::Domain };
    let (writer, mut guards) = store.lock_domain(author, domain, reach).await?;
    if local_only && !ask.dry_run {
        // The deletion also withdraws the attachment.
        guards.push(store.writes.lock_facts(domain, name).await);
    }
    let catalogue = store.views.catalogue([domain]);
    let gone =
        admission::delete(&catalogue, domain, kind, name, ask.cascade).map_err(|error| refusal(&error, domain))?;
    privilege::check(
        store,
        author,
        gone.iter().map(|(kind, name)| (domain, *kind, name, None)),
    )?;
    let author = store.views.author(author);
    let guarded: Vec<Guarded> = only_if
        .map(|asked| Guarded {
            scope: scope.clone(),
            key: kind.key(name),
            precondition: asked,
            location: Detail {
                object: Some(title(kind, domain, name)),
                ..Detail::default()
            },
        })
        .into_iter()
        .collect();
    let preconditions = version::check(store, &guarded)?;
    let deleted = gone.iter().map(|(kind, name)| title(*kind, domain, name)).collect();
    let endpoints = gone.iter().filter(|(kind, _)| *kind == Kind::Endpoint);
    let endpoints: Vec<&Label> = endpoints.map(|(_, name)| name).collect();
    let cut_off = read::attachments(store, domain, &endpoints);
    let mut warnings = Vec::from_iter(cut_off.iter().map(|(name, at)| warning(domain, name, at)));
    warnings.extend(
        catalogue
            .domain(domain)
            .and_then(|contents| hazards::released_ports(contents, &[], &gone)),
    );
    drop(catalogue);
    let mut answer = Deleted {
        deleted,
        warnings,
        ..Deleted::default()
    };
    if ask.dry_run {
        return Ok((answer, gone.iter().map(|(kind, name)| kind.key(name)).collect()));
    }
    let mut marks = Vec::new();
    // Dependants are deleted first, so that each batch leaves a consistent domain.
    for batch in gone.chunks(BATCH_RECORDS_MAX) {
        let writes = batch
            .iter()
            .map(|(kind, name)| IntentWrite {
                key: kind.key(name),
                body: None,
            })
            .collect();
        // The object itself is in the last batch, but its precondition is checked before every batch.
        let written = writer
            .write(scope.clone(), &author, writes, preconditions.clone())
            .await;
        marks.push(written.map_err(|error| version::write_error(store, error, &guarded))?);
    }
    drop((guards, writer));
    tracing::info!(%author, %domain, %kind, %name, objects = gone.len(), "deleted");
    answer.replicated = replicas::wait(&store.views, &marks, ask.replicas).await;
    Ok((answer, Vec::new()))
}

pub(super) fn warning(domain: &Label, name: &Label, at: &Attachment) -> String {
    let endpoint = title(Kind::Endpoint, domain, name);
    format!(
        "the workload of {endpoint} on {} ({}) loses connectivity",
        at.name, at.binding
    )
}

fn refusal(error: &DeleteError, domain: &Label) -> ApiError {
    match error {
        DeleteError::NotFound { kind, name, .. } => {
            ApiError::not_found(format!("there is no {}", title(*kind, domain, name)))
        }
        DeleteError::Needed { kind, name, dependants } => {
            let detail = |(kind, name): &(Kind, Label)| Detail {
                message: title(*kind, domain, name),
                ..Detail::default()
            };
            let what = title(*kind, domain, name);
            ApiError {
                code: Code::Refused,
                message: format!(
                    "cannot delete {what}: these objects depend on it; delete them first or use --cascade"
                ),
                details: dependants.iter().map(detail).collect(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_found_error_names_only_the_object() {
        let label = |text: &str| text.parse::<Label>().expect("a label");
        for (kind, name, expected) in [
            (Kind::Domain, "red", "there is no Domain red"),
            (Kind::Endpoint, "web-1", "there is no Endpoint red/web-1"),
        ] {
            let absent = DeleteError::NotFound {
                domain: label("red"),
                kind,
                name: label(name),
            };
            let error = refusal(&absent, &label("red"));
            assert_eq!((error.code, error.message.as_str()), (Code::NotFound, expected));
        }
    }

    #[test]
    fn refusal_lists_the_dependants() {
        let label = |text: &str| text.parse::<Label>().expect("a label");
        let dependants = vec![(Kind::Endpoint, label("web-1")), (Kind::Network, label("lan"))];
        let needed = DeleteError::Needed {
            kind: Kind::Domain,
            name: label("red"),
            dependants,
        };
        let error = refusal(&needed, &label("red"));
        assert_eq!(error.code, Code::Refused);
        let listed: Vec<_> = error.details.iter().map(|detail| detail.message.as_str()).collect();
        assert_eq!(listed, ["Endpoint red/web-1", "Network red/lan"]);
        assert!(error.message.starts_with("cannot delete Domain red"), "{error}");
    }
}
