//! Issues, lists and revokes the certificates of API users.
//!
//! Each certificate has a `User` record. Revoking deletes those of a name and leaves a `Revoked` record, after which
//! only certificates of that name with a later record are accepted. That covers certificates from earlier releases, and
//! those whose record had not reached the revoking node. A user's latest record outlasts its certificate, and moves into the `Revoked` record, so that the next
//! certificate finds the role.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use membership::hlc::Stamp;
use membership::id::{Label, NodeId, Scope};
use membership::pki::{PkiError, Role, Roots, User, to_pem};
use membership::record::{BATCH_RECORDS_MAX, Body, Key};
use membership::replica::Replica;
use membership::service::{IntentWrite, UserError};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::Instant;

use crate::api::backend::Author;
use crate::api::types::error::ApiError;
use crate::api::types::{UserCertificate, UserInfo, UserRequest, UserRevoked, UserRole};
use crate::context::Context;
use crate::reconcile::views::ViewReader;
use crate::rpc;
use crate::status::unknown::{REVOKED, USER};
use crate::wallclock;

/// The cluster version that has roles and these records.
const SINCE: u16 = 6;
const DOMAINS_MAX: usize = 64;
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Issues a user certificate. This node must hold the CA key.
pub(crate) async fn issue(
    view_reader: &ViewReader,
    author: &Author,
    name: &Label,
    request: &UserRequest,
) -> Result<UserCertificate, ApiError> {
    let records = records(view_reader);
    let mut latest = BTreeMap::from_iter(records.iter().map(|(key, user)| (&user.name, (key, user))));
    let kept = latest.get(name).filter(|_| request.keep_ttl).and_then(|(key, user)| {
        let issued = view_reader.membership.read(|replica| written_at(replica, key))?;
        // Whole minutes, because the record is written a moment after the certificate.
        Some(
            user.not_after
                .as_secs()
                .checked_sub(issued.millis / 1000)?
                .max(1)
                .next_multiple_of(60),
        )
    });
    let life = Duration::from_secs(kept.unwrap_or(request.ttl_s));
    if latest.remove(name).is_none() && request.renew {
        return Err(ApiError::not_found(format!(
            "the user {name} is unknown or revoked; create it with `fabricctl user create {name} --role ROLE`"
        )));
    }
    let previous = last_certificate(view_reader, name).and_then(|it| User::parse(&it).ok());
    let role = role(request, previous.as_ref())?;
    if role.is_some() {
        require_version(view_reader)?;
    }
    let issued = view_reader
        .membership
        .issue_with_role((name, role.as_ref()), &request.request, life);
    let issued = issued.map_err(|error| match error {
        UserError::NotAnchor(anchors) => not_an_anchor(view_reader, &anchors),
        UserError::Invalid(error) => ApiError::bad_request(error.to_string()),
        UserError::Failed(error) => ApiError::internal(error.to_string()),
    })?;
    if require_version(view_reader).is_ok() {
        correct_future_records(view_reader, author, name).await?;
        let expired = records
            .iter()
            .filter(|(_, user)| user.not_after < wallclock::since_epoch())
            .filter(|(key, user)| latest.get(&user.name).is_none_or(|(kept, _)| *kept != key))
            .map(|(key, _)| key.clone())
            .take(BATCH_RECORDS_MAX - 1);
        let mut writes: Vec<_> = expired.map(|key| IntentWrite { key, body: None }).collect();
        writes.push(IntentWrite {
            key: key(&issued.certificate),
            body: Some(Body {
                version: 1,
                bytes: issued.certificate.clone(),
            }),
        });
        view_reader
            .membership
            .write_intent(Scope::System, &view_reader.author(author), writes)
            .await?;
    }
    let roots: Result<String, PkiError> = issued.roots.iter().map(|root| to_pem(root)).collect();
    let failed = |error: PkiError| ApiError::internal(error.to_string());
    let is_admin_by_default = request.role.is_none() && previous.is_none();
    Ok(UserCertificate {
        warnings: Vec::from_iter(is_admin_by_default.then(|| {
            format!(
                "{name} is a new user without a role, and so an admin of all domains; if that is wrong, run `fabricctl \
                 user revoke {name}`, and create the user with --role and --domain"
            )
        })),
        name: name.to_string(),
        not_after: rfc3339(issued.not_after),
        certificate: to_pem(&issued.certificate).map_err(failed)?,
        roots: roots.map_err(failed)?,
    })
}

