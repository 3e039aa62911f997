//! Checks a package, sends it to the other nodes and writes its Function.

use std::collections::BTreeSet;
use std::time::Duration;

use data_encoding::BASE64;
use datapath::Tester;
use futures::{StreamExt as _, stream};
use membership::id::Scope;
use overlay::function::{Config, Digest};
use overlay::object::FunctionSpec;
use serde_json::json;

use crate::api::backend::Author;
use crate::api::types::chain::Push;
use crate::api::types::error::ApiError;
use crate::api::types::{Applied, Apply};
use crate::objects::apply::apply;
use crate::objects::store::ObjectStore;
use crate::rpc::Client;
use crate::{packages, wallclock};

const SEND_TIMEOUT: Duration = Duration::from_secs(3);
const PARALLEL: usize = 32;
const PACKAGES_MAX: usize = 512;

pub(crate) async fn push(store: &ObjectStore, author: &Author, push: Push) -> Result<Applied, ApiError> {
    author.check(&push.domain, true)?;
    let bytes = BASE64
        .decode(push.package.as_bytes())
        .map_err(|error| ApiError::bad_request(format!("package is not base64: {error}")))?;
    let (spec, object) = FunctionSpec::of_package(&bytes).map_err(refused)?;
    let objects = vec![json!({"kind": "Function", "domain": push.domain, "name": push.name, "spec": spec})];
    // A dry run checks the signature first, so only a trusted signer's code reaches the ELF parser and the kernel.
    apply(
        store,
        author,
        Apply {
            objects: objects.clone(),
            dry_run: true,
            ..Apply::default()
        },
        None,
        0,
    )
    .await
    .map_err(|error| {
        error
            .details
            .first()
            .map(|detail| refused(&detail.message))
            .unwrap_or(error)
    })?;
    check_share(store, &push.domain, spec.digest).await?;
    let verify = move || Tester::load(&object, &spec.manifest, &Config::blank(&spec.manifest)).map(drop);
    tokio::task::spawn_blocking(verify)
        .await
        .map_err(refused)?
        .map_err(refused)?;
    store.context.store_package(bytes.clone()).await?;
    // The package precedes the object, so that hosts switch without a gap. A node that misses it fetches it later.
    let send = async |node| {
        drop(
            Client::new(&store.context, node, SEND_TIMEOUT)
                .store_package(bytes.clone())
                .await,
        )
    };
    stream::iter(store.context.live_peers())
        .for_each_concurrent(PARALLEL, &send)
        .await;
    apply(
        store,
        author,
        Apply {
            objects,
            wait: true,
            ..Apply::default()
        },
        None,
        0,
    )
    .await
    .map(|(applied, _)| applied)
}

/// Every node keeps each pushed package for [`packages::RETENTION`], so a domain may push only so many in that time.
async fn check_share(store: &ObjectStore, domain: &str, digest: Digest) -> Result<(), ApiError> {
    let scope = Scope::Domain(domain.parse().map_err(refused)?);
    let history = store.membership.history(&scope).await.map_err(refused)?;
    let since = wallclock::since_epoch().saturating_sub(packages::RETENTION).as_millis() as u64;
    let recent = history.iter().map(|it| it.value()).filter(|it| it.stamp.millis > since);
    let pushed: BTreeSet<_> = recent.filter_map(packages::digest).collect();
    if pushed.len() >= PACKAGES_MAX && !pushed.contains(&digest) {
        return Err(refused(format!(
            "domain {domain} has pushed {PACKAGES_MAX} packages in the last 30 days"
        )));
    }
    Ok(())
}

fn refused(cause: impl std::fmt::Display) -> ApiError {
    ApiError::refused(format!("package refused: {cause}"))
}
