//! Loading, pinning and attaching programs, and access to maps.

pub(crate) mod attach;
pub(crate) mod bpffs;
pub(crate) mod clsact;
pub(crate) mod expedited_rcu;
pub(crate) mod features;
pub(crate) mod former_ids;
pub(crate) mod load;
pub(crate) mod maps;
pub mod object;
pub(crate) mod punt;
pub(crate) mod rejected;
pub(crate) mod resizable;
pub(crate) mod service;
pub(crate) mod sizes;
pub(crate) mod tcx;
