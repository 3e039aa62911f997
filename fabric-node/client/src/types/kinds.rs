//! The names and schemas of the kinds.

use overlay::object::Kind;
use serde::{Deserialize, Serialize};
use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder, OneOfBuilder, Type};
use utoipa::openapi::{Ref, RefOr, Schema};
use utoipa::{PartialSchema as _, ToSchema};

/// `GET /v1/kinds`: a kind and its names in URL paths and on the command line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KindInfo {
    /// The name used in manifests.
    pub kind: String,
    /// The name used in URL paths.
    pub plural: String,
    /// The abbreviated name.
    pub short: String,
    /// A description of the kind.
    pub description: String,
}

/// All kinds.
#[must_use]
pub fn all() -> Vec<KindInfo> {
    let info = |kind: Kind| KindInfo {
        kind: kind.to_string(),
        plural: kind.plural().to_owned(),
        short: kind.info().short.first().copied().unwrap_or_default().to_owned(),
        description: kind.info().description.to_owned(),
    };
    Kind::ALL.into_iter().map(info).collect()
}

/// Parses a kind's singular, plural or short name, ignoring case. The error suggests the closest match.
pub fn parse(text: &str) -> Result<Kind, String> {
    let lower = text.to_ascii_lowercase();
    match Kind::ALL
        .into_iter()
        .find(|kind| kind.info().short.contains(&lower.as_str()))
    {
        Some(kind) => Ok(kind),
        None => text
            .parse()
            .map_err(|error: overlay::object::kind::UnknownKind| error.to_string()),
    }
}

/// The help text of a KIND argument.
pub fn help() -> String {
    let names: Vec<String> = all()
        .iter()
        .map(|info| format!("{} ({})", info.kind, info.short))
        .collect();
    format!("{}; singular or plural", names.join(", "))
}

/// The OpenAPI schemas of each kind's manifest and spec, and of their parts.
pub fn schemas() -> Vec<(String, RefOr<Schema>)> {
    let mut schemas = Vec::new();
    for kind in Kind::ALL {
        let mut manifest = ObjectBuilder::new()
            .description(Some(kind.info().description))
            .property(
                "kind",
                ObjectBuilder::new()
                    .schema_type(Type::String)
                    .enum_values(Some([kind.as_str()])),
            )
            .property("domain", name_schema())
            .property("name", name_schema())
            .property("version", String::schema())
            .property("spec", Ref::from_schema_name(format!("{kind}Spec")))
            .required("kind")
            .required("name");
        if kind != Kind::Domain {
            manifest = manifest.required("domain").required("spec");
        }
        let spec = kind.schema(&mut schemas);
        schemas.extend([
            (format!("{kind}Spec"), spec),
            (format!("{kind}Manifest"), manifest.into()),
        ]);
    }
    schemas
}

/// The OpenAPI schema of a name.
pub fn name_schema() -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::String)
        .pattern(Some("^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$"))
}

/// The OpenAPI schema of a list of manifests.
pub(crate) fn manifests_schema() -> ArrayBuilder {
    let manifests = Kind::ALL.map(|kind| Ref::from_schema_name(format!("{kind}Manifest")));
    let any = manifests
        .into_iter()
        .fold(OneOfBuilder::new().schema_type(Type::Object), OneOfBuilder::item);
    ArrayBuilder::new()
        .items(any)
        .description(Some("Objects, optionally with the expected `version`."))
        .default(Some(serde_json::json!([])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_parses_from_singular_plural_and_short_names() {
        for text in ["Network", "network", "networks", "NET"] {
            assert_eq!(parse(text), Ok(Kind::Network), "{text}");
        }
        for text in ["SecurityPolicy", "securitypolicies", "policy", "Policies"] {
            assert_eq!(parse(text), Ok(Kind::SecurityPolicy), "{text}");
        }
        let error = parse("netwrk").expect_err("unknown kind");
        assert!(error.contains("did you mean Network?"), "{error}");
        for info in all() {
            for name in [&info.kind, &info.plural, &info.short] {
                assert_eq!(
                    parse(name).map(|kind| kind.to_string()),
                    Ok(info.kind.clone()),
                    "{name}"
                );
            }
        }
    }
}
