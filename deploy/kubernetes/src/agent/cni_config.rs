//! Writes the CNI plugin's files to the container runtime's directory.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::Context as _;
use data_encoding::BASE64;
use serde_json::json;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Lends the pod's token to the plugin. kubelet replaces the token before it expires.
pub(super) fn write_kubeconfig(beside: &Path, server: &str) -> anyhow::Result<()> {
    let read = |name| fs::read_to_string(Path::new(ACCOUNT).join(name));
    let cluster = json!({"server": server, "certificate-authority-data": BASE64.encode(read("ca.crt")?.as_bytes())});
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "fabric", "cluster": cluster}],
        "users": [{"name": "fabric", "user": {"token": read("token")?}}],
        "contexts": [{"name": "fabric", "context": {"cluster": "fabric", "user": "fabric"}}],
        "current-context": "fabric",
    });
    replace(&beside.with_file_name("fabric.kubeconfig"), &config.to_string())
}

/// A service mesh adds its own plugin to the file, so it is rewritten only if it is missing or `config` has changed.
pub(super) fn install(file: &Path, config: &str) -> anyhow::Result<()> {
    let original = file.with_file_name("fabric.original");
    if file.exists() && contains(&original, config) {
        return Ok(());
    }
    replace(file, config)?;
    replace(&original, config)
}

fn contains(file: &Path, text: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|current| current == text)
}

fn replace(file: &Path, text: &str) -> anyhow::Result<()> {
    if contains(file, text) {
        return Ok(());
    }
    let temporary = file.with_extension("tmp");
    let write = || {
        let mut output = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temporary)?;
        output.write_all(text.as_bytes())?;
        output.sync_all()?;
        fs::rename(&temporary, file)
    };
    write().with_context(|| format!("cannot write {}", file.display()))
}
