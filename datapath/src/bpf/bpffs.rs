//! The layout of pins in bpffs.
//!
//! Pins keep maps, programs and attachments alive without a process.
//!
//! ```text
//!  <bpffs>/fabric/<node id>/v<layout>/PORTS …      tables, and other maps that can be rebuilt
//!                          /state/CONNECTIONS …    maps that persist across upgrades: the stubs' program array,
//!                                                  functions, connections, counters, local IDs
//!                          /former/CONNECTIONS …   persistent maps with other sizes, until their entries are copied
//!                          /stages/<map id>        the pipeline stages of the active load
//!                          /outer/STATIONS …       the outer arrays of resizable maps, only during a load
//!                          /hooks/<ifindex>-<program>-<mechanism>     an attachment: the tcx link, or with clsact
//!                                                  the program
//!                          /qdiscs/<ifindex>/      marks a clsact qdisc that we added to this interface
//! ```
//! Each table layout has its own `v…` directory, so that a build never misreads another's entries. As long as the `v…`
//! directory of another build exists, that build's tables are the active ones.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use aya::maps::MapData;
use membership::id::NodeId;
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};

use super::attach::{Hook, Mechanism};
use crate::error::Error;
use crate::table::registry::persistent;

/// Version of the table layouts in `datapath_common`. Raise it when existing entries change size or meaning.
pub(crate) const LAYOUT: u32 = 7;
/// Prefix of the versioned table directories.
const TABLES_PREFIX: char = 'v';

/// The pin paths of one node, for this build's layout.
#[derive(Debug, Clone)]
pub(crate) struct Pins {
    node: PathBuf,
}

impl Pins {
    pub(crate) fn new(bpffs: &Path, node: NodeId) -> Self {
        Self {
            node: bpffs.join("fabric").join(node.as_str()),
        }
    }

    /// The directory that contains all of the node's pins.
    pub(crate) fn node(&self) -> &Path {
        &self.node
    }

    fn tables(&self) -> PathBuf {
        self.node.join(format!("{TABLES_PREFIX}{LAYOUT}"))
    }

    /// The pin of a map.
    pub(crate) fn map(&self, name: &str) -> PathBuf {
        let folder = if is_persistent(name) {
            self.state()
        } else {
            self.tables()
        };
        folder.join(name)
    }

    fn state(&self) -> PathBuf {
        self.node.join("state")
    }

    pub(crate) fn former(&self) -> PathBuf {
        self.node.join("former")
    }

    /// Temporary pins of the outer arrays of resizable maps.
    pub(crate) fn outer(&self) -> PathBuf {
        self.node.join("outer")
    }

    pub(crate) fn clear_outer(&self) -> Result<(), Error> {
        match fs::remove_dir_all(self.outer()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map_err(Error::file("remove the pins", self.outer())),
        }
    }

    pub(crate) fn stages(&self) -> PathBuf {
        self.node.join("stages")
    }

    pub(crate) fn hooks(&self) -> PathBuf {
        self.node.join("hooks")
    }

    pub(crate) fn hook(&self, ifindex: u32, hook: Hook, mechanism: Mechanism) -> PathBuf {
        self.hooks()
            .join(format!("{ifindex}-{}-{}", hook.program(), mechanism.name()))
    }

    /// A marker that exists while this node has expedited RCU enabled.
    pub(crate) fn rcu_marker(&self) -> PathBuf {
        self.node.join("hurry")
    }

    /// Has a folder for each interface that this node has made promiscuous.
    pub(crate) fn promiscuous(&self) -> PathBuf {
        self.node().join("promiscuous")
    }

    pub(crate) fn qdiscs(&self) -> PathBuf {
        self.node.join("qdiscs")
    }

    pub(crate) fn qdisc(&self, ifindex: u32) -> PathBuf {
        self.qdiscs().join(ifindex.to_string())
    }

    /// Creates the directories.
    pub(crate) fn create(&self) -> Result<(), Error> {
        for path in [self.tables(), self.state(), self.stages(), self.hooks(), self.qdiscs()] {
            fs::create_dir_all(&path).map_err(Error::file("make the folder", path))?;
        }
        Ok(())
    }

    /// Whether another build's tables are still active, or its persistent maps have yet to be copied.
    pub(crate) fn has_other_builds(&self) -> Result<bool, Error> {
        Ok(!self.other_builds()?.is_empty())
    }

    /// Removes the pins of other builds.
    pub(crate) fn remove_other_builds(&self) -> Result<(), Error> {
        for folder in self.other_builds()? {
            fs::remove_dir_all(&folder).map_err(Error::file("remove the pins", &folder))?;
        }
        Ok(())
    }

