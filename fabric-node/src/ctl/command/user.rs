//! The `user` commands. `user create` generates the private key locally and never sends it.

use std::io;
use std::path::Path;

use membership::identity::NodeKey;
use membership::pki::request;
use serde::Serialize;

use crate::api::types::{Object, UserCertificate, UserInfo, UserRequest};
use crate::ctl::args::UserArgs;
use crate::ctl::client::Client;
use crate::ctl::client::identity::{file_problem, write};
use crate::ctl::error::Problem;
use crate::ctl::output::tables::grid;

/// The summary of a created identity file.
#[derive(Debug, Serialize)]
pub(crate) struct Created {
    name: String,
    not_after: String,
    file: String,
}

impl Created {
    /// The human-readable form.
    pub(crate) fn text(&self) -> String {
        let Self { name, not_after, file } = self;
        format!(
            "wrote {file} (user {name}, expires {not_after}); keep it secret\n\
             next: fabricctl --api https://HOST --identity {file} get all"
        )
    }
}

pub(super) fn table(users: &[UserInfo]) -> String {
    let rows = users.iter().map(|it| {
        let domains = if it.domains.is_empty() {
            "*".into()
        } else {
            it.domains.join(", ")
        };
        vec![
            it.name.clone(),
            format!("{:?}", it.role).to_lowercase(),
            domains,
            it.not_after.clone(),
        ]
    });
    grid(&["NAME", "ROLE", "DOMAINS", "EXPIRES"], rows)
}

/// Likely mistakes in the arguments. They are advice, so failed requests are ignored.
pub(super) async fn warnings(client: &Client, args: &UserArgs) -> Vec<String> {
    let (mut warnings, name) = (Vec::new(), args.name.as_str());
    if let Ok(all) = client.get::<Vec<Object>>("/v1/domains").await {
        let unknown = args
            .domains
            .iter()
            .filter(|domain| all.iter().all(|it| it.name != domain.as_str()));
        warnings.extend(unknown.map(|it| format!("there is no domain {it} yet")));
    }
    if client
        .get::<Vec<UserInfo>>("/v1/users")
        .await
        .is_ok_and(|all| all.iter().filter(|it| it.name == name).count() > 1)
    {
        warnings.push(format!(
            "an earlier certificate of {name} stays valid with its role; `user revoke` revokes them all"
        ));
    }
    warnings
}

/// Generates a key, requests its certificate and writes the identity file.
pub(super) async fn create(client: &Client, args: &UserArgs) -> Result<Created, Problem> {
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
    };
    let pem = key.to_pem().map_err(|error| unmade(error.to_string()))?;
    let made: UserCertificate = client.post("/v1/users", &asked).await?;
    save(&args.out, &pem, &made, args.force)?;
    Ok(Created {
        name: made.name,
        not_after: made.not_after,
        file: args.out.display().to_string(),
    })
}

fn save(out: &Path, key: &str, made: &UserCertificate, applied_state: bool) -> Result<(), Problem> {
    write(out, &[key, &made.certificate, &made.roots], applied_state).map_err(|error| file_problem(out, error))
}
