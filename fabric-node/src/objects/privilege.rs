//! Checks that a user with the editor role may make a change. This runs before admission, whose errors may reveal other
//! domains.

use membership::id::{Label, Scope};
use membership::record::{Intent, Key};
use overlay::admission::privilege::{needs_admin, protecting_chain};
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
        let old = contents.get(kind, name);
        let what = match protecting_chain(contents, kind, name) {
            Some(chain) if old.as_ref() != new => Some(format!("what the protected Chain {chain} uses")),
            _ if has_protected_conflict(store, domain, kind, name) => Some("protected objects".to_owned()),
            _ => needs_admin(contents, old.as_ref(), new).map(str::to_owned),
        };
        if let Some(what) = what {
            let message = format!(
                "{}: only an admin may change {what}; nothing was changed",
                title(kind, domain, name)
            );
            return Err(ApiError::new(Code::Forbidden, message));
        }
    }
    Ok(())
}

/// Whether an object has concurrent versions of which one is protected. Any write would replace that version.
fn has_protected_conflict(store: &ObjectStore, domain: &Label, kind: Kind, name: &Label) -> bool {
    store.membership.read(|replica| {
        let versions = replica.intent(&Scope::Domain(domain.clone()), &kind.key(name));
        versions.is_some_and(|it| it.all().count() > 1 && it.all().any(is_protected))
    })
}

/// Whether a stored version is a protected policy or chain.
pub(super) fn is_protected(version: &Intent) -> bool {
    let spec = Kind::of_key(&version.key).zip(version.body.as_ref());
    spec.is_some_and(|((kind, _), body)| Spec::decode(kind, body).is_ok_and(|it| it.is_protected()))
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
