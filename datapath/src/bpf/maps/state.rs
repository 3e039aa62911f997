//! The maps together with the daemon's record of their content.

use super::Maps;
use crate::diff::installed::Installed;
use crate::error::Error;
use crate::table::ids::LocalIds;
use crate::table::registry::Operation;
use crate::table::set_ids::SetIds;

/// The maps, their installed content and the local IDs in use.
#[derive(Debug)]
pub(crate) struct MapState {
    pub(crate) maps: Maps,
    pub(crate) installed: Installed,
    /// An operation failed, so `installed` must be read back.
    pub(crate) needs_read_back: bool,
    pub(crate) ids: LocalIds,
    pub(crate) set_ids: SetIds,
}

impl MapState {
    /// Reads the installed state back from the maps.
    pub(crate) fn read(maps: Maps) -> Result<Self, Error> {
        let installed = Installed::new(maps.read()?);
        Ok(Self {
            ids: maps.read_ids()?,
            set_ids: SetIds::above(installed.tables().highest_set_id()),
            maps,
            installed,
            needs_read_back: false,
        })
    }

    /// Applies the operations. Any failure other than a full map marks the installed state as unknown.
    pub(crate) fn apply(&mut self, operations: &[Operation]) -> Result<(), Error> {
        let done = self.maps.apply(operations, &mut self.installed);
        self.needs_read_back |= matches!(&done, Err(error) if !matches!(error, Error::Full { .. }));
        done
    }
}
