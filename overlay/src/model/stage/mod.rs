//! The stages of the reference model.

pub(crate) mod admission;
pub(crate) mod conntrack;
pub(crate) mod flood;
pub(crate) mod fragment;
pub(crate) mod hash;
pub(crate) mod origin;
pub(crate) mod owner;
pub(crate) mod policy;
pub(crate) mod related;
pub(crate) mod rewrite;
pub(crate) mod route;
