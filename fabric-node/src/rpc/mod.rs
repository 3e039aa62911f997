//! Calls between daemons, carried by the membership layer's connections.

mod client;
mod confirm;
mod pages;
mod server;
mod transfer;
mod wire;

pub(crate) use self::client::{Client, endpoints, health, observe};
pub(crate) use self::confirm::confirm;
pub(crate) use self::pages::Exports;
pub(crate) use self::server::serve;
pub(crate) use self::transfer::{Addresses, ConnectionFilter, Transferable};
pub(crate) use self::wire::EndpointCall;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::wire::fuzz_decode;
#[cfg(test)]
pub(crate) use self::wire::fuzz_seed;
pub(crate) use self::wire::{decode, encode};
