//! Repairs the settings, generation and ID maps after outside changes.

use std::collections::BTreeSet;

use super::{MARK, Maps};
use crate::error::Error;
use crate::table::ids::{LocalIds, Name};

impl Maps {
    /// Repairs `SETTINGS`, `GENERATIONS`, `NUMBERS` and `LOADS`. Returns the names of those that another process had
    /// modified.
    pub(crate) fn repair(&mut self, numbers: &LocalIds) -> Result<Vec<&'static str>, Error> {
        let mut mended = Vec::new();
        if let Some(written) = self.written_settings
            && self.settings.get(&0)? != Some(written)
        {
            self.set_settings(written)?;
            mended.push("SETTINGS");
        }
        if self.generations.read_mapped()? != self.generation_cache {
            // Incrementing all counters also invalidates the flows that were cached with the wrong values.
            self.bump_all()?;
            mended.push("GENERATIONS");
        }
        if self.repair_ids(numbers)? {
            mended.push("NUMBERS");
        }
        if let Some(written) = self.written_settings
            && self.loads.get(&MARK)? != Some(written.mark)
        {
            self.loads
                .put(&[(MARK, written.mark)])
                .map_err(|stopped| stopped.error)?;
            mended.push("LOADS");
        }
        Ok(mended)
    }

    fn repair_ids(&mut self, numbers: &LocalIds) -> Result<bool, Error> {
        let found = self.numbers.read()?;
        let written: Vec<(u32, Name)> = numbers.all().map(|(number, name)| (number, name.clone())).collect();
        let wrong = |(number, name): &&(u32, Name)| found.get(number) != Some(&name.encode());
        let wrong: Vec<_> = written.iter().filter(wrong).cloned().collect();
        let known: BTreeSet<u32> = written.iter().map(|(number, _)| *number).collect();
        // Unknown entries that cannot be decoded are left in the map.
        let strange = found
            .iter()
            .filter(|(number, bytes)| !known.contains(number) && Name::decode(bytes).is_some());
        let strange: Vec<u32> = strange.map(|(number, _)| *number).collect();
        self.put_ids(&wrong).map_err(|stopped| stopped.error)?;
        self.remove_ids(&strange)?;
        Ok(!wrong.is_empty() || !strange.is_empty())
    }
}
