//! A pool of loaded programs, because loading takes longer than most tests.

use std::ops::{Deref, DerefMut};
use std::sync::Mutex;

use aya::programs::SchedClassifier;
use aya::{Ebpf, EbpfLoader};
use datapath::object::{self, OBJECT};

use crate::rig::maps::clear_all;

static IDLE: Mutex<Vec<Ebpf>> = Mutex::new(Vec::new());

/// The programs, with empty maps at first. They must be detached before they are dropped.
pub(crate) struct Programs(Option<Ebpf>);

impl Programs {
    pub(crate) fn take() -> Self {
        let idle = IDLE.lock().expect("lock poisoned").pop();
        let reused = idle.inspect(|ebpf| clear_all(ebpf, &["PEERS"]));
        Self(Some(reused.unwrap_or_else(load)))
    }
}

fn load() -> Ebpf {
    let mut ebpf = EbpfLoader::new().load(OBJECT).expect("the object loads");
    for (name, program) in ebpf.programs_mut() {
        let program: &mut SchedClassifier = program.try_into().expect("a classifier");
        object::load(program).unwrap_or_else(|error| panic!("{name}: {error:?}"));
    }
    ebpf
}

impl Deref for Programs {
    type Target = Ebpf;

    fn deref(&self) -> &Ebpf {
        self.0.as_ref().expect("present until drop")
    }
}

impl DerefMut for Programs {
    fn deref_mut(&mut self) -> &mut Ebpf {
        self.0.as_mut().expect("present until drop")
    }
}

impl Drop for Programs {
    fn drop(&mut self) {
        IDLE.lock().expect("lock poisoned").extend(self.0.take());
    }
}
