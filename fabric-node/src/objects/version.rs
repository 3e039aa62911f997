//! Object versions and write preconditions.

use membership::id::Scope;
use membership::record::{Body, Digest, Intent, Key};
use membership::replica::{Replica, Siblings};
use membership::service::{ExpectedVersions, WriteError};
use membership::signed::Signed;
use overlay::object::{Kind, age};

use super::read;
use super::store::ObjectStore;
use crate::api::types::error::{ApiError, Code, Detail};
use crate::api::types::version::{Precondition, Version};
use crate::display::rfc3339;
use crate::etcd_store::WriteFailure;

/// The first cluster version in which objects record their age: since when they have held exclusive resources such as a
/// VNI.
const AGE_SINCE: u16 = 2;

/// An object's version: the digest of its record or, during a conflict, a digest over all its records.
pub(crate) fn of(siblings: &Siblings) -> Version {
    let mut digests: Vec<Digest> = siblings.versions().map(Signed::digest).collect();
    digests.sort_unstable();
    match &digests[..] {
        [one] => Version::of(*one),
        several => {
            let parts: Vec<&[u8]> = several.iter().map(|digest| digest.0.as_slice()).collect();
            Version::of(Digest::of(&parts))
        }
    }
}

/// The version of one record.
pub(crate) fn of_record(record: &Signed<Intent>) -> Version {
    Version::of(record.digest())
}

/// An object's current version.
pub(crate) fn current(store: &ObjectStore, scope: &Scope, key: &Key) -> Option<Version> {
    store.membership.read(|replica| replica.intent(scope, key).map(of))
}

/// An object that is about to be written, with the client's precondition.
#[derive(Debug, Clone)]
pub(crate) struct Guarded {
    pub(crate) scope: Scope,
    pub(crate) key: Key,
    pub(crate) precondition: Precondition,
    /// The object's location in the request, for error details.
    pub(crate) location: Detail,
}

/// Checks the preconditions. Returns the versions that were seen, so that the write can be made conditional on them.
pub(crate) fn check(store: &ObjectStore, guarded: &[Guarded]) -> Result<Vec<ExpectedVersions>, ApiError> {
    let (preconditions, wrong) = store.membership.read(|replica| {
        let held: Vec<_> = guarded
            .iter()
            .map(|it| (it, replica.intent(&it.scope, &it.key)))
            .collect();
        let wrong: Vec<Guarded> = held
            .iter()
            .filter(|(it, held)| !holds(&it.precondition, *held))
            .map(|(it, _)| (*it).clone())
            .collect();
        let preconditions =
            |(it, held): (&Guarded, Option<&Siblings>)| ExpectedVersions::unchanged(it.key.clone(), held);
        (held.into_iter().map(preconditions).collect(), wrong)
    });
    match wrong.is_empty() {
        true => Ok(preconditions),
        false => {
            let refusal = precondition_error(store, &wrong);
            let message = format!("{}; nothing was changed", refusal.message);
            Err(ApiError { message, ..refusal })
        }
    }
}

fn holds(asked: &Precondition, held: Option<&Siblings>) -> bool {
    let lives = |siblings: &Siblings| siblings.all().any(|version| version.body.is_some());
    match asked {
        Precondition::Version(versions) => held.is_some_and(|held| versions.contains(&of(held))),
        Precondition::Present => held.is_some_and(|held| held.visible().body.is_some()),
        Precondition::Absent => !held.is_some_and(lives),
    }
}

/// Converts a write error. A change between the check and the write is reported as a failed precondition.
pub(crate) fn write_error(store: &ObjectStore, error: WriteFailure, guarded: &[Guarded]) -> ApiError {
    match &error {
        WriteFailure::Replica(WriteError::Changed(key)) => {
            let wrong: Vec<Guarded> = guarded.iter().filter(|it| it.key == *key).cloned().collect();
            precondition_error(store, &wrong)
        }
        _ => error.into(),
    }
}

/// The error for failed preconditions, with the current state of each object.
fn precondition_error(store: &ObjectStore, wrong: &[Guarded]) -> ApiError {
    ApiError {
        code: Code::PreconditionFailed,
        message: "version conflict: fetch the current version (`fabricctl get … -o yaml`) and repeat the change"
            .to_owned(),
        details: wrong.iter().map(|it| detail(store, it)).collect(),
    }
}

