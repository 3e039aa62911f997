//! The checks that every IP packet passes before conntrack.

use datapath_common::Reason;

use super::martian;
use crate::base::walk::Walk;
use crate::conntrack::fragment;
use crate::parse::transport;

/// Checks addresses, fragments and TCP flags, and gives a later fragment its ports.
#[inline(always)]
pub fn check(walk: &mut Walk, multicast: bool) -> Result<(), Reason> {
    martian::check(walk, multicast)?;
    fragment::check(walk)?;
    transport::check(walk)
}
