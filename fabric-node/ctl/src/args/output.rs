//! The `--output` formats of both programs.

use clap::ValueEnum;

/// An output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text
    Table,
    /// The API response as JSON
    Json,
    /// The API response as YAML
    Yaml,
    /// A table, in `fabricctl get` also with labels and descriptions
    Wide,
    /// In `fabricctl get`, only DOMAIN/NAME
    Name,
}
