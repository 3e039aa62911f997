//! Turns stored objects into manifests that can be kept in version control and applied repeatedly.

use fabric_client::types::Object;
use serde::Serialize;
use serde_json::Value;

#[derive(Clone, Serialize)]
pub(crate) struct Manifest<'a> {
    kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'a str>,
    name: &'a str,
    spec: Value,
}

/// Leaves out the endpoints of containers, which their runtimes create.
pub(crate) fn manifests(objects: &[Object]) -> Vec<Manifest<'_>> {
    let declared = objects.iter().filter(|object| object.spec.get("container").is_none());
    declared.map(Manifest::without_defaults).collect()
}

impl<'a> Manifest<'a> {
    pub(crate) fn of(object: &'a Object) -> Self {
        Self {
            kind: &object.kind,
            domain: (object.kind != "Domain").then_some(&object.domain),
            name: &object.name,
            spec: object.spec.clone(),
        }
    }

    /// A field has its default if the manifest means the same without it.
    fn without_defaults(object: &'a Object) -> Self {
        let mut manifest = Self::of(object);
        let meaning = manifest.parsed();
        for field in object.spec.as_object().into_iter().flat_map(|spec| spec.keys()) {
            let mut shorter = manifest.clone();
            shorter
                .spec
                .as_object_mut()
                .into_iter()
                .for_each(|spec| spec.retain(|key, _| key != field));
            if meaning.is_some() && shorter.parsed() == meaning {
                manifest = shorter;
            }
        }
        manifest
    }

    fn parsed(&self) -> Option<overlay::object::Object> {
        let text = serde_json::to_string(self).ok()?;
        Some(overlay::manifest::parse("", &text).ok()?.pop()?.object)
    }
}
