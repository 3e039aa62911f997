//! The maps together with the daemon's record of their content.

use super::Maps;
use crate::diff::installed::Installed;
use crate::error::Error;
use crate::table::ids::Numbers;
use crate::table::registry::Operation;
use crate::table::set_ids::Fresh;

/// The maps, their installed content and the local IDs in use.
#[derive(Debug)]
pub(crate) struct MapState {
    pub(crate) maps: Maps,
    pub(crate) installed: Installed,
    /// An operation failed, so `installed` must be read back.
    pub(crate) unknown: bool,
    pub(crate) numbers: Numbers,
    pub(crate) fresh: Fresh,
}

impl MapState {
    /// Reads the installed state back from the maps.
    pub(crate) fn read(maps: Maps) -> Result<Self, Error> {
        let installed = Installed::new(maps.read()?);
        Ok(Self {
            numbers: maps.read_numbers()?,
            fresh: Fresh::above(installed.tables().highest_number()),
            maps,
            installed,
            unknown: false,
        })
    }

    /// Applies the operations. Any failure other than a full map marks the installed state as unknown.
    pub(crate) fn obey(&mut self, operations: &[Operation]) -> Result<(), Error> {
        let done = self.maps.obey(operations, &mut self.installed);
        self.unknown |= matches!(&done, Err(error) if !matches!(error, Error::Full { .. }));
        done
    }
}
