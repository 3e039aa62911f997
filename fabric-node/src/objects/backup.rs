//! Streams a consistent backup of all objects.

use std::collections::BTreeSet;

use fabric_client::backup::{Allocations, FORMAT, Header, Writer};
use membership::id::{Label, Scope};
use membership::replica::Siblings;
use overlay::function::Digest;

use crate::api::backend::Chunks;
use crate::api::types::error::ApiError;
use crate::blocking::blocking;
use crate::display::rfc3339;
use crate::packages::{self, Packages};
use crate::reconcile::quarantine::Quarantine;
use crate::reconcile::views::ViewReader;

/// The size in bytes at which a chunk is sent.
const CHUNK: usize = 64 * 1024;

/// Takes a snapshot of this node's objects, and returns the backup as a stream of chunks.
pub(crate) fn backup(
    view_reader: &ViewReader,
    packages: &Packages,
    quarantine: &Quarantine,
) -> Result<Chunks, ApiError> {
    // A removed node's data is stale, and must not overwrite the last good backup.
    view_reader.membership.check_member()?;
    let objects: Vec<(Label, Siblings)> = view_reader.membership.read(|replica| {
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
    let cluster = view_reader.membership.cluster();
    let head = Header {
        format: FORMAT,
        cluster: cluster.id.to_string(),
        cluster_name: cluster.name.to_string(),
        node_name: view_reader.node_name(),
        taken: rfc3339(view_reader.membership.stamp()),
        software: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let mut writer = Writer::with_allocations(blocking(|| allocations(view_reader, quarantine)));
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

/// Omits containers, which get new endpoints in a restored cluster, and domains whose records crash this node.
fn allocations(view_reader: &ViewReader, quarantine: &Quarantine) -> Allocations {
    let mut domains = view_reader.domains();
    for (domain, _) in quarantine.list() {
        domains.remove(&domain);
    }
    let domains = domains.into_iter().filter_map(|domain| {
        let view = view_reader.read_endpoints(&domain)?;
        let endpoints = view
            .endpoints
            .iter()
            .filter(|(_, endpoint)| endpoint.spec.container.is_none());
        Some((
            domain,
            endpoints
                .map(|(name, endpoint)| (name.clone(), endpoint.claimed.clone()))
                .collect(),
        ))
    });
    domains.collect()
}

/// Yields the backup's lines in chunks. If an object cannot be encoded, it ends early without the trailer line.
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
