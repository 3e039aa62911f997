//! Checks that a user with the editor role may make a change. This runs before admission, whose errors may reveal other
//! domains.

use membership::id::Label;
use membership::record::{Intent, Key};
use overlay::admission::privilege::needs_admin;
use overlay::catalogue::{Catalogue, Contents};
use overlay::object::{Kind, Spec};

use super::store::ObjectStore;
use crate::api::backend::Author;
use crate::api::types::error::{ApiError, Code};
use crate::display::title;

/// Each change is a domain, a kind, a name, and the new spec unless it is a deletion.
pub(super) fn check<'a>(
    store: &ObjectStore,
    author: &Author,
    changes: impl IntoIterator<Item = (&'a Label, Kind, &'a Label, Option<&'a Spec>)>,
) -> Result<(), ApiError> {
    let Author::Restricted(..) = author else { return Ok(()) };
    let (catalogue, empty) = (store.views.with_catalogue(Catalogue::clone), Contents::default());
    for (domain, kind, name, new) in changes {
        author.check(domain.as_str(), true)?;
        let contents = catalogue.domain(domain).unwrap_or(&empty);
        if let Some(what) = needs_admin(contents, contents.get(kind, name).as_ref(), new) {
            let message = format!(
                "{}: only an admin may change {what}; nothing was changed",
                title(kind, domain, name)
            );
            return Err(ApiError::new(Code::Forbidden, message));
        }
    }
    Ok(())
}

/// Checks the rewrite of a stored version. One that cannot be decoded is left for admission to refuse.
pub(super) fn check_record(
    store: &ObjectStore,
    author: &Author,
    domain: &Label,
    key: &Key,
    version: Option<&Intent>,
) -> Result<(), ApiError> {
    let Some((kind, name)) = Kind::of_key(key) else {
        return Ok(());
    };
    let spec = version.and_then(|it| Spec::decode(kind, it.body.as_ref()?).ok());
    check(store, author, [(domain, kind, &name, spec.as_ref())])
}
