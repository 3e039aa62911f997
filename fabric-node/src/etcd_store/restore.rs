//! Reads a cluster's objects from etcd, for `fabric-node init --restore`.

use std::cmp::Reverse;

use etcd_client::{KeyValue, KvClient};
use fabric_client::backup::{Backup, FORMAT, Header, SavedVersion};
use membership::record::signed::Signed;

use super::keys::{Keys, RESPONSE_MAX, read_range};
use crate::config::{Etcd, Server};
use crate::display::rfc3339;
use crate::etcd::{SessionError, connect};
use crate::packages;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error("cannot read from etcd: {0}")]
    Unavailable(String),
    #[error("etcd holds no cluster below {0}/: check `prefix` under [store]")]
    Empty(String),
    #[error("choose one of the clusters in etcd, listed with the most recently used first:{0}")]
    Ambiguous(String),
}

/// Reads the cluster with this ID, or the only one.
pub(crate) async fn read_backup(etcd: &Etcd, cluster: Option<&str>) -> Result<Backup, RestoreError> {
    let mut causes = Vec::new();
    for server in &etcd.servers {
        match read_from(etcd, server, cluster).await {
            Ok(result) => return result,
            Err(error) => causes.push(format!("{}: {}", server.url(), error.explain(etcd))),
        }
    }
    Err(RestoreError::Unavailable(causes.join("; ")))
}

async fn read_from(
    etcd: &Etcd,
    server: &Server,
    wanted: Option<&str>,
) -> Result<Result<Backup, RestoreError>, SessionError> {
    let mut kv = connect(etcd, server)
        .await?
        .kv_client()
        .max_decoding_message_size(RESPONSE_MAX);
    let folder = Keys::markers(&etcd.prefix);
    let (mut markers, _) = read_range(&mut kv, folder.clone()).await?;
    markers.sort_by_key(|it| Reverse(it.mod_revision()));
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let id = |marker: &KeyValue| text(&marker.key()[folder.start.len()..]);
    let matching = Vec::from_iter(markers.iter().filter(|it| wanted.is_none_or(|wanted| id(it) == wanted)));
    Ok(match matching[..] {
        [marker] => Ok(read_cluster(&mut kv, &etcd.prefix, id(marker), text(marker.value())).await?),
        _ if markers.is_empty() => Err(RestoreError::Empty(etcd.prefix.clone())),
        _ => {
            let line = |it| format!("\n  --restore etcd:{} ({})", id(it), text(KeyValue::value(it)));
            Err(RestoreError::Ambiguous(markers.iter().map(line).collect()))
        }
    })
}

async fn read_cluster(kv: &mut KvClient, prefix: &str, cluster: String, name: String) -> Result<Backup, SessionError> {
    let keys = Keys::new(prefix, &cluster);
    let (mut versions, mut objects, mut packages, mut newest) = (Vec::new(), 0, Vec::new(), Default::default());
    for entry in read_range(kv, keys.objects()).await?.0 {
        let object = keys.decode(&entry)?;
        let stored = Vec::from_iter(object.versions.iter().map(Signed::value));
        newest = stored.iter().map(|it| it.stamp).fold(newest, Ord::max);
        if stored.iter().all(|it| it.body.is_none()) {
            continue;
        }
        if packages::digest(stored[0]).is_some() {
            let (entries, _) = read_range(kv, keys.packages(&object.id)).await?;
            packages.extend(entries.iter().map(|it| it.value().to_vec()));
        }
        objects += 1;
        versions.extend(stored.into_iter().map(|it| SavedVersion {
            domain: object.id.domain.clone(),
            key: it.key.clone(),
            stamp: it.stamp,
            author: it.author.to_string(),
            body: it.body.clone(),
        }));
    }
    let head = Header {
        format: FORMAT,
        cluster,
        cluster_name: name,
        node_name: String::new(),
        taken: rfc3339(newest),
        software: env!("CARGO_PKG_VERSION").to_owned(),
    };
    Ok(Backup {
        allocations: Default::default(),
        head,
        versions,
        objects,
        packages,
    })
}
