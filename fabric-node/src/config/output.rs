//! The `--output` formats of both programs.

use clap::ValueEnum;

/// How answers are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people
    Table,
    /// As the API gives it
    Json,
    /// The same as YAML
    Yaml,
    /// A table, in `get` also with labels and descriptions
    Wide,
    /// In `get`, only DOMAIN/NAME
    Name,
}
