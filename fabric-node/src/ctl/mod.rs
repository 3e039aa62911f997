//! `fabricctl`, a stateless client. All decisions are made by the daemon.

pub mod args;
pub(crate) mod client;
pub(crate) mod command;
mod error;
pub(crate) mod output;

// Kept for compatibility with earlier releases.
pub use self::args::usage;

pub use self::command::run::{leave, node_id_at_socket, run};
pub use self::error::Problem;
pub(crate) use self::output::show::show;
pub use crate::compat::ctl::*;
