//! Parses API user certificates. The issuer is not checked here.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{PkiError, leaf};
use crate::id::{ClusterId, Label};

/// The content of a user's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The user's name.
    pub name: Label,
    /// The cluster whose API the user may access.
    pub cluster: ClusterId,
    /// The end of validity, since 1970-01-01 UTC.
    pub not_after: Duration,
    /// The user's restrictions. Without any, the user is an admin.
    pub role: Option<Role>,
}

/// Restricts a user to some domains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Role {
    /// True for an editor, who may change the domains; false for a viewer, who may only read them.
    pub edits: bool,
    /// The domains.
    pub domains: BTreeSet<Label>,
}

impl Role {
    /// Reads only metrics and status.
    pub const MONITOR: Self = Self {
        edits: false,
        domains: BTreeSet::new(),
    };
}

impl User {
    /// Reads a certificate in DER form.
    pub fn parse(der: &[u8]) -> Result<Self, PkiError> {
        let certificate = leaf::parse_end_entity(der)?;
        let (cluster, name, role) = spiffe_id(leaf::uri(&certificate)?)
            .ok_or(PkiError::NotUser("its URI is not spiffe://CLUSTER/user/NAME"))?;
        Ok(Self {
            role,
            name,
            cluster,
            not_after: leaf::since_epoch(certificate.validity().not_after.timestamp()),
        })
    }
}

/// Builds a user's URI. Releases without roles reject the restricted form, instead of treating the user as an admin.
pub(super) fn uri(name: &Label, role: Option<&Role>, cluster: ClusterId) -> String {
    let Some(Role { edits, domains }) = role else {
        return format!("spiffe://{cluster}/user/{name}");
    };
    if role == Some(&Role::MONITOR) {
        return format!("spiffe://{cluster}/monitor/{name}");
    }
    let domains = Vec::from_iter(domains.iter().map(Label::as_str)).join(".");
    format!(
        "spiffe://{cluster}/{}/{name}/{domains}",
        if *edits { "editor" } else { "viewer" }
    )
}

fn spiffe_id(uri: &str) -> Option<(ClusterId, Label, Option<Role>)> {
    let (cluster, name, role) = match Vec::from_iter(uri.strip_prefix("spiffe://")?.split('/'))[..] {
        [cluster, "user", name] => (cluster, name, None),
        [cluster, "monitor", name] => (cluster, name, Some(Role::MONITOR)),
        [cluster, role @ ("editor" | "viewer"), name, domains] => {
            let domains = domains.split('.').map(|it| it.parse().ok()).collect::<Option<_>>()?;
            (
                cluster,
                name,
                Some(Role {
                    edits: role == "editor",
                    domains,
                }),
            )
        }
        _ => return None,
    };
    Some((cluster.parse().ok()?, Label::of_user(name).ok()?, role))
}
