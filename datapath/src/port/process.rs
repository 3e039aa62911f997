//! Namespaces that are named by a process, as `/proc/PID/ns/net`. PIDs are reused, above all after a boot, so such a
//! path is valid only for the process that had the PID when its endpoint was attached.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

/// The start time of the process behind each known path. After a daemon restart, a path is trusted if its veth still
/// exists.
#[derive(Debug, Default)]
pub(crate) struct Processes(BTreeMap<(String, PathBuf), u64>);

impl Processes {
    /// Binds a path to its current process, for the endpoint whose veth has this name.
    pub(crate) fn remember(&mut self, veth: &str, path: &Path) {
        if let Some(time) = start_time(path) {
            if self.0.len().is_power_of_two() {
                self.0.retain(|(_, path), time| start_time(path) == Some(*time));
            }
            self.0.insert((veth.to_owned(), path.to_owned()), time);
        }
    }

    /// Whether the path is under `/proc/PID` and the process has exited, or is not the one recorded for this veth.
    pub(crate) fn is_foreign(&self, veth: &str, path: &Path) -> bool {
        pid(path).is_some()
            && start_time(path).is_none_or(|time| self.0.get(&(veth.to_owned(), path.to_owned())) != Some(&time))
    }
}

fn pid(path: &Path) -> Option<u32> {
    match path.strip_prefix("/proc").ok()?.components().next()? {
        Component::Normal(pid) => pid.to_str()?.parse().ok(),
        _ => None,
    }
}

/// Reads the process's start time, field 22 of `/proc/PID/stat`. Field 2 is the program's name, which may contain
/// spaces and parentheses.
fn start_time(path: &Path) -> Option<u64> {
    let stat = fs::read(format!("/proc/{}/stat", pid(path)?)).ok()?;
    String::from_utf8_lossy(&stat)
        .rsplit_once(')')?
        .1
        .split_whitespace()
        .nth(19)?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_path_is_valid_only_for_the_remembered_process() {
        let (mut processes, path) = (
            Processes::default(),
            PathBuf::from(format!("/proc/{}/ns/net", std::process::id())),
        );
        assert!(processes.is_foreign("a", &path));
        processes.remember("a", &path);
        assert!(!processes.is_foreign("a", &path));
        assert!(processes.is_foreign("b", &path), "another endpoint had the PID earlier");
        processes.0.values_mut().for_each(|time| *time -= 1);
        assert!(processes.is_foreign("a", &path), "the PID was reused");
        assert!(!processes.is_foreign("a", Path::new("/run/netns/web")));
    }
}
