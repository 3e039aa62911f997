//! Expedites RCU grace periods while many stubs are attached.
//!
//! Each attachment waits for an RCU grace period, several milliseconds during which no interface can be changed.
//! `/sys/kernel/rcu_expedited` shortens the wait to a fraction, at the cost of interrupting every CPU, so it is enabled
//! only for bulk attachments. A marker next to the pins lets the next run disable it after a crash.

use std::fs;
use std::path::{Path, PathBuf};

use tracing::debug;

use super::bpffs::Pins;

const SWITCH: &str = "/sys/kernel/rcu_expedited";
/// The number of ports from which expediting pays off.
pub(crate) const PORTS_MIN: usize = 16;

/// Keeps expedited RCU enabled until dropped.
#[derive(Debug)]
pub(crate) struct ExpeditedRcu {
    switch: PathBuf,
    marker: PathBuf,
}

impl ExpeditedRcu {
    /// Enables expedited RCU. Returns `None` if it is already enabled or cannot be enabled.
    pub(crate) fn enable(pins: &Pins) -> Option<Self> {
        Self::enable_at(Path::new(SWITCH), pins.rcu_marker())
    }

    /// Disables expedited RCU if a killed run left it enabled.
    pub(crate) fn disable_leftover(pins: &Pins) {
        let marker = pins.rcu_marker();
        if marker.exists() {
            drop(Self {
                switch: SWITCH.into(),
                marker,
            });
        }
    }

    fn enable_at(switch: &Path, marker: PathBuf) -> Option<Self> {
        let is_off = fs::read_to_string(switch).is_ok_and(|text| text.trim() == "0");
        if !is_off || fs::create_dir_all(&marker).is_err() {
            return None;
        }
        let hurry = Self {
            switch: switch.to_owned(),
            marker,
        };
        fs::write(switch, "1").is_ok().then_some(hurry)
    }
}

impl Drop for ExpeditedRcu {
    fn drop(&mut self) {
        let undone = fs::write(&self.switch, "0").and_then(|()| fs::remove_dir(&self.marker));
        if let Err(error) = undone {
            debug!(%error, "cannot turn off expedited RCU");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_enables_rcu_expediting_only_if_off_and_restores_it() {
        let folder = std::env::temp_dir().join(format!("fabric-hurry-{}", std::process::id()));
        fs::create_dir_all(&folder).expect("a folder");
        let (switch, marker) = (folder.join("switch"), folder.join("marker"));
        let read_switch = || fs::read_to_string(&switch).expect("read the switch");
        fs::write(&switch, "0\n").expect("a file");
        let hurry = ExpeditedRcu::enable_at(&switch, marker.clone()).expect("expediting was off");
        assert!(read_switch() == "1" && marker.exists());
        assert!(
            ExpeditedRcu::enable_at(&switch, marker.clone()).is_none(),
            "expediting is already on"
        );
        drop(hurry);
        assert!(read_switch() == "0" && !marker.exists());
        assert!(ExpeditedRcu::enable_at(&folder.join("absent"), marker).is_none());
        fs::remove_dir_all(&folder).expect("the folder");
    }
}
