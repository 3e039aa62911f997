//! The datapath's error type. Messages suggest a remedy, and the underlying cause is the error's source.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use aya::maps::MapError;
use aya::programs::ProgramError;

/// Why the datapath cannot be opened or updated.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A capability that the datapath needs is missing.
    #[error("{0} is missing: run as root, or with the capabilities that fabric-node.service lists")]
    Capability(&'static str),
    /// The kernel lacks required features. The text has its release and their names.
    #[error(
        "Linux {0} is too old for the eBPF programs: install 6.1 or later, or a kernel with these backports and BTF"
    )]
    Kernel(String),
    /// bpffs is not mounted and cannot be mounted.
    #[error(
        "no bpf file system at {path}: create that directory and run `mount -t bpf bpf {path}`, or change `bpffs` under [datapath]"
    )]
    Bpffs {
        /// The mount point.
        path: PathBuf,
        /// Why it could not be mounted.
        source: io::Error,
    },
    /// The eBPF object does not load.
    #[error("the eBPF programs do not load on this kernel: report this with the kernel's version")]
    Object(#[from] aya::EbpfError),
    /// A program is refused or cannot be attached.
    #[error("cannot {action} the eBPF program {program}")]
    Program {
        /// The operation that failed.
        action: &'static str,
        /// The program's name.
        program: &'static str,
        /// The cause.
        source: Box<ProgramError>,
    },
    /// The eBPF object lacks a part that this build needs.
    #[error("the eBPF object has no {0}: it belongs to another build; reinstall the package")]
    Part(&'static str),
    /// A map cannot be read or written.
    #[error("cannot {action} the eBPF map {table}")]
    Map {
        /// The operation that failed.
        action: &'static str,
        /// The map's name.
        table: &'static str,
        /// The cause.
        source: Box<MapError>,
    },
    /// The change cannot be applied incrementally.
    #[error("the domain {0} needs a full update")]
    Whole(overlay::name::DomainName),
    /// A map is full, or the domain has reached its share of it.
    #[error("the domain needs more entries in the eBPF map {table} than this host has left for it")]
    Full {
        /// The map's name.
        table: &'static str,
    },
    /// A map, program or link cannot be pinned.
    #[error("cannot pin {path}")]
    Pin {
        /// The pin's path.
        path: PathBuf,
        /// The cause.
        source: Box<aya::pin::PinError>,
    },
    /// A file operation failed, usually on a pin or a sysctl.
    #[error("cannot {action} {path}")]
    File {
        /// The operation that failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The kernel refused a netlink request.
    #[error("cannot {action}")]
    Netlink {
        /// The operation that failed.
        action: String,
        /// The cause.
        source: io::Error,
    },
    /// Another build's programs use an interface.
    #[error("{0} is in use by the previous datapath; the change applies when the upgrade completes")]
    InUse(String),
    /// No interface has the local tunnel address.
    #[error("no interface carries {0}: add the address to an interface or change the node's tunnel address")]
    Address(IpAddr),
    /// The encrypted tunnels cannot be set up.
    #[error("{problem}")]
    Encryption {
        /// What is wrong, with a remedy.
        problem: String,
        /// The cause.
        source: Option<io::Error>,
    },
    /// A worker thread in another network namespace ended without a result.
    #[error("a thread for work in the network namespace {0} ended early")]
    Thread(PathBuf),
    /// `nft` is missing, or has refused Fabric's rules.
    #[error("cannot run `nft` of the package nftables")]
    Nftables(#[source] io::Error),
}

impl Error {
    /// Wraps an aya error with the map's name. `E2BIG` becomes [`Error::Full`].
    pub(crate) fn map(action: &'static str, table: &'static str) -> impl FnOnce(MapError) -> Self {
        move |source| match io_kind(&source) {
            Some(nix::libc::E2BIG) => Self::Full { table },
            _ => Self::Map {
                action,
                table,
                source: Box::new(source),
            },
        }
    }

    pub(crate) fn program(action: &'static str, program: &'static str) -> impl FnOnce(ProgramError) -> Self {
        move |source| Self::Program {
            action,
            program,
            source: Box::new(source),
        }
    }

    pub(crate) fn pin(path: &Path) -> impl FnOnce(aya::pin::PinError) -> Self {
        move |source| Self::Pin {
            path: path.to_owned(),
            source: Box::new(source),
        }
    }

    pub(crate) fn file(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { action, path, source }
    }

    pub(crate) fn encryption(problem: impl Into<String>) -> Self {
        Self::Encryption {
            problem: problem.into(),
            source: None,
        }
    }

    pub(crate) fn netlink(action: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> Self {
        let action = action.into();
        move |source| Self::Netlink {
            action,
            source: netlink_io(source),
        }
    }

    /// Formats the error and its chain of causes on one line.
    pub(crate) fn with_causes(&self) -> String {
        let mut words = self.to_string();
        let mut cause = std::error::Error::source(self);
        while let Some(error) = cause {
            words = format!("{words}: {error}");
            cause = error.source();
        }
        words
    }

    /// The errno of a failed netlink request or file operation.
    pub(crate) fn errno(&self) -> Option<i32> {
        match self {
            Self::Netlink { source, .. } | Self::File { source, .. } => source.raw_os_error(),
            _ => None,
        }
    }

    /// Whether the request failed because its interface does not exist.
    pub(crate) fn is_gone(&self) -> bool {
        self.errno() == Some(nix::libc::ENODEV)
    }
}

fn io_kind(error: &MapError) -> Option<i32> {
    match error {
        MapError::SyscallError(e) => e.io_error.raw_os_error(),
        MapError::IoError(e) => e.raw_os_error(),
        _ => None,
    }
}

fn netlink_io(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_map_is_distinguished_from_other_errors() {
        let refused = |errno| MapError::IoError(io::Error::from_raw_os_error(errno));
        let full = Error::map("write", "PORTS")(refused(nix::libc::E2BIG));
        assert!(matches!(full, Error::Full { table: "PORTS" }));
        let broken = Error::map("write", "PORTS")(refused(nix::libc::EPERM));
        assert!(
            broken.with_causes().ends_with("Operation not permitted (os error 1)"),
            "{}",
            broken.with_causes()
        );
    }
}
