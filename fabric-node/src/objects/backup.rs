//! Streams a consistent backup of all objects.

use std::collections::BTreeSet;

use membership::id::{Label, Scope};
use membership::replica::Siblings;
use overlay::function::Digest;

use crate::api::backend::Chunks;
use crate::api::types::error::ApiError;
use crate::backup::{FORMAT, Head, Writer};
use crate::display::rfc3339;
use crate::packages::{self, Packages};
use crate::reconcile::views::Sight;

/// Bytes that are gathered before they are sent.
const CHUNK: usize = 64 * 1024;

/// The backup, piece by piece. What it holds is what this node held when it was called.
pub(crate) fn backup(sight: &Sight, packages: &Packages) -> Result<Chunks, ApiError> {
    // What a removed node holds is old, and would take the place of the last good backup.
    sight.membership.check_member()?;
    let objects: Vec<(Label, Siblings)> = sight.membership.read(|replica| {
        let domains = replica.scopes().filter_map(|scope| match scope {
            Scope::System => None,
            Scope::Domain(domain) => Some((scope, domain)),
        });
        let objects = domains.flat_map(|(scope, domain)| {
            let objects = replica.intents(scope).map(|(_, versions)| versions);
            let there = objects.filter(|versions| versions.all().any(|version| version.body.is_some()));
            there.map(|versions| (domain.clone(), versions.clone()))
        });
        objects.collect()
    });
    let cluster = sight.membership.cluster();
    let head = Head {
        format: FORMAT,
        cluster: cluster.id.to_string(),
        cluster_name: cluster.name.to_string(),
        node_name: sight.name(),
        taken: rfc3339(sight.membership.stamp()),
        software: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let mut writer = Writer::default();
    let first = writer
        .head(&head)
        .map_err(|error| ApiError::internal(error.to_string()))?;
    tracing::info!(objects = objects.len(), "sending a backup");
    Ok(Box::new(Lines {
        first: Some(first),
        digests: objects
            .iter()
            .flat_map(|(_, versions)| versions.all())
            .filter_map(packages::digest)
            .collect(),
        packages: packages.clone(),
        objects: objects.into_iter(),
        writer: Some(writer),
    }))
}

/// The lines, some at a time. It ends early, and so without a last line, where an object cannot be written.
struct Lines {
    first: Option<Vec<u8>>,
    objects: std::vec::IntoIter<(Label, Siblings)>,
    writer: Option<Writer>,
    digests: BTreeSet<Digest>,
    packages: Packages,
}

impl Iterator for Lines {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut writer = self.writer.take()?;
        let mut chunk = self.first.take().unwrap_or_default();
        for (domain, versions) in self.objects.by_ref() {
            chunk.extend(writer.object(&domain, versions.all()).ok()?.unwrap_or_default());
            if chunk.len() >= CHUNK {
                self.writer = Some(writer);
                return Some(chunk);
            }
        }
        while let Some(digest) = self.digests.pop_first() {
            if let Some(package) = self.packages.get(&digest) {
                chunk.extend(writer.package(&package).ok()?);
                self.writer = Some(writer);
                return Some(chunk);
            }
            tracing::warn!(%digest, "the backup lacks a package that this node does not have");
        }
        chunk.extend(writer.tail().ok()?);
        Some(chunk)
    }
}
