//! Runs work in another network namespace, on a dedicated thread that is never reused.
//!
//! The thread sees that namespace's `/proc/sys/net`.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::thread;

use nix::sched::{CloneFlags, setns};
use nix::sys::statfs::{NSFS_MAGIC, fstatfs};

use super::file;
use super::netlink::Netlink;
use crate::error::Error;

/// An open network namespace.
#[derive(Debug)]
pub(crate) struct Namespace {
    file: File,
    path: PathBuf,
}

/// Uniquely identifies a namespace for as long as it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Identity {
    device: u64,
    inode: u64,
}

impl Namespace {
    /// Opens a namespace file. Anything else, such as a FIFO or a device, is refused without blocking.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = file::open(path)?;
        if fstatfs(&file)?.filesystem_type() != NSFS_MAGIC {
            return Err(io::Error::other(
                "it is not a network namespace: name a file under /run/netns",
            ));
        }
        Ok(Self {
            file,
            path: path.to_owned(),
        })
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    pub(crate) fn identity(&self) -> io::Result<Identity> {
        self.file.metadata().map(|m| Identity {
            device: m.dev(),
            inode: m.ino(),
        })
    }

    pub(crate) fn try_clone(&self) -> Result<Self, Error> {
        Ok(Self {
            file: self.file.try_clone().map_err(Error::file("open", &self.path))?,
            path: self.path.clone(),
        })
    }

    /// Runs brief `work` on a new thread in the namespace, and waits for it. Sockets that it opens stay there.
    pub(crate) fn call<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, Error> {
        let inside = || setns(&self.file, CloneFlags::CLONE_NEWNET).map(|()| work());
        let done = thread::scope(|scope| scope.spawn(inside).join()).map_err(|_| Error::Thread(self.path.clone()))?;
        done.map_err(|errno| Error::file("enter the network namespace", &self.path)(errno.into()))
    }

    /// Runs `work` on a new thread in the namespace, with a netlink connection to that namespace.
    pub(crate) async fn run<W, T>(&self, work: W) -> Result<T, Error>
    where
        W: AsyncFnOnce(&Netlink) -> Result<T, Error> + Send + 'static,
        T: Send + 'static,
    {
        let file = self.file.try_clone().map_err(Error::file("open", &self.path))?;
        let path = self.path.clone();
        let (done, result) = tokio::sync::oneshot::channel();
        let spawned = thread::Builder::new().name("fabric-netns".into()).spawn(move || {
            // Sending fails only if the caller was cancelled.
            let _ = done.send(enter(file, &path, work));
        });
        spawned.map_err(Error::file("start a thread for", &self.path))?;
        result.await.map_err(|_| Error::Thread(self.path.clone()))?
    }
}

fn enter<W, T>(file: File, path: &Path, work: W) -> Result<T, Error>
where
    W: AsyncFnOnce(&Netlink) -> Result<T, Error>,
{
    setns(&file, CloneFlags::CLONE_NEWNET).map_err(|e| Error::file("enter the network namespace", path)(e.into()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Error::file("start a runtime in", path))?;
    runtime.block_on(async { work(&Netlink::connect()?).await })
}

/// The identity of the namespace at a path; `None` if the path is inaccessible.
pub(crate) fn identity(path: &Path) -> Option<Identity> {
    path.metadata().ok().map(|m| Identity {
        device: m.dev(),
        inode: m.ino(),
    })
}

/// The namespace of this thread.
pub(crate) fn own() -> Option<Identity> {
    identity(Path::new("/proc/thread-self/ns/net"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_accepts_only_namespaces() {
        assert!(Namespace::open(Path::new("/proc/self/ns/net")).is_ok());
        let why = Namespace::open(Path::new("/proc/self/exe")).expect_err("a program");
        assert!(why.to_string().contains("not a network namespace"), "{why}");
    }

    #[test]
    fn fifo_is_refused_without_blocking() {
        let folder = tempfile::tempdir().expect("a folder");
        let fifo = folder.path().join("fifo");
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).expect("a FIFO");
        let why = Namespace::open(&fifo).expect_err("a FIFO");
        assert!(why.to_string().contains("not a network namespace"), "{why}");
    }
}
