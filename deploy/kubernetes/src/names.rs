//! Fits Kubernetes' names into Fabric's names, labels and descriptions.

use data_encoding::BASE32_DNSSEC;
use sha2::{Digest as _, Sha256};

/// The prefix of the labels that fabric-kube sets.
const RESERVED: &str = "kube.fabric/";
pub(crate) const NAMESPACE_LABEL: &str = "kube.fabric/namespace";
/// Also the annotation that names a Node's Fabric node.
pub(crate) const NODE_LABEL: &str = "kube.fabric/node";
pub(crate) const ZONE_LABEL: &str = "kube.fabric/zone";
/// Marks a pod whose labels do not fit its endpoint.
pub(crate) const ISOLATED_LABEL: &str = "kube.fabric/isolated";
const LABEL_MAX: usize = 63;
const HASH_LENGTH: usize = 10;
/// Leaves room for a suffix of eight characters.
const NAME_MAX: usize = 55;
/// Leaves room for a revision.
const DESCRIPTION_MAX: usize = 220;

pub(crate) fn hash(text: &str) -> String {
    BASE32_DNSSEC.encode(&Sha256::digest(text))[..HASH_LENGTH].to_owned()
}

/// The hash keeps `a-b/c` and `a/b-c` apart.
pub(crate) fn object_name(namespace: &str, name: &str) -> String {
    with_hash(&format!("{namespace}/{name}"), NAME_MAX).replace(['/', '.'], "-")
}

/// Nodes may be named by their address, or differ only after the first DNS label.
pub(crate) fn node_name(node: &str) -> String {
    shorten(node, LABEL_MAX).replace('.', "-")
}

pub(crate) fn description(kind: &str, namespace: &str, name: &str) -> String {
    shorten(&format!("{kind} {namespace}/{name}"), DESCRIPTION_MAX)
}

/// A pod's label key. A reserved one is changed, so that no pod can claim another namespace.
pub(crate) fn label_key(key: &str) -> String {
    match key.starts_with(RESERVED) {
        true => with_hash(key, LABEL_MAX),
        false => shorten(key, LABEL_MAX),
    }
}

pub(crate) fn label_value(value: &str) -> String {
    shorten(value, LABEL_MAX)
}

/// The key of the label whose value is the number of a pod's named port.
pub(crate) fn port_label(protocol: &str, name: &str) -> String {
    format!("{RESERVED}port.{protocol}.{name}")
}

/// Fabric's spelling of a protocol.
pub(crate) fn protocol(name: Option<&str>) -> String {
    name.unwrap_or("tcp").to_ascii_lowercase()
}

fn shorten(text: &str, max: usize) -> String {
    if text.len() <= max {
        text.to_owned()
    } else {
        with_hash(text, max)
    }
}

fn with_hash(text: &str, max: usize) -> String {
    let start = String::from_iter(text.chars().take(max - HASH_LENGTH - 1));
    format!("{start}-{}", hash(text))
}
