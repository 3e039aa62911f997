//! Reading and writing objects, their history and their backups.

pub(crate) mod apply;
pub(crate) mod backup;
pub(crate) mod conflicts;
pub(crate) mod containers;
pub(crate) mod delete;
pub(crate) mod functions;
pub(crate) mod history;
mod privilege;
pub(crate) mod read;
pub(crate) mod replicas;
pub(crate) mod rollback;
pub(crate) mod store;
pub(crate) mod version;
pub(crate) mod watch;
mod writer;
