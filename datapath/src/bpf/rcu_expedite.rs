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
pub(crate) const MANY: usize = 16;

/// Keeps expedited RCU enabled until dropped.
#[derive(Debug)]
pub(crate) struct Hurry {
    switch: PathBuf,
    marker: PathBuf,
}

impl Hurry {
    /// Enables expedited RCU. Returns `None` if it is already enabled or cannot be enabled.
    pub(crate) fn begin(pins: &Pins) -> Option<Self> {
        Self::by(Path::new(SWITCH), pins.hurry())
    }

    /// Disables expedited RCU if a killed run left it enabled.
    pub(crate) fn end_former(pins: &Pins) {
        let marker = pins.hurry();
        if marker.exists() {
            drop(Self {
                switch: SWITCH.into(),
                marker,
            });
        }
    }

    fn by(switch: &Path, marker: PathBuf) -> Option<Self> {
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

impl Drop for Hurry {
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
        let says = || fs::read_to_string(&switch).expect("read the switch");
        fs::write(&switch, "0\n").expect("a file");
        let hurry = Hurry::by(&switch, marker.clone()).expect("expediting was off");
        assert!(says() == "1" && marker.exists());
        assert!(Hurry::by(&switch, marker.clone()).is_none(), "expediting is already on");
        drop(hurry);
        assert!(says() == "0" && !marker.exists());
        assert!(Hurry::by(&folder.join("absent"), marker).is_none());
        fs::remove_dir_all(&folder).expect("the folder");
    }
}