/// A revocation that was written while a clock was ahead would cover every new certificate, and such a `User` record
/// would remain the latest.
async fn correct_future_records(view_reader: &ViewReader, author: &Author, name: &Label) -> Result<(), ApiError> {
    let (membership, revocation) = (&view_reader.membership, Key::new(REVOKED, name.as_str()));
    let own = records(view_reader).into_iter().filter(|(_, user)| user.name == *name);
    for key in [revocation]
        .into_iter()
        .chain(own.map(|(key, _)| key))
        .collect::<Vec<_>>()
    {
        let record = membership.read(|replica| Some(replica.intent(&Scope::System, &key)?.visible().clone()));
        if let Some(record) = record.filter(|record| record.stamp.is_far_ahead_of(membership.stamp())) {
            let writes = vec![IntentWrite { key, body: record.body }];
            membership
                .write_intent(Scope::System, &view_reader.author(author), writes)
                .await?;
        }
    }
    Ok(())
}

/// The restrictions of the new certificate; `None` for an admin.
fn role(request: &UserRequest, previous: Option<&User>) -> Result<Option<Role>, ApiError> {
    if let Some(user) = previous.filter(|_| request.role.is_none() && request.domains.is_empty()) {
        return Ok(user.role.clone());
    }
    let domains = request.domains.iter().map(|it| {
        it.parse::<Label>()
            .map_err(|error| ApiError::bad_request(error.to_string()))
    });
    match (request.role.unwrap_or(UserRole::Admin), request.domains.len()) {
        (UserRole::Admin, 0) => Ok(None),
        (UserRole::Admin, _) => Err(ApiError::refused(
            "an admin has all domains; choose the role editor or viewer",
        )),
        (UserRole::Monitor, 0) => Ok(Some(Role::MONITOR)),
        (UserRole::Monitor, _) => Err(ApiError::refused("a monitor has no domains; choose the role viewer")),
        (role, 1..=DOMAINS_MAX) => Ok(Some(Role {
            edits: role == UserRole::Editor,
            domains: domains.collect::<Result<_, _>>()?,
        })),
        _ => Err(ApiError::refused(format!(
            "an editor or viewer needs 1 to {DOMAINS_MAX} domains; name them with --domain"
        ))),
    }
}

/// The certificates that the API accepts.
pub(crate) fn list(view_reader: &ViewReader) -> Vec<UserInfo> {
    let cluster = view_reader.membership.cluster();
    let roots = Roots::new(cluster.id, &cluster.roots).ok();
    let is_accepted = |key: &Key| {
        let certificate = certificate(view_reader, key).unwrap_or_default();
        roots
            .as_ref()
            .is_some_and(|roots| roots.check_user(&certificate, wallclock::since_epoch()).is_ok())
    };
    let valid = records(view_reader).into_iter().filter(|(key, _)| is_accepted(key));
    let mut users = Vec::from_iter(valid.map(|(_, it)| {
        let (role, domains) = UserRole::of(it.role.as_ref());
        UserInfo {
            name: it.name.to_string(),
            role,
            domains,
            not_after: rfc3339(it.not_after),
        }
    }));
    users.sort_by(|a, b| (&a.name, &a.not_after).cmp(&(&b.name, &b.not_after)));
    users
}

/// Each user's certificate that is valid for longest.
pub(crate) fn latest(view_reader: &ViewReader) -> BTreeMap<Label, User> {
    let mut users = Vec::from_iter(records(view_reader).into_iter().map(|(_, user)| user));
    users.sort_by_key(|user| user.not_after);
    users.into_iter().map(|user| (user.name.clone(), user)).collect()
}

