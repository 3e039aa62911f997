//! Formats API responses as tables.
//!
//! Pure functions from the API's values to text.

use comfy_table::{Table, presets};
use fabric_client::types::{
    Applied, Attached, Condition, Deleted, Detached, Drop, FailMode, Function, FunctionHook, FunctionRemoved, Loss,
    LostPeer, Object, Path, Peer, PeerState, Programmed, QuotaUsage,
};
use overlay::object::Kind;
use overlay::object::definition::Cell;

pub(crate) use self::status::status;
use super::expiry::time_left;
use super::specs;

mod chain;
mod edge;
mod status;

/// The placeholder for an empty cell.
const NONE: &str = "-";

/// Formats aligned columns under a header, or `none` if there are no rows.
pub fn grid(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(header.iter().copied());
    for row in rows {
        table.add_row(row.into_iter().map(|cell| printable(&cell)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    if table.is_empty() {
        return "none".to_owned();
    }
    table.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

/// Removes the header lines of [`grid`], which alone have only capitals, and its text for an empty table.
pub(crate) fn without_headers(text: &str) -> String {
    let is_header =
        |line: &str| line.starts_with(char::is_uppercase) && !line.contains(|c: char| c.is_lowercase() || c == ':');
    text.split_inclusive('\n')
        .filter(|line| !is_header(line.trim()) && *line != "none")
        .collect()
}

/// Replaces unprintable characters, so that text from objects cannot inject terminal escape sequences.
pub(crate) fn printable(text: &str) -> String {
    text.chars()
        .map(|c| if overlay::text::is_unprintable(c) { ' ' } else { c })
        .collect()
}

fn or_none(text: Option<&str>) -> String {
    text.filter(|text| !text.is_empty()).unwrap_or(NONE).to_owned()
}

fn joined(list: &[String]) -> String {
    or_none(Some(&list.join(", ")))
}

pub(crate) fn state(state: PeerState) -> &'static str {
    match state {
        PeerState::Live => "live",
        PeerState::Suspect => "suspect",
        PeerState::Dead => "dead",
    }
}

fn path(path: Path) -> &'static str {
    match path {
        Path::Up => "up",
        Path::Down => "down",
        Path::Unknown => "unknown",
    }
}

fn lost(peer: &LostPeer) -> Vec<String> {
    let what = match peer.what {
        Loss::DaemonGone => "daemon gone, path up",
        Loss::HostGone => "host gone",
        Loss::PathDown => "path down",
        Loss::NotProbed => "daemon gone, path not probed",
    };
    let cells = [&peer.name, state(peer.state), path(peer.path), what];
    cells.map(str::to_owned).to_vec()
}

fn reasons(conditions: &[Condition]) -> String {
    let mut seen = std::collections::BTreeSet::new();
    joined(&Vec::from_iter(
        conditions
            .iter()
            .map(|it| it.reason.clone())
            .filter(|it| seen.insert(it.clone())),
    ))
}

pub(crate) fn peers(peers: &[Peer]) -> String {
    let row = |peer: &Peer| {
        let mut row = vec![
            peer.id.clone(),
            peer.name.clone(),
            state(peer.state).to_owned(),
            joined(&peer.addresses),
        ];
        row.extend(path_cells(peer));
        row.push(peer.certificate_left_s.map_or(NONE.to_owned(), time_left));
        row.push(encryption_cell(peer));
        row
    };
    let header = [
        "ID",
        "NAME",
        "STATE",
        "ADDRESSES",
        "PATH",
        "RTT",
        "LOSS",
        "MTU",
        "CERTIFICATE",
        "ENCRYPTION",
    ];
    grid(&header, peers.iter().map(row))
}

fn encryption_cell(peer: &Peer) -> String {
    peer.encryption.map_or(NONE, |it| it.as_str()).to_owned()
}

/// The cells for a peer's path state, round-trip time, loss and MTU.
fn path_cells(peer: &Peer) -> [String; 4] {
    [
        path(peer.path).to_owned(),
        peer.rtt_us.map_or(NONE.to_owned(), milliseconds),
        peer.loss_percent.map_or(NONE.to_owned(), |loss| format!("{loss} %")),
        number(peer.path_mtu),
    ]
}

fn milliseconds(microseconds: u64) -> String {
    format!("{}.{:03} ms", microseconds / 1000, microseconds % 1000)
}

pub(crate) fn drops(drops: &[Drop]) -> String {
    let row = |drop: &Drop| {
        let (domain, endpoint) = (or_none(drop.domain.as_deref()), or_none(drop.endpoint.as_deref()));
        vec![
            drop.reason.clone(),
            domain,
            endpoint,
            drop.packets.to_string(),
            drop.bytes.to_string(),
        ]
    };
    grid(
        &["REASON", "DOMAIN", "ENDPOINT", "PACKETS", "BYTES"],
        drops.iter().map(row),
    )
}

pub(crate) fn functions(functions: &[Function]) -> String {
    let row = |function: &Function| {
        let hook = match function.hook {
            FunctionHook::Flow => "flow",
            FunctionHook::Packet => "packet",
        };
        let fail = match function.fail {
            FailMode::Open => "open",
            FailMode::Closed => "closed",
        };
        vec![
            function.domain.clone(),
            function.name.clone(),
            hook.to_owned(),
            function.position.to_string(),
            fail.to_owned(),
            function.failures.to_string(),
            function.digest.clone(),
        ]
    };
    grid(
        &["DOMAIN", "NAME", "HOOK", "POSITION", "FAIL", "FAILURES", "DIGEST"],
        functions.iter().map(row),
    )
}

pub(crate) fn function_removed(removed: &FunctionRemoved) -> String {
    format!("{}/{} removed", removed.domain, removed.name)
}

pub(crate) fn applied(applied: &Applied) -> String {
    let line = |object: &fabric_client::types::AppliedObject| {
        let action = match object.action {
            fabric_client::types::Action::Created => "created",
            fabric_client::types::Action::Configured => "configured",
            fabric_client::types::Action::Unchanged => "unchanged",
        };
        match object.kind.as_str() {
            "Domain" => format!("Domain {} {action}\n", object.name),
            kind => format!("{kind} {}/{} {action}\n", object.domain, object.name),
        }
    };
    applied
        .objects
        .iter()
        .map(line)
        .chain(applied.pruned.iter().map(|it| format!("{it} pruned\n")))
        .collect()
}

pub(crate) fn deleted(deleted: &Deleted) -> String {
    deleted
        .deleted
        .iter()
        .map(|object| format!("{object} deleted\n"))
        .collect()
}

pub(crate) fn attached(attached: &Attached) -> String {
    let addresses = joined(&attached.addresses);
    let Attached {
        domain,
        endpoint,
        node,
        interface,
        mac,
        ..
    } = attached;
    let state = if attached.standby { "on standby" } else { "attached" };
    format!("{domain}/{endpoint} {state} on {node}: interface {interface}, MAC {mac}, addresses {addresses}")
}

pub(crate) fn detached(detached: &Detached) -> String {
    let status = if detached.was_attached {
        "detached"
    } else {
        "was not attached here"
    };
    format!("{}/{} {status}", detached.domain, detached.endpoint)
}

/// A list of objects of one kind.
pub(crate) fn objects(objects: &[Object], wide: bool) -> String {
    let Some(kind) = objects.first().and_then(|object| object.kind.parse::<Kind>().ok()) else {
        let row = |object: &Object| vec![object.kind.clone(), object.domain.clone(), object.name.clone()];
        return grid(&["KIND", "DOMAIN", "NAME"], objects.iter().map(row));
    };
    // A Domain has no DOMAIN column.
    let (columns, skipped) = (kind.info().columns, usize::from(kind == Kind::Domain));
    let mut header = vec!["DOMAIN", "NAME"];
    header.extend(columns.iter().map(|(header, _)| *header).chain(["CONDITIONS"]));
    let has = |field| wide && kind != Kind::Domain && kind.info().fields.iter().any(|it| it.name == field);
    header.extend(
        [("LABELS", "labels"), ("DESCRIPTION", "description")]
            .into_iter()
            .filter(|it| has(it.1))
            .map(|it| it.0),
    );
    let row = |object: &Object| {
        let mut row = vec![object.domain.clone(), object.name.clone()];
        row.extend(columns.iter().map(|(_, content)| cell(object, *content)));
        row.push(reasons(&object.status.conditions));
        let labels = object.spec["labels"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(key, it)| format!("{key}={}", it.as_str().unwrap_or_default()));
        row.extend(has("labels").then(|| joined(&Vec::from_iter(labels))));
        row.extend(has("description").then(|| value(&object.spec, "description")));
        row.split_off(skipped)
    };
    grid(&header[skipped..], objects.iter().map(row))
}

fn cell(object: &Object, content: Cell) -> String {
    let text = match content {
        Cell::Spec(key) => Some(value(&object.spec, key)),
        Cell::Status(key) => Some(value(&serde_json::json!(object.status), key)),
        Cell::Count(key) => object
            .spec
            .is_object()
            .then(|| object.spec[key].as_array().map_or(0, Vec::len).to_string()),
        Cell::Selector(key) => serde_json::from_value(object.spec[key].clone())
            .ok()
            .as_ref()
            .map(specs::selector),
        Cell::ServiceAddresses => {
            let lists = ["addresses", "intercept"].map(|key| value(&object.spec, key));
            Some(joined(&Vec::from_iter(lists.into_iter().filter(|it| it != NONE))))
        }
        Cell::ServicePorts => edge::ports(object),
        Cell::Healthy => Some(edge::healthy(&object.status)),
        Cell::Host => object.status.attachment.as_ref().map(|at| match at.state {
            PeerState::Live => at.name.clone(),
            other => format!("{} ({})", at.name, state(other)),
        }),
    };
    or_none(text.as_deref())
}

/// Formats an effective value from the status. If there is none, shows `-` rather than the value in the spec.
fn number(number: Option<impl ToString>) -> String {
    number.map_or_else(|| NONE.to_owned(), |number| number.to_string())
}

/// Formats a field on one line.
fn value(fields: &serde_json::Value, key: &str) -> String {
    match fields.pointer(&format!("/{key}")) {
        None | Some(serde_json::Value::Null) => NONE.to_owned(),
        Some(serde_json::Value::String(text)) => or_none(Some(text)),
        Some(serde_json::Value::Array(items)) => joined(
            &items
                .iter()
                .map(|item| item.as_str().map_or_else(|| item.to_string(), str::to_owned))
                .collect::<Vec<_>>(),
        ),
        Some(other) => other.to_string(),
    }
}

/// One object in full.
pub(crate) fn object(object: &Object) -> String {
    let status = &object.status;
    let mut lines = vec![
        ("Kind", object.kind.clone()),
        ("Domain", object.domain.clone()),
        ("Name", object.name.clone()),
        ("Version", object.version.to_string()),
        ("Written", format!("{} by {}", status.stamp, status.author)),
    ];
    if status.versions > 1 {
        let counts = match object.kind.as_str() {
            "SecurityPolicy" => "this one is shown, but only traffic that all of them allow is permitted",
            _ => "this one is used",
        };
        let versions = status.versions;
        let words =
            format!("{versions} versions were written at the same time; {counts}. `fabricctl conflicts` shows all");
        lines.push(("Conflict", words));
    }
    if object.kind == "Endpoint" {
        lines.push(("Addresses", joined(&status.addresses)));
        let at = status
            .attachment
            .as_ref()
            .map(|at| format!("{} ({}), {}, move {}", at.name, state(at.state), at.binding, at.counter));
        lines.push(("Attached", or_none(at.as_deref())));
    }
    if object.kind == "Network" {
        lines.extend([("VNI", number(status.vni)), ("MTU", number(status.mtu))]);
    }
    if let Some(programmed) = &status.programmed {
        lines.push(("Applied", applied_on(programmed)));
    }
    let conditions = status
        .conditions
        .iter()
        .map(|c| vec![c.reason.clone(), c.message.clone()]);
    let spec = specs::described(&object.kind, &object.spec).unwrap_or_else(|| manifest(&object.spec));
    fields(&lines)
        + &spec
        + &edge::sections(status)
        + &chain::steps(&status.steps)
        + &quota(&status.quota)
        + &section("Conditions", &grid(&["REASON", "MESSAGE"], conditions))
}

fn quota(usage: &[QuotaUsage]) -> String {
    let rows = usage
        .iter()
        .map(|it| vec![it.resource.clone(), it.used.to_string(), it.limit.to_string()]);
    match usage {
        [] => String::new(),
        _ => section("Quota", &grid(&["RESOURCE", "USED", "LIMIT"], rows)),
    }
}

fn manifest(spec: &serde_json::Value) -> String {
    section("Spec", &super::show::yaml(spec).unwrap_or_default())
}

fn applied_on(programmed: &Programmed) -> String {
    let mut parts = vec![format!("on {}", joined(&programmed.hosts))];
    if !programmed.pending.is_empty() {
        parts.push(format!("not yet on {}", joined(&programmed.pending)));
    }
    if !programmed.unreachable.is_empty() {
        parts.push(format!("unreachable: {}", joined(&programmed.unreachable)));
    }
    parts.join("; ")
}

pub(crate) fn fields(lines: &[(&str, String)]) -> String {
    lines
        .iter()
        .map(|(name, value)| format!("{:<10} {}\n", format!("{name}:"), printable(value)))
        .collect()
}

pub(crate) fn section(title: &str, body: &str) -> String {
    let indented: String = body.lines().map(|line| format!("  {line}\n")).collect();
    format!("{title}:\n{indented}")
}
