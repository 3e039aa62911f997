//! Serves the API on a unix socket.
//!
//! The socket's file permissions control access. The caller is identified by its peer credentials.

use std::future::Future;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use axum::Router;
use nix::unistd::{Group, Uid, User};
use tokio::net::{UnixListener, UnixStream};

use super::connections::{Connections, accept_with_retry};
use crate::api::backend::Author;

/// Maximum number of concurrent connections. Further clients wait, and idle connections time out.
const CONNECTIONS_MAX: usize = 256;

/// Why the API cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Another process listens on the socket.
    #[error("another daemon listens on {0}; stop it or choose another --api")]
    InUse(PathBuf),
    /// The path exists and is not a socket.
    #[error("{0} exists and is not a socket; choose another --api")]
    NotASocket(PathBuf),
    /// The group does not exist.
    #[error("there is no group {0:?} (api.group)")]
    NoGroup(String),
    /// The address cannot be listened on.
    #[error("the API cannot be served on {address} (api.https): {source}")]
    Address {
        /// The listen address.
        address: SocketAddr,
        /// The underlying error.
        source: std::io::Error,
    },
    /// TLS cannot be set up.
    #[error("the API cannot be served over TLS (api.https): {0}")]
    Tls(#[from] membership::pki::PkiError),
    /// A file or socket operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The path of the socket.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
}

/// Binds the socket, creating its directory and replacing a stale socket. Fails if the socket is in use.
pub async fn bind(path: &Path, group: Option<&str>) -> Result<UnixListener, ServeError> {
    let io = |source| ServeError::Io {
        path: path.to_owned(),
        source,
    };
    let gid = group.map(gid_of).transpose()?;
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(parent)
            .map_err(io)?;
    }
    remove_stale(path).await?;
    let listener = bind_private(path).map_err(io)?;
    if let Some(gid) = gid {
        nix::unistd::chown(path, None, Some(gid)).map_err(|error| io(error.into()))?;
    }
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660)).map_err(io)?;
    Ok(listener)
}

/// Binds with mode 0600, so that other users cannot connect before the group is set. Linux copies the mode from the
/// socket to its file.
fn bind_private(path: &Path) -> std::io::Result<UnixListener> {
    use nix::sys::socket;
    let flags = socket::SockFlag::SOCK_CLOEXEC | socket::SockFlag::SOCK_NONBLOCK;
    let socket = socket::socket(socket::AddressFamily::Unix, socket::SockType::Stream, flags, None)?;
    nix::sys::stat::fchmod(&socket, nix::sys::stat::Mode::S_IRUSR | nix::sys::stat::Mode::S_IWUSR)?;
    socket::bind(socket.as_raw_fd(), &socket::UnixAddr::new(path)?)?;
    socket::listen(&socket, socket::Backlog::new(128)?)?;
    UnixListener::from_std(std::os::unix::net::UnixListener::from(socket))
}

/// Serves until `stop` resolves; requests in progress are finished.
pub async fn serve(listener: UnixListener, router: Router, stop: impl Future<Output = ()> + Send) {
    serve_borrowed(&listener, router, stop).await;
}

pub(crate) async fn serve_borrowed(listener: &UnixListener, router: Router, stop: impl Future<Output = ()> + Send) {
    let connections = Connections::new(router, CONNECTIONS_MAX);
    let accept = async {
        loop {
            let place = connections.acquire().await;
            let stream = accept_with_retry(|| listener.accept()).await.0;
            let author = author(&stream);
            connections.serve(stream, author, Default::default(), place);
        }
    };
    tokio::select! {
        () = stop => {}
        () = accept => {}
    }
    connections.shut_down().await;
}

pub(crate) fn gid_of(name: &str) -> Result<nix::unistd::Gid, ServeError> {
    match Group::from_name(name) {
        Ok(Some(group)) => Ok(group.gid),
        Ok(None) | Err(_) => Err(ServeError::NoGroup(name.to_owned())),
    }
}

async fn remove_stale(path: &Path) -> Result<(), ServeError> {
    let io = |source| ServeError::Io {
        path: path.to_owned(),
        source,
    };
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io(error)),
        Ok(found) if !found.file_type().is_socket() => Err(ServeError::NotASocket(path.to_owned())),
        Ok(_) if UnixStream::connect(path).await.is_ok() => Err(ServeError::InUse(path.to_owned())),
        Ok(_) => std::fs::remove_file(path).map_err(io),
    }
}

fn author(stream: &UnixStream) -> Author {
    let uid = stream.peer_cred().map(|peer| Uid::from_raw(peer.uid()));
    Author::Local(uid.map_or_else(|_| "unknown".to_owned(), user_name))
}

fn user_name(uid: Uid) -> String {
    match User::from_uid(uid) {
        Ok(Some(user)) => user.name,
        Ok(None) | Err(_) => format!("uid:{uid}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bind_replaces_stale_socket_but_not_live_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("run/fabric/api.sock");
        let first = bind(&path, None).await.expect("bound");
        let mode = std::fs::metadata(&path).expect("a socket").permissions().mode();
        assert_eq!(mode & 0o777, 0o660);
        assert!(matches!(bind(&path, None).await, Err(ServeError::InUse(_))));
        drop(first);
        bind(&path, None).await.expect("the stale socket is replaced");
    }

    #[tokio::test]
    async fn bind_does_not_replace_regular_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("api.sock");
        std::fs::write(&path, "mine").expect("written");
        assert!(matches!(bind(&path, None).await, Err(ServeError::NotASocket(_))));
        assert_eq!(std::fs::read_to_string(&path).expect("still there"), "mine");
    }

    #[tokio::test]
    async fn bind_reports_unknown_group() {
        let dir = tempfile::tempdir().expect("a directory");
        let error = bind(&dir.path().join("api.sock"), Some("no-such-group")).await;
        assert!(matches!(error, Err(ServeError::NoGroup(name)) if name == "no-such-group"));
    }
}
