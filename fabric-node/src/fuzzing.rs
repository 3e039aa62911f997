//! Fuzz targets for the parsers of untrusted input, used only by `tests/fuzz` and the corpus replay test. Targets for
//! formats with an encoder also check the round trip.

use std::fmt::Debug;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

use crate::api::types::anchors::AnchorRequest;
use crate::api::types::ca::CaRotate;
use crate::api::types::changes::{Resolve, Rollback};
use crate::api::types::moment::Moment;
use crate::api::types::version::Precondition;
use crate::api::types::{Apply, Attach, FunctionLoad, TokenRequest, UserRequest};
use crate::reconcile::quarantine;
use crate::rpc;
use crate::{backup, config, discovery, services};

/// A fuzz target, which must accept arbitrary bytes.
pub type Target = fn(&[u8]);

/// All targets, by corpus name.
pub const TARGETS: &[(&str, Target)] = &[
    ("fabric-node-api", api),
    ("fabric-node-call", call),
    ("fabric-node-config", config),
    ("fabric-node-moment", moment),
    ("fabric-node-backup", backup),
    ("fabric-node-etcd", etcd),
    ("fabric-node-dhcp", dhcp),
    ("fabric-node-dns", dns),
];

/// API request bodies.
pub fn api(bytes: &[u8]) {
    fn check_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) {
        if let Ok(value) = serde_json::from_slice::<T>(bytes) {
            let written = serde_json::to_vec(&value).unwrap_or_default();
            assert_eq!(serde_json::from_slice(&written).ok(), Some(value));
        }
    }
    check_round_trip::<Apply>(bytes);
    check_round_trip::<Attach>(bytes);
    check_round_trip::<TokenRequest>(bytes);
    check_round_trip::<UserRequest>(bytes);
    check_round_trip::<FunctionLoad>(bytes);
    check_round_trip::<Rollback>(bytes);
    check_round_trip::<Resolve>(bytes);
    check_round_trip::<AnchorRequest>(bytes);
    check_round_trip::<CaRotate>(bytes);
}

/// A guest's DHCP requests.
pub fn dhcp(bytes: &[u8]) {
    services::fuzzing::dhcp(bytes);
}

/// A guest's DNS queries, and a forwarder's replies.
pub fn dns(bytes: &[u8]) {
    services::fuzzing::dns(bytes);
}

/// RPCs from other nodes.
pub fn call(bytes: &[u8]) {
    rpc::fuzz_decode(bytes);
}

/// The configuration file and two files in the data directory: the saved settings and the quarantine records.
pub fn config(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _read = config::Config::parse(Path::new("fuzz"), text);
        let _kept = config::SavedFlags::parse(Path::new("fuzz"), text);
    }
    quarantine::fuzz_files(bytes);
}

/// Discovery entries in etcd, which is not trusted.
pub fn etcd(bytes: &[u8]) {
    discovery::fuzz_entry(bytes);
}

/// Points in time and version preconditions, from the command line or HTTP.
pub fn moment(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _moment = text.parse::<Moment>();
        let _wanted = text.parse::<Precondition>();
        let _typed = Precondition::version_or_none(text);
    }
}

/// Backups, both unchanged and with the last line replaced by a valid trailer, so that the checksum passes.
pub fn backup(bytes: &[u8]) {
    let _read = backup::read(bytes);
    let end = bytes.trim_ascii_end().iter().rposition(|byte| *byte == b'\n');
    let lines = end.and_then(|end| bytes.get(..=end)).unwrap_or_default();
    let objects = lines.iter().filter(|byte| **byte == b'\n').count().saturating_sub(1);
    let sha256 = data_encoding::HEXLOWER.encode(&Sha256::digest(lines));
    let tail = serde_json::json!({"objects": objects, "sha256": sha256}).to_string();
    let _read = backup::read([lines, tail.as_bytes(), b"\n"].concat().as_slice());
}

#[cfg(test)]
#[path = "../../tests/fuzz/replay.rs"]
mod replay;

#[cfg(test)]
mod tests {
    use super::*;

    fn json(value: &impl Serialize) -> Vec<u8> {
        serde_json::to_vec(value).expect("value serializes to JSON")
    }

    fn bodies() -> Vec<Vec<u8>> {
        let attach = Attach {
            netns: Some("web".to_owned()),
            ..Attach::default()
        };
        let apply = br#"{"manifests": [{"source": "a", "text": "kind: Domain"}], "objects": [{"kind": "Domain"}], "wait": true}"#;
        let anchor = AnchorRequest {
            node: "fab1".to_owned(),
        };
        let rotate = br#"{"step": "finish", "force": true}"#;
        vec![
            json(&attach),
            json(&TokenRequest::default()),
            apply.to_vec(),
            json(&anchor),
            rotate.to_vec(),
        ]
    }

    /// Seed inputs for the `config` target.
    fn files() -> Vec<Vec<u8>> {
        let kept =
            b"version = 1\n[given]\nlisten = \"192.0.2.1:5\"\nadvertise = [\"[2001:db8::1]:9\"]\nsocket = \"/s\"\n";
        let config = config::COMMENTED_DEFAULT.as_bytes().to_vec();
        [vec![config, kept.to_vec()], quarantine::fuzz_seeds()].concat()
    }

    fn backup_file() -> Vec<u8> {
        let lines = r#"{"fabric_backup":1,"cluster":"0","cluster_name":"fabric","node_name":"h1","taken":"","software":"0.1.0"}
{"domain":"red","kind":"Domain","name":"red","versions":[{"millis":5,"logical":3,"author":"a","body":{"version":900,"bytes":[1]}}]}
{"domain":"red","kind":"Network","name":"lan","versions":[{"millis":9,"logical":3,"author":"a","spec":{"subnets":["10.0.0.0/24"],"vni":4711}},{"millis":6,"logical":3,"author":"a"}]}
"#;
        let file = format!(
            "{lines}{{\"objects\":2,\"sha256\":\"{}\"}}\n",
            data_encoding::HEXLOWER.encode(&Sha256::digest(lines))
        );
        backup::read(file.as_bytes()).expect("the seed is valid");
        file.into_bytes()
    }

    #[test]
    fn targets_survive_corpus_and_mutations() {
        for (name, target) in TARGETS {
            let made = match *name {
                "fabric-node-api" => bodies(),
                "fabric-node-call" => vec![rpc::fuzz_seed()],
                "fabric-node-moment" => ["15m", "2026-01-31T14:00:00Z", "none", "\"v0\"", "*"]
                    .map(|text| text.as_bytes().to_vec())
                    .to_vec(),
                "fabric-node-backup" => vec![backup_file()],
                "fabric-node-config" => files(),
                "fabric-node-etcd" => vec![br#"{"addresses": ["192.0.2.1:6100", "[2001:db8::1]:6100"]}"#.to_vec()],
                "fabric-node-dhcp" => services::tests::dhcp_requests(),
                "fabric-node-dns" => services::tests::dns_messages(),
                other => panic!("no inputs for {other}"),
            };
            replay::replay(name, *target, made);
        }
    }
}
