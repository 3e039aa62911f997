//! The `function` commands for authors.

use std::path::PathBuf;

use clap::{Subcommand, ValueEnum};
use membership::id::Label;

/// The commands that need no daemon.
#[derive(Debug, Subcommand)]
pub enum PackageCommand {
    /// Create a directory with an example function and the SDK
    #[command(after_help = "Examples:\n  fabricctl function new my-filter --lang c")]
    New {
        /// The name of the function and its directory
        name: Label,
        /// The language
        #[arg(long, value_enum, default_value = "c")]
        lang: Language,
    },
    /// Compile a function into the unsigned package DIR/NAME.fpk
    #[command(
        after_help = "Examples:\n  fabricctl function build my-filter\n\nC needs clang. Rust needs cargo, rust-src and bpf-linker."
    )]
    Build {
        /// The directory with function.yaml
        #[arg(default_value = ".")]
        dir: PathBuf,
    },
    /// Run a function on the packets of a capture, as root
    #[command(after_help = "Examples:
  fabricctl function test my-filter.fpk traffic.pcap
  fabricctl function test builtin/dns-filter dns.pcap --config '{deny: [example.com]}'

The first sender of each connection counts as the selected endpoint.")]
    Test {
        /// A package, or builtin/NAME
        file: PathBuf,
        /// A pcap or pcapng file of Ethernet frames
        pcap: PathBuf,
        /// The step's configuration
        #[arg(long, value_name = "YAML", default_value = "{}")]
        config: String,
    },
    /// Create a signing key, and print the public key for a Domain's trustedSigners
    #[command(after_help = "Examples:\n  fabricctl function keygen signer.key")]
    Keygen {
        /// The file for the private key; it must not exist
        keyfile: PathBuf,
    },
    /// Sign a package in place
    #[command(after_help = "Examples:\n  fabricctl function sign my-filter.fpk --key signer.key")]
    Sign {
        /// The package
        file: PathBuf,
        /// An Ed25519 private key in PKCS #8 PEM format
        #[arg(long, value_name = "KEYFILE")]
        key: PathBuf,
    },
}

/// The languages of the SDK.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Language {
    /// Built with clang
    C,
    /// Built with cargo
    Rust,
}
