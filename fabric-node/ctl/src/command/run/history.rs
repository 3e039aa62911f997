//! `history`, `rollback` and `conflicts`.

use std::io::Write;

use fabric_client::types::changes::{Conflicts, History, Resolve, Resolved, Rollback, RolledBack};
use fabric_client::types::moment::Moment;
use overlay::object::Kind;

use super::{Session, object_path};
use crate::args::{ConflictsArgs, ConflictsCommand, HistoryArgs, NamedArgs, ResolveArgs, RollbackArgs};
use crate::error::Problem;
use crate::output::changes;

impl<O: Write, E: Write> Session<'_, O, E> {
    pub(super) async fn history(&mut self, args: HistoryArgs) -> Result<(), Problem> {
        let domain = match (args.domain, args.kind, &args.name) {
            (Some(domain), Some(Kind::Domain), Some(name)) if domain != *name => return Err(Problem::OtherDomain),
            (Some(domain), _, _) => domain,
            (None, Some(Kind::Domain), Some(name)) => name.clone(),
            (None, _, _) => return Err(Problem::NoDomain),
        };
        let mut path = format!("/v1/domains/{domain}/history?limit={}", args.limit);
        if let Some(kind) = args.kind {
            path += &format!("&kind={kind}");
        }
        if let Some(name) = args.name {
            path += &format!("&name={name}");
        }
        let mut answer: History = self.client.get(&path).await?;
        let first_older = args.since.and_then(|since| {
            answer.entries.iter().position(|entry| match &since {
                Moment::Version(version) => entry.version == *version,
                since => entry
                    .stamp
                    .parse()
                    .is_ok_and(|written: Moment| written.time() <= since.time()),
            })
        });
        if let Some(count) = first_older {
            answer.entries.truncate(count);
            answer.more = false;
        }
        self.show(&answer, changes::history)
    }

    pub(super) async fn conflicts(&mut self, args: ConflictsArgs) -> Result<(), Problem> {
        let Some(ConflictsCommand::Resolve(args)) = args.command else {
            let of = args.domain.map(|domain| format!("?domain={domain}"));
            let answer: Conflicts = self
                .client
                .get(&format!("/v1/conflicts{}", of.unwrap_or_default()))
                .await?;
            return self.show(&answer, changes::conflicts);
        };
        let ResolveArgs {
            kind,
            name,
            domain,
            take,
            only_if,
        } = args;
        let path = format!("{}/resolve", object_path(&NamedArgs { kind, name, domain })?);
        let answer: Resolved = self.client.post_if(&path, &Resolve { take }, only_if.as_ref()).await?;
        self.show(&answer, changes::resolved)
    }

    pub(super) async fn rollback(&mut self, RollbackArgs { domain, to, dry_run }: RollbackArgs) -> Result<(), Problem> {
        let request = Rollback {
            to: to.to_string(),
            dry_run,
        };
        let answer: RolledBack = self
            .client
            .post(&format!("/v1/domains/{domain}/rollback"), &request)
            .await?;
        self.show(&answer, changes::rolled_back)?;
        self.warn(&answer.warnings)
    }
}
