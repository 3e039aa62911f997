//! Reports and releases quarantined domains.

use std::collections::BTreeMap;

use membership::hlc::Stamp;
use membership::id::{Label, NodeId, Scope};
use membership::replica::Replica;
use overlay::name::DomainName;

use super::sources::StatusSources;
use crate::api::types::Alarm;
use crate::api::types::error::ApiError;
use crate::api::types::quarantine::{Quarantined, Released, Suspect};
use crate::display::{node_names, rfc3339};
use crate::reconcile::quarantine::Entry;

/// The number of recent writes that are listed as suspects.
const SUSPECTS_MAX: usize = 5;

/// The quarantined domains.
pub(crate) fn list(sources: &StatusSources) -> Vec<Quarantined> {
    let held = sources.quarantine.list();
    if held.is_empty() {
        return Vec::new();
    }
    let names = sources.views.node_names();
    let to_api = |(domain, entry): (DomainName, Entry)| Quarantined {
        written_last: sources
            .membership
            .read(|replica| written_last(replica, &domain, &names)),
        domain: domain.to_string(),
        crashes: entry.crashes,
        since: rfc3339(Stamp {
            millis: entry.at_ms,
            logical: 0,
        }),
        why: entry.why,
        digest: entry.root,
    };
    held.into_iter().map(to_api).collect()
}

/// Releases a domain from quarantine, so that it is processed again.
pub(crate) fn release(sources: &StatusSources, domain: &Label) -> Result<Released, ApiError> {
    match sources.quarantine.release(domain) {
        true => Ok(Released {
            domain: domain.to_string(),
        }),
        false => Err(ApiError::not_found(format!(
            "domain {domain} is not in quarantine on this host; see `fabricctl quarantine list`"
        ))),
    }
}

/// One alarm for each quarantined domain.
pub(crate) fn alarms(sources: &StatusSources) -> Vec<Alarm> {
    list(sources).iter().map(alarm).collect()
}

fn alarm(held: &Quarantined) -> Alarm {
    let Quarantined {
        domain, crashes, why, ..
    } = held;
    let last = held.written_last.first().map(|it| {
        format!(
            "; written last: {} {} by {} on {} at {}",
            it.kind, it.name, it.author, it.node_name, it.stamp
        )
    });
    Alarm {
        name: "quarantine".to_owned(),
        message: format!(
            "domain {domain} is quarantined on this host: handling it ended in a crash {crashes} times ({why}){}; \
             fix its objects, or run `fabricctl quarantine release {domain}`",
            last.unwrap_or_default()
        ),
    }
}

/// The most recently written objects of a domain, newest first.
fn written_last(replica: &Replica, domain: &DomainName, names: &BTreeMap<NodeId, Label>) -> Vec<Suspect> {
    let scope = Scope::Domain(domain.clone());
    let objects = replica.intents(&scope);
    let mut latest: BTreeMap<_, _> = BTreeMap::new();
    for (key, version) in objects.flat_map(|(key, held)| held.all().map(move |version| (key, version))) {
        latest.insert((version.stamp, version.dot), (key, version));
        if latest.len() > SUSPECTS_MAX {
            latest.pop_first();
        }
    }
    let named = |(key, version): (&membership::record::Key, &membership::record::Intent)| Suspect {
        kind: key.kind.to_string(),
        name: key.name.to_string(),
        stamp: rfc3339(version.stamp),
        author: version.author.to_string(),
        node_name: node_names(&[version.dot.writer], names).concat(),
    };
    latest.into_values().rev().map(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::fixture::Writer;

    #[test]
    fn alarm_names_the_last_write() {
        let mut writer = Writer::new();
        let first = writer.write_lan(1_000, Some("10.0.0.0/24"));
        let last = writer.write_lan(2_000, Some("10.0.1.0/24"));
        assert_ne!(first.digest(), last.digest());
        let domain: DomainName = "red".parse().expect("a name");
        let suspects = written_last(&writer.replica, &domain, &BTreeMap::new());
        assert_eq!(suspects.len(), 1, "superseded versions are not listed");
        assert_eq!(
            (suspects[0].name.as_str(), suspects[0].author.as_str()),
            ("lan", "alice@h1")
        );
        assert!(suspects[0].stamp.starts_with("1970-01-01T00:00:02"), "{suspects:?}");
        let held = Quarantined {
            domain: domain.to_string(),
            crashes: 2,
            since: String::new(),
            why: "handling it panicked".to_owned(),
            digest: String::new(),
            written_last: suspects,
        };
        let message = alarm(&held).message;
        for words in [
            "domain red",
            "2 times",
            "Network lan by alice@h1",
            "fabricctl quarantine release red",
        ] {
            assert!(message.contains(words), "{message}");
        }
    }
}