fn detail(store: &ObjectStore, it: &Guarded) -> Detail {
    let message = store.membership.read(|replica| {
        let held = replica.intent(&it.scope, &it.key);
        describe_mismatch(&it.precondition, held)
    });
    let current = match (&it.scope, Kind::of_key(&it.key)) {
        (Scope::Domain(domain), Some((kind, name))) => read::find(store, kind, domain, &name),
        (Scope::Domain(_) | Scope::System, _) => None,
    };
    Detail {
        message,
        current: current.map(Box::new),
        ..it.location.clone()
    }
}

fn describe_mismatch(asked: &Precondition, held: Option<&Siblings>) -> String {
    let Some(held) = held else {
        return format!("it does not exist; expected {asked}");
    };
    let shown = held.visible();
    let what = if shown.body.is_some() { "written" } else { "deleted" };
    let others = match held.all().count() {
        1 => String::new(),
        count => format!(", and {count} versions disagree (`fabricctl conflicts`)"),
    };
    format!(
        "its version is {}, {what} {} by {}{others}; expected {asked}",
        of(held),
        rfc3339(shown.stamp),
        shown.author
    )
}

/// Carries an object's age over from the versions that `body` replaces, once the cluster version supports ages. The age
/// decides between objects that want the same exclusive resource.
pub(crate) fn inherit_age(store: &ObjectStore, scope: &Scope, key: &Key, body: Body) -> Body {
    let Some((kind, _)) = Kind::of_key(key).filter(|_| store.membership.upgrade().agreed >= AGE_SINCE) else {
        return body;
    };
    let replaced = store.membership.read(|replica| replica.intent(scope, key).cloned());
    age::carry_age_forward(replaced.iter().flat_map(Siblings::all), kind, body)
}

/// Whether an object has conflicting versions.
pub(crate) fn has_conflict(replica: &Replica, scope: &Scope, key: &Key) -> bool {
    replica.intent(scope, key).is_some_and(|held| held.all().count() > 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::fixture::Writer;

    #[test]
    fn precondition_on_one_sibling_fails_during_a_conflict() {
        let (mut here, mut there) = (Writer::new(), Writer::new());
        let first = here.write_lan(1, Some("10.0.0.0/24"));
        there.receive(&first);
        let mine = here.write_lan(2, Some("10.0.1.0/24"));
        let theirs = there.write_lan(3, Some("10.0.2.0/24"));
        let asks = |version: Version| Precondition::Version(vec![version]);
        let alone = here.lan();
        assert_eq!(of(&alone), of_record(&mine));
        assert!(holds(&asks(of_record(&mine)), Some(&alone)));
        assert!(!holds(&asks(of_record(&first)), Some(&alone)));

        here.receive(&theirs);
        there.receive(&mine);
        let both = here.lan();
        assert_eq!(of(&both), of(&there.lan()), "the version is the same on every node");
        for one in [&first, &mine, &theirs] {
            assert!(!holds(&asks(of_record(one)), Some(&both)));
        }
        assert!(holds(&asks(of(&both)), Some(&both)) && holds(&Precondition::Present, Some(&both)));
        let message = describe_mismatch(&asks(of_record(&mine)), Some(&both));
        assert!(
            message.contains("2 versions disagree") && message.contains(&of(&both).to_string()),
            "{message}"
        );

        let settled = here.write_lan(4, Some("10.0.1.0/24"));
        assert_eq!(of(&here.lan()), of_record(&settled));
        assert!(!holds(&asks(of(&both)), Some(&here.lan())));
    }

    #[test]
    fn deleted_object_is_absent_unless_a_sibling_exists() {
        let (mut here, mut there) = (Writer::new(), Writer::new());
        assert!(holds(&Precondition::Absent, None) && !holds(&Precondition::Present, None));
        let first = here.write_lan(1, Some("10.0.0.0/24"));
        assert!(!holds(&Precondition::Absent, Some(&here.lan())));
        there.receive(&first);
        let change = there.write_lan(2, Some("10.0.1.0/24"));
        let deletion = here.write_lan(3, None);
        let gone = here.lan();
        assert!(holds(&Precondition::Absent, Some(&gone)) && !holds(&Precondition::Present, Some(&gone)));
        assert!(holds(&Precondition::Version(vec![of_record(&deletion)]), Some(&gone)));
        assert!(
            describe_mismatch(&Precondition::Present, Some(&gone))
                .contains("deleted 1970-01-01T00:00:00.003Z by alice@h1")
        );
        here.receive(&change);
        assert!(
            !holds(&Precondition::Absent, Some(&here.lan())),
            "a concurrent update keeps the object present"
        );
    }
}
