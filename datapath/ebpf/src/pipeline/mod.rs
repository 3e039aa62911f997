//! The tail-called programs of the slow path.

pub(crate) mod chain;
pub(crate) mod commit;
pub(crate) mod detour;
pub(crate) mod dnat;
pub(crate) mod egress;
pub(crate) mod emit;
pub(crate) mod finish;
pub(crate) mod flood;
pub(crate) mod forward;
pub(crate) mod fragment;
pub(crate) mod host_nat;
pub(crate) mod ingress;
pub(crate) mod megaflow;
pub(crate) mod provider;
pub(crate) mod refresh;
pub(crate) mod reject;
pub(crate) mod reset;
pub(crate) mod router;
pub(crate) mod snat;
pub(crate) mod steer;
pub(crate) mod steps;
pub(crate) mod trunk;
pub(crate) mod vtep;
