//! Reads the punt record of a rejected packet.

use std::net::IpAddr;

use datapath_common::punt::{REJECT_BYTES, Rejection};

use super::punt::Punted;
use crate::table::tables::ip;

/// A packet that a rule has rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected<'a> {
    /// The start of its frame.
    pub frame: &'a [u8],
    /// Set if the packet is for the punt's endpoint and not from it.
    pub delivery: Option<Delivery>,
}

/// The headers with which a packet would have reached its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    /// Destination and source MAC address.
    pub macs: [u8; 12],
    /// The destination address.
    pub destination: IpAddr,
    /// Source and destination port, as in the transport header.
    pub ports: [u8; 4],
}

impl<'a> Rejected<'a> {
    /// Reads a record of `KIND_REJECT`.
    #[must_use]
    pub fn read(punted: &'a Punted) -> Option<Self> {
        let (remote, rest) = punted.frame.split_first_chunk::<4>()?;
        let (macs, rest) = rest.split_first_chunk()?;
        let (destination, rest) = rest.split_first_chunk()?;
        let (ports, frame) = rest.split_first_chunk()?;
        const { assert!(size_of::<Rejection>() == 4 + 12 + 16 + 4) };
        Some(Self {
            frame: frame.get(..REJECT_BYTES.min(punted.length as usize))?,
            delivery: (*remote != [0; 4]).then(|| Delivery {
                macs: *macs,
                destination: ip(*destination),
                ports: u32::from_ne_bytes(*ports).to_be_bytes(),
            }),
        })
    }
}
