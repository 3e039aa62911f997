use ed25519_dalek::SigningKey;
use serde_json::{Value, json};

use super::*;

#[test]
fn no_altered_or_truncated_package_counts_as_signed() {
    let key = SigningKey::from_bytes(&[7; 32]);
    let signer = Some(Signer(key.verifying_key().to_bytes()));
    let package = Package {
        manifest: BUILTIN[1].clone(),
        object: b"code".into(),
        signer,
    };
    let bytes = package.encode(Some(&key));
    assert_eq!(Package::parse(&bytes), Ok(package));
    for index in 0..bytes.len() {
        let mut altered = bytes.clone();
        altered[index] ^= 1;
        assert!(Package::parse(&altered).is_err(), "byte {index}");
        assert_eq!(
            Package::parse(&bytes[..index]).ok().and_then(|it| it.signer),
            None,
            "{index} bytes"
        );
    }
}

#[test]
fn bundled_manifests_are_valid() {
    for manifest in BUILTIN.iter() {
        assert_eq!(manifest.check(), Ok(()));
    }
}

fn configure(kind: &str, settings: Value) -> Result<Config, String> {
    let config = json!([{"name": "key", "type": kind, "max": 9}]);
    let manifest = json!({"name": "f", "version": "1", "abi": 2, "hook": "flow", "config": config});
    Config::new(
        &serde_json::from_value(manifest).unwrap(),
        &serde_json::from_value(settings).unwrap(),
    )
    .map_err(|it| it.to_string())
}

#[test]
fn lists_become_trie_keys() {
    for (kind, item, bits, data) in [
        ("names", json!("A.org."), 56, &b"\0gro.a\0"[..]),
        ("names", json!("*.org"), 40, b"\0gro."),
        ("names", json!("*"), 8, b"\0"),
        ("integers", json!(9), 72, &[0, 0, 0, 0, 0, 0, 0, 0, 9]),
        (
            "prefixes",
            json!("10.0.0.0/8"),
            112,
            &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 10, 0, 0, 0],
        ),
    ] {
        assert_eq!(
            configure(kind, json!({"key": [item]})).unwrap().lists,
            [(bits, data.to_vec())].into()
        );
    }
}

#[test]
fn settings_accept_manifest_shorthands() {
    for (kind, written, clean) in [
        ("integer", json!("0x9"), json!(9)),
        ("integers", json!("1, 3-5"), json!([1, 3, 4, 5])),
        ("boolean", json!("Yes"), json!(true)),
        ("address", json!("10.0.0.1/24"), json!("10.0.0.1")),
        (
            "prefixes",
            json!("10.0.0.0-10.0.0.4"),
            json!(["10.0.0.0/30", "10.0.0.4/32"]),
        ),
        ("names", json!("A.org., *.B.org"), json!(["a.org", "*.b.org"])),
    ] {
        let [written, clean] = [written, clean].map(|value| configure(kind, json!({"key": value})).unwrap());
        assert_eq!((written.values, written.lists), (clean.values, clean.lists), "{kind}");
    }
}

#[test]
fn bad_settings_name_the_key_and_the_cause() {
    for (kind, settings, message) in [
        ("integer", json!({}), "key is required"),
        (
            "integer",
            json!({"kee": 1}),
            "unknown key \"kee\"; the function's keys are [key]",
        ),
        (
            "integer",
            json!({"key": 10}),
            "key: expected an integer from 0 to 9, not 10",
        ),
        ("boolean", json!({"key": 1}), "key: expected true or false"),
        ("names", json!({"key": ["a*.org"]}), "key: expected an ASCII name"),
        ("names", json!({"key": null}), "key: expected an ASCII name"),
        (
            "string",
            json!({"key": "x".repeat(128)}),
            "key: expected a string of at most 127",
        ),
    ] {
        let error = configure(kind, settings).unwrap_err();
        assert!(error.starts_with(message), "{error}");
    }
}
