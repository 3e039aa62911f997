//! `fabricctl`. It holds no state and decides nothing: the daemon does.

pub mod args;
pub(crate) mod client;
pub(crate) mod command;
mod error;
pub(crate) mod output;

// Released paths.
pub use self::args::usage;

pub use self::command::run::{leave, node_behind, run};
pub use self::error::Problem;
pub(crate) use self::output::show::show;
