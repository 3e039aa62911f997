//! The `delete` command. Each object needs its own request, so several objects are first checked in a dry run.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use fabric_client::types::Deleted;
use fabric_client::types::error::{ApiError, Code};
use fabric_client::types::observe::{Flow, Flows};
use fabric_client::types::version::{NotAVersion, Precondition};
use overlay::admission::DeletionOrder;
use overlay::manifest;
use overlay::object::{Kind, Object};

use super::{Session, check_replicas, dry_run, object_path, replicas_parameter};
use crate::args::{DeleteArgs, DeleteManyArgs, ListArgs, NamedArgs};
use crate::command::files;
use crate::error::Problem;
use crate::output::{observe, tables};

/// A dry run lists cut connections for at most this many objects, since each costs a scan on every host.
const PREVIEWED_MAX: usize = 32;

/// An object, and the version that it must have.
type Target = (NamedArgs, Option<Precondition>);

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
            selector: None,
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

    pub(super) async fn delete_many(&mut self, mut args: DeleteManyArgs) -> Result<(), Problem> {
        if args.selector.is_some() {
            if args.kind != Some(Kind::Endpoint) {
                return Err(Problem::Usage("only endpoints have labels".into()));
            }
            let selection = ListArgs {
                kinds: [Kind::Endpoint].into(),
                domain: Some(args.domain.clone().ok_or(Problem::NoDomain)?),
                selector: args.selector.clone(),
                ..ListArgs::default()
            };
            args.names = self
                .fetch(&selection)
                .await?
                .iter()
                .flat_map(|object| object.name.parse())
                .collect();
        }
        let (objects, mut all) = (objects(&args)?, Deleted::default());
        if !args.dry_run && objects.len() > 1 {
            let mut preview = Deleted::default();
            self.delete_each(&args, &objects, true, &mut preview).await?;
        }
        let result = self.delete_each(&args, &objects, args.dry_run, &mut all).await;
        if result.is_ok() || !all.deleted.is_empty() {
            self.show(&all, |it| {
                if args.dry_run {
                    dry_run(&tables::deleted(it)) + &it.cut.as_ref().map(observe::cut).unwrap_or_default()
                } else {
                    tables::deleted(it)
                }
            })?;
            if let Some(cut) = &all.cut {
                self.warn(&observe::gaps(&cut.coverage, cut.more))?;
            }
            if args.dry_run && objects.len() > PREVIEWED_MAX {
                all.warnings.push(format!(
                    "cut connections are not listed for more than {PREVIEWED_MAX} objects"
                ));
            }
            if all.deleted.is_empty() {
                all.warnings.push("none of these objects exists".into());
            }
            self.warn(&all.warnings)?;
        }
        result
    }

    async fn delete_each(
        &self,
        args: &DeleteManyArgs,
        objects: &[Target],
        dry_run: bool,
        all: &mut Deleted,
    ) -> Result<(), Problem> {
        let preview = match (dry_run, args.dry_run && objects.len() <= PREVIEWED_MAX) {
            (false, _) => "",
            (true, false) => "&dry_run=true",
            (true, true) => "&dry_run=true&connections=true",
        };
        let mut gone = BTreeSet::new();
        for (object, version) in objects {
            let path = object_path(object)?;
            let send = async |cascade: bool| {
                let path = format!(
                    "{path}?cascade={cascade}{}{preview}",
                    replicas_parameter('&', args.replicas)
                );
                Ok::<Deleted, Problem>(self.client.delete_if(&path, version.as_ref()).await?)
            };
            let answer = match send(args.cascade).await {
                Err(Problem::Api(error))
                    if error.code == Code::NotFound && (args.kind.is_none() || args.selector.is_some()) =>
                {
                    continue;
                }
                // A real run would have deleted these dependants already.
                Err(Problem::Api(mut error)) if dry_run && error.code == Code::Refused => {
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
            if let Some(cut) = answer.cut {
                merge(all.cut.get_or_insert_default(), cut);
            }
            all.replicated = answer.replicated;
            check_replicas(if dry_run { 0 } else { args.replicas }, answer.replicated)?;
        }
        Ok(())
    }
}

/// Adds the connections that `all` lacks.
fn merge(all: &mut Flows, mut more: Flows) {
    let ends = |it: &Flow| {
        let [from, to] = [&it.source, &it.destination].map(|end| (end.address, end.port));
        (it.domain.clone(), it.protocol.clone(), from, to)
    };
    let known = BTreeSet::from_iter(all.flows.iter().map(ends));
    all.flows
        .extend(more.flows.into_iter().filter(|it| !known.contains(&ends(it))));
    all.more |= more.more;
    all.coverage.partial |= more.coverage.partial;
    all.coverage.unreachable.append(&mut more.coverage.unreachable);
}

/// The objects named in the arguments and manifests, in deletion order.
fn objects(args: &DeleteManyArgs) -> Result<Vec<Target>, Problem> {
    let named = args.names.iter().filter_map(|name| {
        let object = NamedArgs {
            kind: args.kind?,
            name: name.clone(),
            domain: args.domain.clone(),
        };
        Some((object, args.only_if.clone()))
    });
    let (mut objects, mut specs) = (Vec::from_iter(named), BTreeMap::<_, Vec<_>>::new());
    for file in files::read(&args.files, args.recursive)? {
        let documents = manifest::parse(&file.source, &file.text)
            .map_err(|errors| ApiError::new(Code::InvalidManifest, errors[0].to_string()))?;
        for document in documents {
            let version = document.version.as_deref().map(str::parse).transpose();
            let version = version.map_err(|error: NotAVersion| {
                ApiError::new(Code::InvalidManifest, format!("{}: {error}", file.source))
            })?;
            let object = NamedArgs {
                kind: document.object.kind(),
                name: document.object.name.clone(),
                domain: Some(document.object.domain.clone()),
            };
            specs.entry(object.domain.clone()).or_default().push(document.object);
            objects.push((object, version.map(|it| Precondition::Version(vec![it]))));
        }
    }
    let order_of = |objects: &[Object]| DeletionOrder::of(objects.iter().map(|object| (&object.name, &object.spec)));
    let orders = BTreeMap::from_iter(specs.iter().map(|(domain, objects)| (domain, order_of(objects))));
    objects.sort_by_cached_key(|(object, _)| {
        orders.get(&object.domain).map(|order| match args.cascade {
            true => order.cascading_rank(object.kind, &object.name),
            false => order.rank(object.kind, &object.name),
        })
    });
    Ok(objects)
}
