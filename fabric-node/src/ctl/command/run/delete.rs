//! `delete` of several objects. Each is one request, so an error leaves the rest.

use std::collections::BTreeSet;
use std::io::Write;

use overlay::manifest;

use super::{Session, dry_run, enough, object_path, replicas};
use crate::api::types::Deleted;
use crate::api::types::error::{ApiError, Code};
use crate::ctl::args::{DeleteArgs, DeleteManyArgs, NamedArgs};
use crate::ctl::command::files;
use crate::ctl::error::Problem;
use crate::ctl::output::tables;

impl<O: Write, E: Write> Session<'_, O, E> {
    pub(super) async fn delete(&mut self, args: DeleteArgs) -> Result<(), Problem> {
        let DeleteArgs {
            object: NamedArgs { kind, name, domain },
            cascade,
            dry_run,
            replicas,
            only_if,
        } = args;
        self.delete_many(DeleteManyArgs {
            kind: Some(kind),
            names: vec![name],
            domain,
            files: Vec::new(),
            recursive: false,
            cascade,
            dry_run,
            replicas,
            only_if,
        })
        .await
    }

    pub(super) async fn delete_many(&mut self, args: DeleteManyArgs) -> Result<(), Problem> {
        let mut all = Deleted::default();
        let result = self.delete_each(&args, &mut all).await;
        if result.is_ok() || !all.deleted.is_empty() {
            self.show(&all, |it| {
                if args.dry_run {
                    dry_run(&tables::deleted(it))
                } else {
                    tables::deleted(it)
                }
            })?;
            self.warn(&all.warnings)?;
        }
        result
    }

    async fn delete_each(&self, args: &DeleteManyArgs, all: &mut Deleted) -> Result<(), Problem> {
        let (mut gone, preview) = (BTreeSet::new(), if args.dry_run { "&dry_run=true" } else { "" });
        for object in objects(args)? {
            let path = object_path(&object)?;
            let send = async |cascade: bool| {
                let path = format!("{path}?cascade={cascade}{}{preview}", replicas('&', args.replicas));
                self.client.delete_if::<Deleted>(&path, args.only_if.as_ref()).await
            };
            let answer = match send(args.cascade).await {
                Err(Problem::Api(error)) if error.code == Code::NotFound && args.kind.is_none() => continue,
                // A real run would have deleted these dependants already.
                Err(Problem::Api(mut error)) if args.dry_run => {
                    error.details.retain(|it| !gone.contains(&it.message));
                    if !error.details.is_empty() {
                        return Err(error.into());
                    }
                    send(true).await?
                }
                answer => answer?,
            };
            all.deleted
                .extend(answer.deleted.into_iter().filter(|it| gone.insert(it.clone())));
            all.warnings
                .extend(answer.warnings.into_iter().filter(|it| gone.insert(it.clone())));
            all.replicated = answer.replicated;
            enough(if args.dry_run { 0 } else { args.replicas }, answer.replicated)?;
        }
        Ok(())
    }
}

/// In deletion order.
fn objects(args: &DeleteManyArgs) -> Result<Vec<NamedArgs>, Problem> {
    let named = args.names.iter().filter_map(|name| {
        Some(NamedArgs {
            kind: args.kind?,
            name: name.clone(),
            domain: args.domain.clone(),
        })
    });
    let mut objects = Vec::from_iter(named);
    for file in files::read(&args.files, args.recursive)? {
        let documents = manifest::parse(&file.source, &file.text)
            .map_err(|errors| ApiError::new(Code::InvalidManifest, errors[0].to_string()))?;
        objects.extend(documents.into_iter().map(|it| NamedArgs {
            kind: it.object.kind(),
            name: it.object.name,
            domain: Some(it.object.domain),
        }));
    }
    objects.sort_by_key(|it| it.kind.info().deletion_order);
    Ok(objects)
}
