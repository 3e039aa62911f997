//! Simulated time. Tests cannot advance the kernel's clock, so they age the timestamps in the maps instead. A separate
//! program (`clock.c`) does this in place. User space could only replace entries, which in an LRU map refreshes the
//! entry or evicts another.

use std::mem::offset_of;

use aya::programs::{SchedClassifier, TestRun as _, TestRunOptions};
use aya::{Ebpf, EbpfLoader, include_bytes_aligned};
use datapath::object;
use datapath_common::{Bucket, Connection, ConnectionKey, Flow, FlowKey, LimitKey, TICK_SHIFT};
use nix::time::{ClockId, clock_getres};

use crate::harness::{CONTEXT_MARK, Harness, SK_BUFF_SIZE};
use crate::rig::bpffs::Bpffs;

static PROGRAM: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/clock.o"));
const MAPS: [&str; 5] = ["CONNECTIONS", "HALF_OPEN", "CROWDED", "FLOWS", "LIMITS"];
/// The offset of `priority` in `struct __sk_buff`.
const CONTEXT_PRIORITY: usize = 32;

// The layouts that `clock.c` assumes.
const _: () = assert!(size_of::<ConnectionKey>() == 44 && size_of::<FlowKey>() == 44 && size_of::<LimitKey>() == 8);
const _: () = assert!(offset_of!(Connection, seen) == 0 && size_of::<Connection>() == 12);
const _: () = assert!(offset_of!(Flow, told) == 88 && size_of::<Flow>() == 176);
const _: () = assert!(offset_of!(Bucket, filled) == 8 && size_of::<Bucket>() == 16);

/// Ages the entries in a harness's maps.
pub(crate) struct Clock(Ebpf);

impl Clock {
    /// Loads the ageing program with the harness's maps.
    pub(crate) fn of(harness: &Harness) -> Self {
        let bpffs = Bpffs::mount();
        let mut loader = EbpfLoader::new();
        for name in MAPS {
            let pin = bpffs.path().join(name);
            let map = harness.loaded().map(name).expect("the map exists");
            map.pin(&pin).expect("root may pin it");
            loader.map_pin_path(name, pin);
        }
        let loaded = loader.load(PROGRAM);
        let mut ebpf = loaded.expect("the object loads");
        let program: &mut SchedClassifier = ebpf
            .program_mut("pass_time")
            .expect("exists")
            .try_into()
            .expect("a classifier");
        object::load(program).expect("the verifier accepts the program");
        Self(ebpf)
    }

    /// Advances the simulated time by `seconds`.
    pub(crate) fn advance(&self, seconds: u32) {
        let resolution = clock_getres(ClockId::CLOCK_MONOTONIC_COARSE).expect("exists");
        // The coarse clock's resolution is one jiffy.
        let jiffies =
            u64::from(seconds) * 1_000_000_000 / u64::try_from(resolution.tv_nsec()).expect("less than a second");
        let ticks = u32::try_from(jiffies >> TICK_SHIFT).expect("small count");
        let mut context = [0; SK_BUFF_SIZE];
        context[CONTEXT_MARK..][..4].copy_from_slice(&seconds.to_ne_bytes());
        context[CONTEXT_PRIORITY..][..4].copy_from_slice(&ticks.to_ne_bytes());
        let program: &SchedClassifier = self
            .0
            .program("pass_time")
            .expect("exists")
            .try_into()
            .expect("a classifier");
        let options = TestRunOptions {
            data_in: Some(&[0; 14]),
            ctx_in: Some(&context),
            ..TestRunOptions::default()
        };
        let result = program.test_run(options).expect("test run");
        assert_eq!(result.return_value, 0);
    }
}
