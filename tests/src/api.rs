//! Calls a daemon's API over its Unix socket, without spawning `fabricctl`.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

/// Applies a manifest, and fails unless the daemon acknowledges it. `limit` is the read and write timeout.
pub fn apply(socket: &Path, manifest: &str, limit: Duration) -> Result<()> {
    call(socket, "POST /v1/apply", "application/yaml", manifest, limit).map(drop)
}

/// Attaches an endpoint, such as `red/web-1`, to an interface on the daemon's host.
pub fn attach(socket: &Path, endpoint: &str, interface: &str, limit: Duration) -> Result<()> {
    let request = format!("POST /v1/endpoints/{endpoint}/attach");
    let body = format!("{{\"interface\": \"{interface}\"}}");
    call(socket, &request, "application/json", &body, limit).map(drop)
}

/// Detaches an endpoint, such as `red/web-1`.
pub fn detach(socket: &Path, endpoint: &str, limit: Duration) -> Result<()> {
    let request = format!("POST /v1/endpoints/{endpoint}/detach");
    call(socket, &request, "application/json", "", limit).map(drop)
}

pub fn delete_endpoint(socket: &Path, domain: &str, name: &str, limit: Duration) -> Result<()> {
    let request = format!("DELETE /v1/domains/{domain}/endpoints/{name}");
    call(socket, &request, "application/json", "", limit).map(drop)
}

/// The response body of a GET request.
pub fn get(socket: &Path, path: &str, limit: Duration) -> Result<String> {
    call(socket, &format!("GET {path}"), "application/json", "", limit)
}

fn call(socket: &Path, request: &str, kind: &str, body: &str, limit: Duration) -> Result<String> {
    let mut stream = UnixStream::connect(socket).with_context(|| format!("calling {}", socket.display()))?;
    stream.set_read_timeout(Some(limit))?;
    stream.set_write_timeout(Some(limit))?;
    write!(
        stream,
        "{request} HTTP/1.1\r\nhost: fabric\r\ncontent-type: {kind}\r\ncontent-length: {}\r\n\
         connection: close\r\n\r\n{body}",
        body.len()
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(
        answer.starts_with("HTTP/1.1 20"),
        "the API answered {request}: {answer}"
    );
    Ok(answer.split_once("\r\n\r\n").context("no response body")?.1.to_owned())
}
