//! Checks that a user with the editor role may make a change. This runs before admission, whose errors may reveal other
//! domains.

use std::collections::{BTreeMap, BTreeSet};

use membership::id::{Label, Scope};
use membership::record::{Intent, Key};
use overlay::admission::privilege::{changes_host_routes, needs_admin, protecting_chain, protecting_policy};
use overlay::catalogue::Contents;
use overlay::object::{Kind, Spec};
use overlay::view::fact::{Attachment, Binding, Content as _, FactKind};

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
    let (mut catalogues, empty) = (BTreeMap::new(), Contents::default());
    for (domain, kind, name, new) in changes {
        author.check(domain.as_str(), true)?;
        let catalogue = catalogues
            .entry(domain)
            .or_insert_with(|| store.views.catalogue([domain]));
        let contents = catalogue.domain(domain).unwrap_or(&empty);
        let old = contents.get(kind, name);
        let what = match protecting_chain(contents, kind, name) {
            Some(chain) if old.as_ref() != new => Some(format!("what the protected Chain {chain} uses")),
            _ if kind == Kind::AddressSet && old.as_ref() != new => protecting_policy(contents, name)
                .map(|policy| format!("what the protected SecurityPolicy {policy} uses")),
            _ if new.is_some_and(|new| changes_host_routes(contents, name, new, || host_ports(store, domain))) => {
                Some("the routes that a host gets through its host port".to_owned())
            }
            _ => conflicting_versions(store, domain, kind, name)
                .iter()
                .find_map(|version| needs_admin(contents, Some(version), new))
                .or_else(|| needs_admin(contents, old.as_ref(), new))
                .map(str::to_owned),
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

/// The versions of an object that has concurrent ones. A write replaces them all.
fn conflicting_versions(store: &ObjectStore, domain: &Label, kind: Kind, name: &Label) -> Vec<Spec> {
    store.membership.read(|replica| {
        let siblings = replica.intent(&Scope::Domain(domain.clone()), &kind.key(name));
        let versions = siblings
            .filter(|it| it.all().count() > 1)
            .into_iter()
            .flat_map(|it| it.all());
        versions
            .filter_map(|it| Spec::decode(kind, it.body.as_ref()?).ok())
            .collect()
    })
}

/// The endpoints that hosts have attached as their host ports.
fn host_ports(store: &ObjectStore, domain: &Label) -> BTreeSet<Label> {
    store.membership.read(|replica| {
        let scope = Scope::Domain(domain.clone());
        let attachments = replica.facts(&scope).filter(|it| FactKind::Attachment.matches(&it.key));
        let is_host_port = |body| Attachment::decode(body).is_ok_and(|it| it.binding == Binding::Host);
        let host_ports = attachments.filter(|it| it.body.as_ref().is_some_and(is_host_port));
        host_ports.filter_map(|it| it.key.name.parse().ok()).collect()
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
