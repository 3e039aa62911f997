//! Applies on behalf of an owner, which never change the objects of another.

use membership::id::Label;
use overlay::admission::Outcome;
use overlay::catalogue::Catalogue;
use overlay::manifest::Document;
use overlay::object::Object;

use super::plan::Plan;
use super::request::title;
use crate::api::types::Apply;
use crate::api::types::error::ApiError;

/// Writes the request's owner into its documents, and returns it.
pub(super) fn assign(request: &Apply, documents: &mut [Document]) -> Result<Option<Label>, ApiError> {
    let Some(text) = &request.owner else { return Ok(None) };
    let owner: Label = text
        .parse()
        .map_err(|error| ApiError::bad_request(format!("invalid owner: {error}")))?;
    for document in documents {
        document.object.spec.set_owner(Some(owner.clone()));
    }
    Ok(Some(owner))
}

/// Gives the objects their stored owners. Only a manifest's own `owner`, in an apply without one, replaces that.
pub(super) fn keep_stored(catalogue: &Catalogue, objects: &mut [Object], owner: Option<&Label>) {
    for object in objects.iter_mut().filter(|it| it.spec.owner() == owner) {
        let contents = catalogue.domain(&object.domain);
        if let Some(stored) = contents.and_then(|it| it.owner(object.kind(), &object.name)) {
            object.spec.set_owner(Some(stored.clone()));
        }
    }
}

/// Refuses changes to the objects of other owners. Manifests may list them unchanged, as with a shared Domain.
pub(super) fn check(plans: &[Plan], owner: &Label) -> Result<(), ApiError> {
    let changes = plans.iter().flat_map(|it| &it.changes);
    let mut changed = changes
        .filter(|it| it.outcome != Outcome::Unchanged)
        .map(|it| &it.object);
    match changed.find_map(|it| Some((it, it.spec.owner().filter(|other| *other != owner)?))) {
        None => Ok(()),
        Some((object, other)) => Err(ApiError::refused(format!(
            "{} belongs to owner {other}, so {owner} cannot change it; nothing was changed",
            title(object)
        ))),
    }
}
