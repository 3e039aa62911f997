//! Typed requests for the routes that most programs need.

use overlay::object::Kind;

use crate::client::Client;
use crate::error::Error;
use crate::types::{Applied, Apply, Attach, Attached, Deleted, Detached, NodeIdentity, Object, Peer, Release, Status};

impl Client {
    /// The identity of the responding node.
    pub async fn node(&self) -> Result<NodeIdentity, Error> {
        self.get("/v1/node").await
    }

    /// The status of the responding node.
    pub async fn status(&self) -> Result<Status, Error> {
        self.get("/v1/status").await
    }

    /// The other nodes of the cluster.
    pub async fn peers(&self) -> Result<Vec<Peer>, Error> {
        self.get("/v1/peers").await
    }

    /// One object, without `status.programmed`, for which the node would have to ask the other hosts.
    pub async fn object(&self, kind: Kind, domain: &str, name: &str) -> Result<Object, Error> {
        self.get(&format!("{}?programmed=false", object_path(kind, domain, name)))
            .await
    }

    /// The objects of a kind, in one domain or in all that the user may read.
    pub async fn objects(&self, kind: Kind, domain: Option<&str>) -> Result<Vec<Object>, Error> {
        let path = match domain {
            Some(domain) => format!("/v1/domains/{}/{kind}", path_segment(domain)),
            None => format!("/v1/objects/{kind}"),
        };
        self.get(&path).await
    }

    /// Creates or updates objects.
    pub async fn apply(&self, request: &Apply) -> Result<Applied, Error> {
        self.post("/v1/apply", request).await
    }

    /// Deletes an object that no other depends on.
    pub async fn delete_object(&self, kind: Kind, domain: &str, name: &str) -> Result<Deleted, Error> {
        self.delete(&object_path(kind, domain, name)).await
    }

    /// Attaches an endpoint to the node's host.
    pub async fn attach(&self, domain: &str, endpoint: &str, request: &Attach) -> Result<Attached, Error> {
        self.post(&endpoint_path(domain, endpoint, "attach"), request).await
    }

    /// Detaches an endpoint if it is on the node's host.
    pub async fn release(&self, domain: &str, endpoint: &str, request: &Release) -> Result<Detached, Error> {
        self.post(&endpoint_path(domain, endpoint, "release"), request).await
    }
}

fn object_path(kind: Kind, domain: &str, name: &str) -> String {
    format!("/v1/domains/{}/{kind}/{}", path_segment(domain), path_segment(name))
}

fn endpoint_path(domain: &str, endpoint: &str, action: &str) -> String {
    format!(
        "/v1/endpoints/{}/{}/{action}",
        path_segment(domain),
        path_segment(endpoint)
    )
}

/// Makes a name or ID safe as a URL path segment (RFC 3986 section 3.3). Valid ones are unchanged, and the daemon
/// reports invalid ones.
#[must_use]
pub fn path_segment(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
    text.chars().map(|c| if plain(c) { c } else { '_' }).collect()
}
