//! Fuzz targets for the parsers of untrusted input, used only by `tests/fuzz` and the corpus replay test. Each target
//! checks that a parsed value survives a round trip.

use membership::record::Body;

use crate::function::{Config, Package, Settings};
use crate::manifest;
use crate::object::{Kind, Spec};
use crate::view::fact::{AddressClaim, Attachment, Content, Detachment, TunnelClaim, Vtep};

pub type Target = fn(&[u8]);

/// All fuzz targets, by corpus name.
pub const TARGETS: &[(&str, Target)] = &[
    ("overlay-manifest", manifest),
    ("overlay-object", object),
    ("overlay-fact", fact),
    ("overlay-package", package),
];

/// Fuzzes the manifest parser.
pub fn manifest(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let Ok(documents) = manifest::parse("fuzz", text) else {
        return;
    };
    let objects: Vec<_> = documents.into_iter().map(|document| document.object).collect();
    for written in [manifest::to_yaml(&objects), manifest::to_json(&objects)] {
        let again = manifest::parse("again", &written).unwrap_or_default();
        let again: Vec<_> = again.into_iter().map(|document| document.object).collect();
        assert_eq!(again, objects);
    }
}

/// Builds a record body. The first byte is its format version.
fn body(bytes: &[u8]) -> Option<Body> {
    let (version, value) = bytes.split_first()?;
    Some(Body {
        version: u16::from(*version),
        bytes: value.to_vec().into(),
    })
}

/// Fuzzes the record decoder of every object kind.
pub fn object(bytes: &[u8]) {
    let Some(body) = body(bytes) else { return };
    for kind in Kind::ALL {
        if let Ok(spec) = Spec::decode(kind, &body) {
            assert_eq!(Spec::decode(kind, &spec.encode()), Ok(spec));
        }
    }
}

/// Fuzzes the function package parser and the default configuration.
pub fn package(bytes: &[u8]) {
    if let Ok(package) = Package::parse(bytes) {
        if let Ok(config) = Config::new(&package.manifest, &Settings::new()) {
            assert_eq!(config.values.len(), Config::blank(&package.manifest).values.len());
        }
        assert_eq!(
            Package::parse(&package.encode(None)),
            Ok(Package {
                signer: None,
                ..package
            })
        );
    }
}

/// Fuzzes the fact decoders.
pub fn fact(bytes: &[u8]) {
    fn same<T: Content + PartialEq + std::fmt::Debug>(body: &Body) {
        if let Ok(decoded) = T::decode(body) {
            assert_eq!(decoded.encode().and_then(|body| T::decode(&body)), Ok(decoded));
        }
    }
    let Some(body) = body(bytes) else { return };
    same::<Vtep>(&body);
    same::<Attachment>(&body);
    same::<Detachment>(&body);
    same::<AddressClaim>(&body);
    same::<TunnelClaim>(&body);
}

#[cfg(test)]
#[path = "../../tests/fuzz/replay.rs"]
mod replay;

#[cfg(test)]
mod tests {
    use super::*;

    /// The shipped examples, which are valid and cover every field.
    const EXAMPLES: [&str; 3] = [
        include_str!("../../deploy/examples/demo.yaml"),
        include_str!("../../deploy/examples/fields.yaml"),
        include_str!("../../deploy/examples/routed.yaml"),
    ];

    fn bytes(body: &Body) -> Vec<u8> {
        [&[u8::try_from(body.version).unwrap()][..], &body.bytes].concat()
    }

    /// Seed manifests in YAML and JSON.
    fn manifests() -> Vec<Vec<u8>> {
        let json = br#"[{"kind": "Domain", "name": "red", "spec": {}},
            {"kind": "Network", "domain": "red", "name": "lan", "spec": {"subnets": ["10.0.0.0/24"]}}]"#;
        let yaml = EXAMPLES.iter().map(|text| text.as_bytes().to_vec());
        yaml.chain([json.to_vec()]).collect()
    }

    fn objects() -> Vec<Vec<u8>> {
        let documents = EXAMPLES
            .iter()
            .flat_map(|text| manifest::parse("example", text).unwrap());
        let mut bodies: Vec<_> = documents
            .map(|document| bytes(&document.object.spec.encode()))
            .collect();
        bodies.sort();
        bodies.dedup();
        bodies
    }

    fn packages() -> Vec<Vec<u8>> {
        let key = ed25519_dalek::SigningKey::from_bytes(&[7; 32]);
        let package = Package {
            manifest: crate::function::BUILTIN[4].clone(),
            object: b"code".into(),
            signer: None,
        };
        vec![package.encode(None), package.encode(Some(&key))]
    }

    fn facts() -> Vec<Vec<u8>> {
        let vtep = Vtep {
            ipv4: Some([192, 0, 2, 1].into()),
            ipv6: Some("2001:db8::1".parse().unwrap()),
            port: 4789,
            underlay_mtu: 1500,
        };
        vec![bytes(&vtep.encode().unwrap())]
    }

    #[test]
    fn targets_pass_on_corpus_and_mutations() {
        for (name, target) in TARGETS {
            let made = match *name {
                "overlay-manifest" => manifests(),
                "overlay-object" => objects(),
                "overlay-fact" => facts(),
                "overlay-package" => packages(),
                other => panic!("no inputs for {other}"),
            };
            replay::replay(name, *target, made);
        }
    }
}
