//! Errors from loading and removing functions. Messages suggest a remedy.

use std::io;
use std::path::PathBuf;

use membership::id::Label;
use overlay::name::DomainName;

use crate::error::Error;

/// Why a function cannot be loaded or removed.
#[derive(Debug, thiserror::Error)]
pub enum FunctionError {
    /// The domain is not installed on this host.
    #[error("the domain {0} is not active on this host: check its name and state in `fabricctl status`")]
    NoDomain(DomainName),
    /// No such function.
    #[error(
        "the domain {domain} has no function {name} on this host: see `fabricctl function list`, or use `fabricctl delete function` for a pushed function"
    )]
    NoFunction {
        /// The domain.
        domain: DomainName,
        /// The function.
        name: Label,
    },
    /// A function of this name is loaded at the other hook.
    #[error("{0} is loaded at the other hook: remove it first, or take another name")]
    OtherHook(Label),
    /// The chain is full.
    #[error("the domain has eight functions at this hook already: remove one first")]
    TooMany,
    /// No slots are free for another chain.
    #[error("this host has no room for another chain of functions: remove functions of other domains first")]
    NoRoom,
    /// A hitless upgrade is in progress.
    #[error("a datapath upgrade is in progress: try again in a few seconds")]
    Succession,
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file is not a valid function object.
    #[error("{path} is not a valid function: {why}")]
    Object {
        /// The file.
        path: PathBuf,
        /// The reason and a remedy.
        why: String,
    },
    /// The function violates a restriction.
    #[error("{path} is refused: {what}")]
    Refused {
        /// The file.
        path: PathBuf,
        /// The violation.
        what: Refusal,
    },
    /// A datapath operation failed.
    #[error(transparent)]
    Datapath(#[from] Error),
}

/// A restriction that a function violates.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The function calls a BPF helper that is not permitted.
    #[error("it calls the kernel's helper {0}, which is not one that functions may call (the SDK's README lists them)")]
    Helper(i32),
    /// The function calls a kernel function (kfunc).
    #[error("it calls a function inside the kernel: functions call helpers only")]
    KernelFunction,
    /// The function references a kernel symbol, or a map that is not its own.
    #[error("it references an external symbol: functions may use only their own maps")]
    Foreign,
    /// The function contains an unsupported instruction.
    #[error("it has an instruction (code {0:#04x}) that is not supported: compile it with a current compiler")]
    Instruction(u8),
    /// The function has a map with an unsupported type or flags.
    #[error("its map {0} has an unsupported type: use a hash, an array, an LRU hash or a trie")]
    MapKind(String),
    /// The function has a pinned map, which other programs could open.
    #[error("its map {0} is pinned: functions cannot share maps")]
    Pinned(String),
    /// The function exceeds a size limit.
    #[error("{what} exceeds {most}: make it smaller")]
    Size {
        /// The quantity that is too large.
        what: &'static str,
        /// The limit.
        most: usize,
    },
    /// The function does not declare its licence.
    #[error("it declares no licence: add a section `license`")]
    Licence,
    /// The verifier found that the function writes to packets or reads forbidden data.
    #[error("the kernel's verifier finds that it writes packets or reads data that functions may not access: {0}")]
    Writes(String),
    /// The verifier rejected the function.
    #[error("the kernel's verifier refuses it: {0}")]
    Verifier(String),
}
