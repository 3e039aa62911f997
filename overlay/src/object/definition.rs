//! The trait through which each kind declares its numbered fields, references and table columns.

use membership::id::Label;

use super::Kind;

/// Implemented by the spec of every kind.
pub(crate) trait Definition {
    /// Every field of the manifest form. A field added after the kind's release must not be serialized while it is
    /// unset.
    const FIELDS: &[Field];
    /// The columns of `fabricctl get` between the name and the conditions.
    const COLUMNS: &[Column];

    /// The objects that this one needs, besides its Domain. Deleting one of them requires a cascade.
    fn references(&self) -> Vec<(Kind, &Label)> {
        Vec::new()
    }
}

/// A top-level field of a spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field {
    /// Its key in stored records. Never changed or reused.
    pub number: u16,
    /// Its key in manifests.
    pub name: &'static str,
    /// The cluster version that introduced it.
    pub since: u16,
}

impl Field {
    /// A field that has existed since its kind was introduced.
    pub(crate) const fn new(number: u16, name: &'static str) -> Self {
        Self { number, name, since: 1 }
    }

    /// The same field, introduced in a later cluster version.
    pub(crate) const fn since(self, since: u16) -> Self {
        Self { since, ..self }
    }
}

/// The header and content of a column of `fabricctl get`.
pub type Column = (&'static str, Cell);

/// What a column shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cell {
    /// A field of the spec, or a path such as `manifest/name`.
    Spec(&'static str),
    /// The length of a list in the spec.
    Count(&'static str),
    /// A label selector in the spec.
    Selector(&'static str),
    /// A field of the status.
    Status(&'static str),
    /// The host on which the object is attached.
    Host,
    /// A load balancer's own and intercepted addresses.
    ServiceAddresses,
    /// A load balancer's ports.
    ServicePorts,
    /// The number of a load balancer's healthy backends.
    Healthy,
}
