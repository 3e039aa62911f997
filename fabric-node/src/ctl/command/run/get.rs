//! `get` and `node list`.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use overlay::object::endpoint::Labels;
use serde::{Deserialize as _, Serialize};

use super::{Session, list_path, object_path};
use crate::api::types::error::Code;
use crate::api::types::{Object, Peer, PeerState, Status};
use crate::ctl::args::{ListArgs, NamedArgs, Output};
use crate::ctl::error::Problem;
use crate::ctl::output::{show, tables};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct Node {
    name: String,
    id: String,
    state: PeerState,
    addresses: Vec<String>,
}

impl<O: Write, E: Write> Session<'_, O, E> {
    pub(super) async fn get(&mut self, args: ListArgs) -> Result<(), Problem> {
        let mut objects = self.fetch(&args).await?;
        self.print(&args, &objects)?;
        if !args.watch {
            return Ok(());
        }
        let key = |it: &Object| format!("{} {}", it.kind, name(it));
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            let mut before: BTreeMap<_, _> = objects.into_iter().map(|it| (key(&it), it)).collect();
            objects = match self.fetch(&args).await {
                Err(Problem::Api(error)) if error.code == Code::NotFound => Vec::new(),
                other => other?,
            };
            let changed: Vec<_> = objects
                .iter()
                .filter(|it| before.remove(&key(it)).as_ref() != Some(it))
                .cloned()
                .collect();
            if !changed.is_empty() {
                self.print(&args, &changed)?;
            }
            before
                .keys()
                .try_for_each(|it| writeln!(self.err, "{it} was deleted or no longer matches"))?;
        }
    }

    async fn fetch(&self, args: &ListArgs) -> Result<Vec<Object>, Problem> {
        let mut objects = Vec::new();
        for &kind in &args.kinds {
            for name in args.name.iter().chain(&args.more_names) {
                let path = object_path(&NamedArgs {
                    kind,
                    name: name.clone(),
                    domain: args.domain.clone(),
                })?;
                objects.push(self.client.get(&format!("{path}?programmed=false")).await?);
            }
            if args.name.is_none() {
                objects.extend(
                    self.client
                        .get::<Vec<Object>>(&list_path(kind, args.domain.as_ref()))
                        .await?,
                );
            }
        }
        if let Some(selector) = &args.selector {
            objects.retain(|it| {
                it.kind == "Endpoint" && selector.selects(&Labels::deserialize(&it.spec["labels"]).unwrap_or_default())
            });
        }
        Ok(objects)
    }

    fn print(&mut self, args: &ListArgs, objects: &[Object]) -> Result<(), Problem> {
        let wide = self.output == Output::Wide;
        match (self.output, objects) {
            (Output::Yaml, _) => show::documents(self.out, objects),
            (Output::Name, _) => self.show(&(), |()| objects.iter().map(|it| name(it) + "\n").collect()),
            (_, [one]) if args.name.is_some() => self.show(one, |_| tables::objects(objects, wide)),
            _ if args.kinds.len() == 1 => self.show(&objects, |it| tables::objects(it, wide)),
            _ => self.show(&objects, |it| {
                it.chunk_by(|a, b| a.kind == b.kind)
                    .map(|it| tables::section(&it[0].kind, &tables::objects(it, wide)))
                    .collect()
            }),
        }
    }

    pub(super) async fn nodes(&mut self) -> Result<(), Problem> {
        let (own, peers) = (
            self.client.get::<Status>("/v1/status").await?.node,
            self.client.get::<Vec<Peer>>("/v1/peers").await?,
        );
        let mut nodes = vec![Node {
            name: own.name,
            id: own.id,
            state: PeerState::Live,
            addresses: own.addresses,
        }];
        nodes.extend(peers.into_iter().map(|it| Node {
            name: it.name,
            id: it.id,
            state: it.state,
            addresses: it.addresses,
        }));
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let row = |it: &Node| {
            vec![
                it.name.clone(),
                it.id.clone(),
                tables::state(it.state).into(),
                it.addresses.join(", "),
            ]
        };
        self.show(&nodes, |it| {
            tables::grid(&["NAME", "ID", "STATE", "ADDRESSES"], it.iter().map(row))
        })
    }
}

fn name(object: &Object) -> String {
    if object.kind == "Domain" {
        object.name.clone()
    } else {
        format!("{}/{}", object.domain, object.name)
    }
}
