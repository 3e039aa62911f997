//! The arguments of `get`, `delete` and `diff`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use fabric_client::types::kinds;
use fabric_client::types::moment::Moment;
use fabric_client::types::version::Precondition;
use membership::id::Label;
use overlay::name::Mac;
use overlay::object::Kind;
use overlay::object::policy::Selector;
use serde_json::{Value, json};

/// Arguments of `get`.
#[derive(Debug, Default, Args)]
pub struct ListArgs {
    /// The kinds
    #[arg(value_name = "KIND", value_parser = kind_list, help = format!("all, or any of these with commas: {}", kinds::help()))]
    pub kinds: Box<[Kind]>,
    /// Only this object, as NAME or DOMAIN/NAME
    pub name: Option<Label>,
    /// Further objects
    #[arg(value_name = "NAME")]
    pub more_names: Vec<Label>,
    /// The domain; all domains if left out
    #[arg(short, long)]
    pub domain: Option<Label>,
    /// All domains, which is the default
    #[arg(short = 'A', long, conflicts_with = "domain")]
    pub all_domains: bool,
    /// Only endpoints with these labels, as 'app=web,tier!=db,rack,!test,zone in (a,b)'
    #[arg(short = 'l', long, value_parser = selector, conflicts_with = "name")]
    pub selector: Option<Selector>,
    /// Only endpoints that are attached on this node
    #[arg(long, alias = "node", value_name = "NODE", value_parser = super::values::node)]
    pub host: Option<String>,
    /// Only objects with this IP or MAC address, which may also be given in place of NAME
    #[arg(long, value_parser = address)]
    pub address: Option<String>,
    /// Keep printing the objects that change
    #[arg(short, long)]
    pub watch: bool,
    /// Print manifests without versions, status, defaults and containers, which can be applied repeatedly
    #[arg(long, conflicts_with = "watch")]
    pub export: bool,
}

/// Arguments of `delete`.
#[derive(Debug, Args)]
pub struct DeleteManyArgs {
    /// The kind
    #[arg(value_parser = kinds::parse, help = kinds::help(), required_unless_present = "files")]
    pub kind: Option<Kind>,
    /// The objects, as NAME or DOMAIN/NAME
    #[arg(value_name = "NAME", required_unless_present_any = ["files", "selector"])]
    pub names: Vec<Label>,
    /// Delete the domain's endpoints with these labels, as 'app=web,tier!=db'
    #[arg(short = 'l', long, value_parser = selector, conflicts_with_all = ["names", "files", "only_if"])]
    pub selector: Option<Selector>,
    /// The domain of the objects; not needed for a Domain
    #[arg(short, long)]
    pub domain: Option<Label>,
    /// Delete the objects of these manifests, skipping any that do not exist
    #[arg(short, long = "file", value_name = "FILE|DIR|-", conflicts_with_all = ["kind", "domain", "only_if"])]
    pub files: Vec<PathBuf>,
    /// Include subdirectories
    #[arg(short = 'R', long)]
    pub recursive: bool,
    /// Also delete the objects that depend on them
    #[arg(long)]
    pub cascade: bool,
    /// Show what would be deleted, without deleting anything
    #[arg(long)]
    pub dry_run: bool,
    /// Wait until N other nodes have stored the deletion (at most 20 s, then exit code 75)
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub replicas: usize,
    /// Only if the object has this version
    #[arg(long = "if-version", value_name = "VERSION", value_parser = Precondition::version)]
    pub only_if: Option<Precondition>,
}

/// Arguments of `diff`.
#[derive(Debug, Args)]
pub struct CompareArgs {
    /// Show what applying these manifests would change
    #[arg(short, long = "file", value_name = "FILE|DIR|-", conflicts_with_all = ["domain", "at"])]
    pub files: Vec<PathBuf>,
    /// Include subdirectories
    #[arg(short = 'R', long)]
    pub recursive: bool,
    /// Include what `apply --prune` would delete
    #[arg(long, conflicts_with = "at")]
    pub prune: bool,
    /// Compare as `apply --owner NAME` would
    #[arg(long, value_name = "NAME", conflicts_with = "at")]
    pub owner: Option<Label>,
    /// The domain to compare with an earlier state
    #[arg(short, long, required_unless_present = "files")]
    pub domain: Option<Label>,
    /// A time (2026-01-31T14:00:00Z), an age (15m), or a version
    #[arg(long, value_name = "TIME|AGE|VERSION", required_unless_present = "files")]
    pub at: Option<Moment>,
}

fn kind_list(text: &str) -> Result<Box<[Kind]>, String> {
    if text == "all" {
        Ok(Kind::ALL.into())
    } else if matches!(text, "node" | "nodes") {
        Err("nodes are not objects; use `fabricctl node list`".into())
    } else {
        text.split(',').map(kinds::parse).collect()
    }
}

/// Normalises an address to the form in which objects have it.
pub(super) fn address(text: &str) -> Result<String, &'static str> {
    let ip = text.parse::<IpAddr>().map(|ip| ip.to_canonical().to_string());
    ip.or_else(|_| text.parse::<Mac>().map(|mac| mac.to_string()))
        .map_err(|_| "not an IP or MAC address")
}

fn selector(text: &str) -> serde_json::Result<Selector> {
    let mut in_set = false;
    let terms = text.split(|c| {
        in_set = c == '(' || in_set && c != ')';
        c == ',' && !in_set
    });
    serde_json::from_value(json!({"matchExpressions": Vec::from_iter(terms.map(str::trim).map(requirement))}))
}

fn requirement(term: &str) -> Value {
    let set = term.strip_suffix(')').and_then(|it| it.split_once('('));
    let set = set.and_then(|(head, values)| Some((head.trim().rsplit_once(' ')?, values)));
    let (key, operator, values) = match (set, term.split_once('='), term.strip_prefix('!')) {
        (Some(((key, word), values)), ..) if word.eq_ignore_ascii_case("in") => (key, "In", values),
        (Some(((key, word), values)), ..) if word.eq_ignore_ascii_case("notin") => (key, "NotIn", values),
        (_, Some((key, value)), _) => match key.strip_suffix('!') {
            Some(key) => (key, "NotIn", value),
            None => (key, "In", value.trim_start_matches('=')),
        },
        (_, None, Some(key)) => return json!({"key": key, "operator": "DoesNotExist"}),
        (_, None, None) => return json!({"key": term, "operator": "Exists"}),
    };
    json!({"key": key.trim(), "operator": operator, "values": Vec::from_iter(values.split(',').map(str::trim))})
}
