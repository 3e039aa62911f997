//! The `user` commands. The private key is generated locally and never sent.

use std::io;
use std::path::Path;

use fabric_client::Client;
use fabric_client::types::{Object, UserCertificate, UserInfo, UserRequest, UserRole};
use membership::identity::NodeKey;
use membership::pki::{User, request};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Serialize;

use super::pem_file::{file_problem, write};
use crate::args::UserArgs;
use crate::error::Problem;
use crate::output::tables::grid;

/// The summary of a created identity file.
#[derive(Debug, Serialize)]
pub(crate) struct Created {
    #[serde(flatten)]
    user: UserInfo,
    file: String,
    #[serde(skip)]
    pub(super) warnings: Vec<String>,
}

impl Created {
    /// The human-readable form.
    pub(crate) fn text(&self) -> String {
        let (UserInfo { name, not_after, .. }, file) = (&self.user, &self.file);
        let rights = rights(self.user.role, &self.user.domains);
        let next = if self.user.role == UserRole::Monitor {
            "status"
        } else {
            "get all"
        };
        format!(
            "wrote {file} (user {name}, {rights}, expires {not_after}); keep it secret\n\
             next: fabricctl --api https://HOST --identity {file} {next}"
        )
    }
}

pub(super) fn rights(role: UserRole, domains: &[String]) -> String {
    match role {
        UserRole::Admin => "admin of all domains".to_owned(),
        UserRole::Monitor => role.to_string(),
        UserRole::Editor | UserRole::Viewer => format!("{role} of {}", domains.join(", ")),
    }
}

pub(super) fn table(users: &[UserInfo]) -> String {
    let rows = users.iter().map(|it| {
        let domains = if it.role == UserRole::Admin {
            "*".into()
        } else {
            it.domains.join(", ")
        };
        vec![it.name.clone(), it.role.to_string(), domains, it.not_after.clone()]
    });
    grid(&["NAME", "ROLE", "DOMAINS", "EXPIRES"], rows)
}

/// Likely mistakes in the arguments. They are advice, so failed requests are ignored.
async fn warnings(client: &Client, args: &UserArgs, user: &UserInfo) -> Vec<String> {
    let (mut warnings, name) = (Vec::new(), args.name.as_str());
    if let Ok(all) = client.get::<Vec<Object>>("/v1/domains").await {
        let unknown = args
            .domains
            .iter()
            .filter(|domain| all.iter().all(|it| it.name != domain.as_str()));
        warnings.extend(unknown.map(|it| format!("there is no domain {it} yet")));
    }
    let has_other_role = |it: &UserInfo| it.name == name && (it.role, &it.domains) != (user.role, &user.domains);
    if client
        .get::<Vec<UserInfo>>("/v1/users")
        .await
        .is_ok_and(|all| all.iter().any(has_other_role))
    {
        warnings.push(format!(
            "an earlier certificate of {name} stays valid with its role; `user revoke` revokes them all"
        ));
    }
    warnings
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Issue {
    Create,
    Renew { keep_ttl: bool },
}

/// Generates a key, requests its certificate and writes the identity file.
pub(super) async fn create(client: &Client, mut args: UserArgs, issue: Issue) -> Result<Created, Problem> {
    if args.out == Path::new("NAME.pem") {
        args.out = format!("{}.pem", args.name).into();
    }
    if !args.force && args.out.symlink_metadata().is_ok() {
        return Err(file_problem(&args.out, io::ErrorKind::AlreadyExists.into()));
    }
    let unmade = |why: String| Problem::File {
        path: args.out.clone(),
        message: why,
    };
    let key = NodeKey::generate();
    let asked = UserRequest {
        name: args.name.to_string(),
        request: request::make(&key, &args.name).map_err(|error| unmade(error.to_string()))?,
        ttl_s: args.ttl.as_secs(),
        role: args.role,
        domains: args.domains.iter().map(ToString::to_string).collect(),
        renew: issue != Issue::Create,
        keep_ttl: issue == Issue::Renew { keep_ttl: true },
    };
    let pem = key.to_pem().map_err(|error| unmade(error.to_string()))?;
    let made: UserCertificate = client.post("/v1/users", &asked).await?;
    write(&args.out, &[&pem, &made.certificate, &made.roots], args.force).map_err(|it| file_problem(&args.out, it))?;
    let certificate =
        CertificateDer::from_pem_slice(made.certificate.as_bytes()).map_err(|it| unmade(it.to_string()))?;
    let issued = User::parse(&certificate).map_err(|error| unmade(error.to_string()))?;
    let (role, domains) = UserRole::of(issued.role.as_ref());
    let user = UserInfo {
        name: made.name,
        role,
        domains,
        not_after: made.not_after,
    };
    Ok(Created {
        warnings: [made.warnings, warnings(client, &args, &user).await].concat(),
        user,
        file: args.out.display().to_string(),
    })
}