pub(crate) async fn revoke(context: &Context, author: &Author, name: &Label) -> Result<UserRevoked, ApiError> {
    let (view_reader, mut marks) = (&context.views, Vec::new());
    require_version(view_reader)?;
    let mut writes = vec![IntentWrite {
        key: Key::new(REVOKED, name.as_str()),
        body: Some(Body {
            version: 1,
            bytes: last_certificate(view_reader, name).unwrap_or_default(),
        }),
    }];
    writes.extend(
        records(view_reader)
            .into_iter()
            .filter(|(_, it)| it.name == *name)
            .map(|(key, _)| IntentWrite { key, body: None }),
    );
    for batch in writes.chunks(BATCH_RECORDS_MAX) {
        marks.push(
            view_reader
                .membership
                .write_intent(Scope::System, &view_reader.author(author), batch.to_vec())
                .await?,
        );
    }
    let spread = rpc::confirm(
        context,
        &marks,
        &view_reader.node_names().into_keys().collect(),
        Instant::now() + PROPAGATION_TIMEOUT,
    )
    .await;
    let late = spread
        .pending
        .iter()
        .chain(&spread.unreachable)
        .map(|it| format!("{it} accepts the user until it is reached"));
    let unknown = (writes.len() == 1)
        .then(|| format!("{name} had no listed certificate; check the name with `fabricctl user list`"));
    Ok(UserRevoked {
        name: name.to_string(),
        warnings: late.chain(unknown).collect(),
    })
}

pub(crate) fn is_revoked(view_reader: &ViewReader, name: &Label, certificate: &[u8]) -> bool {
    view_reader.membership.read(|replica| {
        revoked_at(replica, name).is_some_and(|revoked| written_at(replica, &key(certificate)) <= Some(revoked))
    })
}

fn revoked_at(replica: &Replica, name: &Label) -> Option<Stamp> {
    written_at(replica, &Key::new(REVOKED, name.as_str()))
}

/// The timestamp of a record, unless it is deleted.
fn written_at(replica: &Replica, key: &Key) -> Option<Stamp> {
    let record = replica.intent(&Scope::System, key)?.visible();
    record.body.is_some().then_some(record.stamp)
}

fn key(certificate: &[u8]) -> Key {
    Key::new(
        USER,
        &data_encoding::HEXLOWER.encode(&Sha256::digest(certificate)[..24]),
    )
}

/// The recorded certificates that are not revoked, in the order in which they were issued.
fn records(view_reader: &ViewReader) -> Vec<(Key, User)> {
    view_reader.membership.read(|replica| {
        let mut all = Vec::from_iter(replica.intents_of(&Scope::System, USER).map(|(_, it)| it.visible()));
        all.sort_by_key(|record| record.stamp);
        let unrevoked = all.into_iter().filter_map(|record| {
            let user = User::parse(&record.body.as_ref()?.bytes).ok()?;
            (revoked_at(replica, &user.name) < Some(record.stamp)).then(|| (record.key.clone(), user))
        });
        unrevoked.collect()
    })
}

/// The latest certificate of a name, even if it is revoked.
fn last_certificate(view_reader: &ViewReader, name: &Label) -> Option<Bytes> {
    let latest = records(view_reader).into_iter().rfind(|(_, it)| it.name == *name);
    let key = latest.map_or_else(|| Key::new(REVOKED, name.as_str()), |(key, _)| key);
    certificate(view_reader, &key)
}

fn certificate(view_reader: &ViewReader, key: &Key) -> Option<Bytes> {
    view_reader.membership.read(|replica| {
        Some(
            replica
                .intent(&Scope::System, key)?
                .visible()
                .body
                .as_ref()?
                .bytes
                .clone(),
        )
    })
}

fn require_version(view_reader: &ViewReader) -> Result<(), ApiError> {
    let message = || {
        format!("this needs cluster version {SINCE}: upgrade all nodes, then run `fabricctl cluster upgrade --finish`")
    };
    (view_reader.membership.upgrade().agreed >= SINCE)
        .then_some(())
        .ok_or_else(|| ApiError::refused(message()))
}

fn not_an_anchor(view_reader: &ViewReader, anchors: &[NodeId]) -> ApiError {
    super::anchors::needs_anchor(view_reader, "this node does not hold the cluster's CA key", anchors)
}

/// Formats a time since the Unix epoch as RFC 3339.
pub(crate) fn rfc3339(since_epoch: Duration) -> String {
    let seconds = i64::try_from(since_epoch.as_secs()).ok();
    let time = seconds.and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    time.and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_else(|| format!("{} s", since_epoch.as_secs()))
}
