//! Function: a package that a domain's chains may use.

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::function::{Digest, FunctionManifest, Package, PackageError, Signer};
use crate::object::definition::{Cell, Column, Definition, Field};

/// A signed function package. The signer and manifest are copied here to validate chains without the package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FunctionSpec {
    /// The SHA-256 of the package.
    #[schema(value_type = String)]
    pub digest: Digest,
    /// The public key that signed the package.
    #[schema(value_type = String)]
    pub signer: Signer,
    /// The package's manifest.
    pub manifest: FunctionManifest,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
}

impl FunctionSpec {
    /// The spec and the eBPF object of a signed package.
    pub fn of_package(bytes: &[u8]) -> Result<(Self, Vec<u8>), PackageError> {
        let Package {
            manifest,
            object,
            signer,
        } = Package::parse(bytes)?;
        Ok((
            Self {
                digest: Digest::of(bytes),
                signer: signer.ok_or(PackageError::Unsigned)?,
                manifest,
                owner: None,
            },
            object,
        ))
    }
}

impl Definition for FunctionSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "digest"),
        Field::new(2, "signer"),
        Field::new(3, "manifest"),
        Field::new(4, "owner").since(7),
    ];
    const COLUMNS: &[Column] = &[
        ("PACKAGE", Cell::Spec("manifest/name")),
        ("VERSION", Cell::Spec("manifest/version")),
    ];
}
