//! The function packages on this node's disk, named by their digest.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use membership::record::Intent;
use overlay::function::Digest;
use overlay::object::{Kind, Spec};

use crate::wallclock;

/// How long a package is kept after its last use, for rollbacks.
pub(crate) const RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(Debug, Clone)]
pub(crate) struct Packages(PathBuf);

impl Packages {
    pub(crate) fn in_data_directory(data: &Path) -> Self {
        Self(data.join("packages"))
    }

    /// A damaged file counts as missing.
    pub(crate) fn get(&self, digest: &Digest) -> Option<Vec<u8>> {
        fs::read(self.path(digest))
            .ok()
            .filter(|bytes| Digest::of(bytes) == *digest)
    }

    pub(crate) fn put(&self, bytes: &[u8]) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        let mut file = tempfile::NamedTempFile::new_in(&self.0)?;
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist(self.path(&Digest::of(bytes)))?;
        File::open(&self.0)?.sync_all()
    }

    /// Marks these packages as used, and deletes the expired ones.
    pub(crate) fn expire(&self, used: &BTreeSet<Digest>) -> io::Result<()> {
        let now = SystemTime::UNIX_EPOCH + wallclock::since_epoch();
        let used: BTreeSet<_> = used.iter().map(|digest| self.path(digest)).collect();
        for entry in fs::read_dir(&self.0).into_iter().flatten() {
            let path = entry?.path();
            if used.contains(&path) {
                File::open(path)?.set_modified(now)?;
            } else if path.metadata()?.modified()? + RETENTION < now {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.0.join(HEXLOWER.encode(&digest.0))
    }
}

/// The digest of the package that a Function version refers to. `None` for other kinds and for deletions.
pub(crate) fn digest(version: &Intent) -> Option<Digest> {
    let body = version
        .body
        .as_ref()
        .filter(|_| &*version.key.kind == Kind::Function.as_str())?;
    let Ok(Spec::Function(spec)) = Spec::decode(Kind::Function, body) else {
        return None;
    };
    Some(spec.digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_unused_packages_expire() {
        let folder = tempfile::tempdir().unwrap();
        let packages = Packages::in_data_directory(folder.path());
        let digests @ [used, old, _] =
            [b"a", b"b", b"c"].map(|bytes| packages.put(bytes).map(|()| Digest::of(bytes)).unwrap());
        for digest in [used, old] {
            File::open(packages.path(&digest))
                .unwrap()
                .set_modified(SystemTime::UNIX_EPOCH)
                .unwrap();
        }
        packages.expire(&[used].into()).unwrap();
        assert_eq!(digests.map(|it| packages.get(&it).is_some()), [true, false, true]);
    }
}
