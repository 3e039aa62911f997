//! `get`, `describe` and `node list`.

use std::collections::BTreeMap;
use std::io::Write;

use fabric_client::types::error::ApiError;
use fabric_client::types::nodes::NodeSummary;
use fabric_client::types::watch::{WatchEvent, WatchQuery};
use fabric_client::types::{Object, PeerState};
use overlay::object::Kind;
use overlay::object::endpoint::Labels;
use overlay::object::policy::Selector;
use serde::{Deserialize as _, Serialize};

use super::{Session, list_path, object_path};
use crate::args::{ListArgs, NamedArgs, Output};
use crate::error::Problem;
use crate::output::{export, fleet, show, tables};

/// The kind's position in the arguments, the domain and the name: the order of the output.
type ObjectKey = (Option<usize>, String, String);
type Objects = BTreeMap<ObjectKey, Object>;

#[derive(Serialize)]
struct Node {
    name: String,
    id: String,
    state: PeerState,
    addresses: Vec<String>,
}

impl<O: Write, E: Write> Session<'_, O, E> {
    pub(super) async fn get(&mut self, args: ListArgs) -> Result<(), Problem> {
        // Only an admin may list the nodes.
        if let Some(host) = &args.host
            && let (Ok(status), Ok(peers)) = tokio::join!(self.client.status(), self.client.peers())
            && !peers
                .iter()
                .flat_map(|peer| [&peer.name, &peer.id])
                .chain([&status.node.name, &status.node.id])
                .any(|node| node == host)
        {
            return Err(unknown_node(host));
        }
        // A watch also starts with this, so that a wrong name or domain is an error.
        let objects = self.fetch(&args).await?;
        if !args.watch {
            return self.print(&args, &objects);
        }
        drop(objects);
        self.watch(&args).await
    }

    async fn watch(&mut self, args: &ListArgs) -> Result<(), Problem> {
        let kinds = Vec::from_iter(args.kinds.iter().map(ToString::to_string));
        let mut watch = self.client.watch(WatchQuery {
            kinds: Some(kinds.join(",")),
            domain: args.domain.as_ref().map(ToString::to_string),
            seconds: None,
        });
        let key = |kind: &str, domain, name| (kinds.iter().position(|known| known == kind), domain, name);
        // The printed objects, once there has been output.
        let mut shown = None;
        loop {
            let batch = watch.next().await?.into_iter().filter_map(|event| match event {
                WatchEvent::Added { object } | WatchEvent::Modified { object } => {
                    let key = key(&object.kind, object.domain.clone(), object.name.clone());
                    Some((key, is_selected(args, &object).then_some(object)))
                }
                WatchEvent::Deleted { kind, domain, name } => Some((key(&kind, domain, name), None)),
                WatchEvent::Synced => None,
            });
            self.print_changes(args, batch.collect(), &mut shown)?;
        }
    }

    fn print_changes(
        &mut self,
        args: &ListArgs,
        batch: BTreeMap<ObjectKey, Option<Object>>,
        shown: &mut Option<Objects>,
    ) -> Result<(), Problem> {
        let (is_first, shown, mut changed) = (shown.is_none(), shown.get_or_insert_default(), Vec::new());
        for (key, object) in batch {
            if let Some(object) = object {
                if shown.insert(key, object.clone()).as_ref() != Some(&object) {
                    changed.push(object);
                }
            } else if let Some(gone) = shown.remove(&key) {
                writeln!(
                    self.err,
                    "{} {} was deleted or no longer matches",
                    gone.kind,
                    name(&gone)
                )?;
            }
        }
        match is_first || !changed.is_empty() {
            true => self.print(args, &changed),
            false => Ok(()),
        }
    }

    pub(super) async fn fetch(&self, args: &ListArgs) -> Result<Vec<Object>, Problem> {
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
        objects.retain(|it| is_selected(args, it));
        Ok(objects)
    }

    fn print(&mut self, args: &ListArgs, objects: &[Object]) -> Result<(), Problem> {
        let wide = self.output == Output::Wide;
        match (self.output, objects) {
            (Output::Json, _) if args.export => self.show(&export::manifests(objects), |_| String::new()),
            _ if args.export => show::documents(self.out, &export::manifests(objects)),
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

    pub(super) async fn describe(&mut self, args: NamedArgs) -> Result<(), Problem> {
        let object: Object = self.client.get(&object_path(&args)?).await?;
        if args.kind != Kind::Endpoint || matches!(self.output, Output::Json | Output::Yaml) {
            return self.show(&object, tables::object);
        }
        let mut policies: Vec<Object> = self
            .client
            .get(&list_path(Kind::SecurityPolicy, args.domain.as_ref()))
            .await?;
        let labels = Labels::deserialize(&object.spec["labels"]).unwrap_or_default();
        policies.retain(|policy| {
            Selector::deserialize(&policy.spec["appliesTo"]).is_ok_and(|selector| selector.selects(&labels))
        });
        self.show(&object, |object| {
            tables::object(object) + &tables::section("Policies", &tables::objects(&policies, false))
        })
    }

    /// Shows the status of one node, or of all.
    pub(super) async fn fleet(&mut self, only: Option<String>) -> Result<(), Problem> {
        let nodes: Vec<NodeSummary> = self.client.get("/v1/nodes").await?;
        let Some(name) = only else {
            return self.show(&nodes, |nodes| fleet::table(nodes));
        };
        let node = nodes.iter().find(|node| node.name == name || node.id == name);
        self.show(node.ok_or_else(|| unknown_node(&name))?, fleet::details)
    }

    pub(super) async fn nodes(&mut self) -> Result<(), Problem> {
        let (own, peers) = (self.client.status().await?.node, self.client.peers().await?);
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

fn unknown_node(name: &str) -> Problem {
    ApiError::not_found(format!("there is no node {name:?}; see `fabricctl node list`")).into()
}

fn has_address(object: &Object, address: &String) -> bool {
    let fields = ["address", "addresses", "mac", "snatAddresses", "virtualAddresses"].map(|field| &object.spec[field]);
    let mut values = fields
        .into_iter()
        .flat_map(|value| value.as_array().into_iter().flatten().chain([value]));
    object.status.addresses.contains(address) || values.any(|value| value == address)
}

fn is_selected(args: &ListArgs, object: &Object) -> bool {
    let mut names = args.name.iter().chain(&args.more_names);
    let labels = || Labels::deserialize(&object.spec["labels"]).unwrap_or_default();
    let selects = |selector: &Selector| object.kind == "Endpoint" && selector.selects(&labels());
    let is_on = |host: &String| {
        object
            .status
            .attachment
            .as_ref()
            .is_some_and(|at| at.name == *host || at.node == *host)
    };
    args.host.as_ref().is_none_or(is_on)
        && args.address.as_ref().is_none_or(|address| has_address(object, address))
        && (args.name.is_none() || names.any(|it| it.as_str() == object.name))
        && args.selector.as_ref().is_none_or(selects)
}

fn name(object: &Object) -> String {
    if object.kind == "Domain" {
        object.name.clone()
    } else {
        format!("{}/{}", object.domain, object.name)
    }
}
