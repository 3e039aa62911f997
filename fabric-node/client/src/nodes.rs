//! The nodes that a client may use, and failover between them.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use crate::address::Api;
use crate::error::Error;
use crate::identity::Identity;
use crate::stream::{self, Stream};

/// How long a connection attempt runs alone, before the next node is tried as well.
const HEAD_START: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Nodes {
    pub(crate) addresses: Vec<Api>,
    identity: Option<Identity>,
    /// The index of the node to try first. A client stays with a working node, so that it reads its own writes.
    preferred: AtomicUsize,
}

impl Nodes {
    pub(crate) fn new(api: Api, identity: Option<&Path>) -> Result<Self, Error> {
        let addresses = flatten(api);
        let remote = addresses.iter().find(|api| matches!(api, Api::Https { .. }));
        let identity = remote.map(|api| Identity::read(identity.ok_or_else(|| Error::NoIdentity(api.to_string()))?));
        Ok(Self {
            identity: identity.transpose()?,
            addresses,
            preferred: AtomicUsize::new(0),
        })
    }

    /// Connects to the first node that accepts, and returns its index.
    pub(crate) async fn connect(&self) -> Result<(usize, Box<dyn Stream>), Error> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut untried = (first..self.addresses.len()).chain(0..first);
        let mut attempts = FuturesUnordered::new();
        let mut errors = Vec::new();
        loop {
            if let Some(node) = untried.next() {
                attempts.push(async move { self.connect_to(node).await.map(|stream| (node, stream)) });
            }
            match timeout(HEAD_START, attempts.next()).await {
                Ok(Some(Ok((node, stream)))) => {
                    self.preferred.store(node, Ordering::Relaxed);
                    return Ok((node, stream));
                }
                Ok(Some(Err(error))) => errors.push(error),
                Ok(None) => return Err(self.summarize(errors)),
                Err(_still_connecting) => {}
            }
        }
    }

    /// Makes the next request start with another node.
    pub(crate) fn avoid(&self, node: usize) {
        let next = (node + 1) % self.addresses.len();
        let _moved_already = self
            .preferred
            .compare_exchange(node, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    async fn connect_to(&self, node: usize) -> Result<Box<dyn Stream>, Error> {
        let api = &self.addresses[node];
        match (api, &self.identity) {
            (Api::Unix(socket), _) => stream::unix(socket).await,
            (Api::Https { host, port }, Some(identity)) => stream::https(&api.to_string(), host, *port, identity).await,
            _ => Err(Error::NoIdentity(api.to_string())),
        }
    }

    /// Any other error says more than that of an unreachable node.
    fn summarize(&self, errors: Vec<Error>) -> Error {
        let mut causes = Vec::new();
        for error in errors {
            match error {
                Error::Unreachable { why, .. } => causes.push(why),
                other => return other,
            }
        }
        causes.dedup();
        Error::Unreachable {
            api: Api::Any(self.addresses.clone()).to_string(),
            why: causes.join("; "),
        }
    }
}

fn flatten(api: Api) -> Vec<Api> {
    match api {
        Api::Any(nodes) => nodes.into_iter().flat_map(flatten).collect(),
        one => vec![one],
    }
}
