//! Function packages: their file format, their manifest, and the configuration that it declares.

mod config;
mod layout;
mod manifest;
mod package;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

pub use self::config::{Config, ConfigError, LIST_KEY, Settings};
pub use self::layout::check_layout;
pub use self::manifest::{Capability, FunctionManifest, Hook, Parameter, ParameterType};
pub use self::package::{Digest, PACKAGE_MAX, Package, PackageError, Signer};

/// The manifests of the bundled functions. `datapath` has their code.
pub static BUILTIN: LazyLock<[FunctionManifest; 5]> = LazyLock::new(|| {
    [
        include_str!("builtin/dns-filter.yaml"),
        include_str!("builtin/dscp-mark.yaml"),
        include_str!("builtin/mirror.yaml"),
        include_str!("builtin/rate-limit.yaml"),
        include_str!("builtin/tls-sni-filter.yaml"),
    ]
    .map(|text| serde_norway::from_str(text).expect("bundled manifests are valid"))
});
