//! A temporary bpffs mount, so that a test does not depend on one at /sys/fs/bpf.

use nix::mount::{MntFlags, MsFlags, mount, umount2};

pub(crate) struct Bpffs(tempfile::TempDir);

impl Bpffs {
    pub(crate) fn mount() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        mount(Some("bpf"), folder.path(), Some("bpf"), MsFlags::empty(), None::<&str>).expect("root may mount bpffs");
        Self(folder)
    }

    pub(crate) fn path(&self) -> &std::path::Path {
        self.0.path()
    }
}

impl Drop for Bpffs {
    fn drop(&mut self) {
        umount2(self.path(), MntFlags::MNT_DETACH).expect("it was mounted");
    }
}
