//! What the certificate of an API user says. Who signed it is not looked at here.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{PkiError, leaf};
use crate::id::{ClusterId, Label};

/// The content of a user's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// Who it is.
    pub name: Label,
    /// Whose API it may use.
    pub cluster: ClusterId,
    /// Until when it is good, since 1970-01-01 UTC.
    pub not_after: Duration,
    /// Its restrictions. Without any, the user is an admin.
    pub role: Option<Role>,
}

/// Restricts a user to some domains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Role {
    /// An editor may change them, a viewer only read them.
    pub edits: bool,
    /// The domains.
    pub domains: BTreeSet<Label>,
}

impl User {
    /// Reads a certificate in DER form.
    pub fn parse(der: &[u8]) -> Result<Self, PkiError> {
        let certificate = leaf::read(der)?;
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

/// A restricted user's URI has a form that releases without roles reject, or they would take the user for an admin.
pub(super) fn uri(name: &Label, role: Option<&Role>, cluster: ClusterId) -> String {
    let Some(Role { edits, domains }) = role else {
        return format!("spiffe://{cluster}/user/{name}");
    };
    let domains = Vec::from_iter(domains.iter().map(Label::as_str)).join(".");
    format!(
        "spiffe://{cluster}/{}/{name}/{domains}",
        if *edits { "editor" } else { "viewer" }
    )
}

fn spiffe_id(uri: &str) -> Option<(ClusterId, Label, Option<Role>)> {
    let (cluster, name, role) = match Vec::from_iter(uri.strip_prefix("spiffe://")?.split('/'))[..] {
        [cluster, "user", name] => (cluster, name, None),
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
    Some((cluster.parse().ok()?, name.parse().ok()?, role))
}