    /// The folders of other builds.
    pub(super) fn other_builds(&self) -> Result<Vec<PathBuf>, Error> {
        let is_other = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            *path == self.former() || name.starts_with(TABLES_PREFIX) && *path != self.tables()
        };
        Ok(entries(&self.node)?.into_iter().filter(is_other).collect())
    }

    /// Pins under `state/` the persistent maps that an older build keeps in its table directory. The old pins stay, so
    /// that build still finds them if it restarts before the cutover.
    pub(crate) fn adopt_state(&self) -> Result<(), Error> {
        for name in persistent() {
            let path = self.map(name);
            let former = self.other_builds()?.into_iter().map(|folder| folder.join(name));
            let Some(former) = former.rev().find(|former| former.exists() && !path.exists()) else {
                continue;
            };
            if former.starts_with(self.former()) {
                continue;
            }
            fs::create_dir_all(self.state()).map_err(Error::file("make the folder", self.state()))?;
            let map = MapData::from_pin(&former).map_err(Error::map("take over", name))?;
            map.pin(&path).map_err(Error::pin(&path))?;
        }
        Ok(())
    }

    /// Renames the table directory, for when it has this build's layout version but incompatible maps.
    pub(crate) fn set_tables_aside(&self) -> Result<(), Error> {
        let (tables, aside) = (self.tables(), self.node.join(format!("{TABLES_PREFIX}{LAYOUT}-other")));
        if aside.exists() {
            fs::remove_dir_all(&aside).map_err(Error::file("remove the pins", &aside))?;
        }
        fs::rename(&tables, aside).map_err(Error::file("set aside", tables))
    }

    /// Moves the pin of a persistent map with incompatible sizes from `state/` to `former/`. If `former/` already has a
    /// map of this name, that map is still in use, so the pin in `state/` is removed instead.
    pub(crate) fn set_state_aside(&self, name: &str) -> Result<(), Error> {
        let (path, aside) = (self.state().join(name), self.former().join(name));
        if aside.exists() {
            return fs::remove_file(&path).map_err(Error::file("remove the pin", path));
        }
        fs::create_dir_all(self.former()).map_err(Error::file("make the folder", self.former()))?;
        fs::rename(&path, aside).map_err(Error::file("set aside", path))
    }

    /// The pins in `former/`, sorted by name.
    pub(crate) fn former_maps(&self) -> Result<Vec<PathBuf>, Error> {
        entries(&self.former())
    }
}

/// Whether a map is kept across layout versions.
pub(crate) fn is_persistent(map: &str) -> bool {
    persistent().any(|name| name == map)
}

/// The sorted entries of a directory; empty if it does not exist.
pub(crate) fn entries(folder: &Path) -> Result<Vec<PathBuf>, Error> {
    let read = match fs::read_dir(folder) {
        Ok(read) => read,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(Error::file("list", folder)(e)),
    };
    let mut paths = Vec::new();
    for entry in read {
        paths.push(entry.map_err(Error::file("list", folder))?.path());
    }
    paths.sort();
    Ok(paths)
}

/// Parses the name of a pin in `hooks/` into interface index, hook and mechanism.
pub(crate) fn parse_hook(path: &Path) -> Option<(u32, Hook, Mechanism)> {
    let mut parts = path.file_name()?.to_str()?.split('-');
    let ifindex = parts.next()?.parse().ok()?;
    let program = parts.next()?;
    let mechanism = parts.next()?;
    let hook = Hook::ALL.into_iter().find(|hook| hook.program() == program)?;
    let mechanism = Mechanism::ALL.into_iter().find(|m| m.name() == mechanism)?;
    parts.next().is_none().then_some((ifindex, hook, mechanism))
}

/// Mounts bpffs at `path` if needed, and returns whether it did. A lock ensures that nodes which start at the same time
/// on one machine mount it only once.
pub(crate) fn ensure_mounted(path: &Path) -> Result<bool, Error> {
    if is_bpffs(path) {
        return Ok(false);
    }
    let failed = |source| Error::Bpffs {
        path: path.to_owned(),
        source,
    };
    if !path.exists() {
        fs::create_dir_all(path).map_err(failed)?;
    }
    let mount_point = fs::File::open(path).map_err(failed)?;
    mount_point.lock().map_err(failed)?;
    if is_bpffs(path) {
        return Ok(false);
    }
    mount(Some("bpf"), path, Some("bpf"), MsFlags::empty(), Some("mode=700")).map_err(|e| failed(e.into()))?;
    Ok(true)
}

/// Whether `path` is on a bpf file system.
pub(crate) fn is_bpffs(path: &Path) -> bool {
    statfs(path).is_ok_and(|fs| fs.filesystem_type() == BPF_FS_MAGIC)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hook_pin_names_round_trip() {
        let pins = Pins::new(Path::new("/sys/fs/bpf"), NodeId::of_key(&[1; 32]));
        for mechanism in Mechanism::ALL {
            for hook in Hook::ALL {
                assert_eq!(parse_hook(&pins.hook(12, hook, mechanism)), Some((12, hook, mechanism)));
            }
        }
        for wrong in ["", "12", "x-from_endpoint-tcx", "1-other-tcx", "1-from_endpoint-tcx-2"] {
            assert_eq!(parse_hook(Path::new(wrong)), None);
        }
    }
}
