//! What goes into the kernel's tunnel device. The programs say of each packet where its tunnel leads (`device.rs`); of the
//! daemon's own frames this one does. What nobody says it of, the kernel drops.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;

use crate::base::maps::SETTINGS;
use crate::base::packet::Packet;
use crate::base::verdict::TC_ACT_UNSPEC;
use crate::local::stream;

/// Leaves all as it is but the frames of a test.
#[classifier]
pub fn to_device(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    if let Some(settings) = SETTINGS.get(0) {
        // Where it fails, the kernel drops and counts the frame.
        let _ = stream::send(&mut packet, settings);
    }
    TC_ACT_UNSPEC
}
