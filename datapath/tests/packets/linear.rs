//! A program that runs first on a hook and records the size of each packet's linear part.

use aya::maps::{Array, MapData};
use aya::programs::LinkOrder;
use aya::programs::tc::{NlOptions, SchedClassifier, SchedClassifierLink, TcAttachOptions, TcAttachType};
use aya::{Ebpf, EbpfLoader, include_bytes_aligned};
use datapath::object;

static PROGRAM: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/linear.o"));

pub(crate) struct Linear(Ebpf);

impl Linear {
    /// Loads the program without attaching it.
    pub(crate) fn loaded() -> Self {
        let mut linear = Self(EbpfLoader::new().load(PROGRAM).expect("the object loads"));
        object::load(linear.program()).expect("the verifier accepts the program");
        linear
    }

    fn program(&mut self) -> &mut SchedClassifier {
        let program = self.0.program_mut("linear").expect("exists");
        program.try_into().expect("a classifier")
    }

    /// Attaches the program before the existing ingress programs of an interface in the calling thread's namespace.
    pub(crate) fn attach(&mut self, interface: &str) -> SchedClassifierLink {
        let first = [
            TcAttachOptions::TcxOrder(LinkOrder::first()),
            // The fallback for kernels before Linux 6.6.
            TcAttachOptions::Netlink(NlOptions {
                priority: 1,
                ..NlOptions::default()
            }),
        ];
        let program = self.program();
        let attached = first.into_iter().find_map(|options| {
            program
                .attach_with_options(interface, TcAttachType::Ingress, options)
                .ok()
        });
        let link = attached.expect("attach with tcx or clsact");
        program.take_link(link).expect("it is attached")
    }

    /// The size of the last packet's linear part.
    pub(crate) fn bytes(&self) -> usize {
        let map = self.0.map("LINEAR").expect("the map exists");
        let map = Array::<&MapData, u32>::try_from(map).expect("an array");
        map.get(&0, 0).expect("exists") as usize
    }
}
