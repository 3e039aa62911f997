//! Writes a backup line by line.

use membership::id::Label;
use membership::record::Intent;
use overlay::object::{Kind, Spec};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::{Allocations, Header, ObjectLine, PackageLine, Trailer, Version};

/// Produces the lines of one backup and accumulates their digest.
#[derive(Debug, Clone, Default)]
pub struct Writer {
    digest: Sha256,
    objects: u64,
    allocations: Allocations,
}

impl Writer {
    /// A writer that records these addresses with their endpoints.
    #[must_use]
    pub fn with_allocations(allocations: Allocations) -> Self {
        Self {
            allocations,
            ..Self::default()
        }
    }

    /// The first line.
    pub fn head(&mut self, head: &Header) -> serde_json::Result<Vec<u8>> {
        self.line(head)
    }

    /// The line for an object, given its versions with the current one first. `None` if there are no versions.
    pub fn object<'a>(
        &mut self,
        domain: &Label,
        versions: impl IntoIterator<Item = &'a Intent>,
    ) -> serde_json::Result<Option<Vec<u8>>> {
        let versions: Vec<&Intent> = versions.into_iter().collect();
        let Some(shown) = versions.first() else { return Ok(None) };
        let endpoint = Kind::of_key(&shown.key).filter(|(kind, _)| *kind == Kind::Endpoint);
        let addresses = endpoint.and_then(|(_, name)| self.allocations.get_mut(domain)?.remove(&name));
        let line = ObjectLine {
            addresses: addresses.unwrap_or_default(),
            domain: domain.to_string(),
            kind: shown.key.kind.to_string(),
            name: shown.key.name.to_string(),
            versions: versions.iter().map(|version| saved(version)).collect(),
        };
        self.objects += 1;
        self.line(&line).map(Some)
    }

    /// The line of a function package.
    pub fn package(&mut self, bytes: &[u8]) -> serde_json::Result<Vec<u8>> {
        self.line(&PackageLine {
            package: data_encoding::BASE64.encode(bytes),
        })
    }

    /// The last line.
    pub fn tail(self) -> serde_json::Result<Vec<u8>> {
        let tail = Trailer {
            objects: self.objects,
            sha256: data_encoding::HEXLOWER.encode(&self.digest.finalize()),
        };
        let mut bytes = serde_json::to_vec(&tail)?;
        bytes.push(b'\n');
        Ok(bytes)
    }

    fn line(&mut self, value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
        let mut bytes = serde_json::to_vec(value)?;
        bytes.push(b'\n');
        self.digest.update(&bytes);
        Ok(bytes)
    }
}

fn saved(version: &Intent) -> Version {
    let spec = version.body.as_ref().and_then(|body| {
        let (kind, _) = Kind::of_key(&version.key)?;
        serde_json::to_value(Spec::decode(kind, body).ok()?).ok()
    });
    Version {
        millis: version.stamp.millis,
        logical: version.stamp.logical,
        author: version.author.to_string(),
        body: version.body.clone().filter(|_| spec.is_none()),
        spec,
    }
}
