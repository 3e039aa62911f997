//! Loads the programs into their tail-call slots.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::PathBuf;

use aya::maps::{MapData, ProgramArray};
use aya::programs::SchedClassifier;
use aya::{Ebpf, EbpfLoader};
use datapath_common::{
    KERNEL_SHARED_GENEVE, KERNEL_SHARED_VXLAN, KERNEL_STRICT, SLOT_PROGRAMS, SLOTS, Settings, is_hook, program_array,
};

use super::attach::Hook;
use super::bpffs::{Pins, entries};
use super::features::KernelFeatures;
use super::maps::{self, Maps};
use super::object::{self, OBJECT};
use super::resizable::ResizableMaps;
use super::sizes::Sizing;
use crate::error::Error;
use crate::lower::LocalVtep;
use crate::sys::grace;
use crate::table::tables::address;

/// The maps and the loaded object, whose stubs are ready to be attached.
pub(crate) struct Loaded {
    pub(crate) maps: Maps,
    pub(crate) ebpf: Ebpf,
}

/// Loads the object onto the pinned maps, creating those that are missing, writes the settings, and fills this load's
/// array of stages. No packet reaches the programs before [`activate`].
pub(crate) fn load(pins: &Pins, kernel: &KernelFeatures, local: LocalVtep, sizing: Sizing) -> Result<Loaded, Error> {
    pins.create()?;
    let cpus = aya::util::nr_cpus().map_or(1, |cpus| cpus as u32);
    let definitions = sizing.definitions(cpus)?;
    let resizable = ResizableMaps::open(&definitions, pins, cpus)?;
    let mut loader = EbpfLoader::new();
    for (name, map) in &definitions {
        loader.map_max_entries(name, map.max_entries());
    }
    // An outer array takes the place of its map. Its pin exists only because the loader accepts no descriptors.
    let pinned: BTreeMap<_, _> = maps::object_pins(pins).chain(resizable.pin_outer(pins)?).collect();
    for (name, path) in &pinned {
        loader.map_pin_path(name, path);
    }
    loader.override_global("CAPACITY", &sizing.connections, true);
    loader.override_global("CPUS", &sizing.online_cpus, true);
    loader.override_global("CACHE_SCALE", &sizing.cache_scale, true);
    loader.override_global("STATE_SCALE", &sizing.state_scale, true);
    loader.override_global("RESIZABLE", &1_u32, true);
    let mut ebpf = loader.load(OBJECT)?;
    pins.clear_outer()?;
    for stub in Hook::ALL
        .into_iter()
        .flat_map(|it| it.bare_stub().into_iter().chain([it.stub()]))
    {
        load_program(&mut ebpf, stub)?;
    }
    for (_, program) in SLOT_PROGRAMS {
        load_program(&mut ebpf, program)?;
    }
    let mut maps = Maps::open(&ebpf, resizable, pins)?;
    maps.sizing = sizing;
    write_settings(&mut maps, kernel, local)?;
    for (slot, program) in SLOT_PROGRAMS.into_iter().filter(|(slot, _)| !is_hook(*slot)) {
        fill_slot(&ebpf, slot, program)?;
    }
    Ok(Loaded { maps, ebpf })
}

/// Switches all stubs to this load's programs, with one map update per hook, and releases the stages of earlier loads.
pub(crate) fn activate(ebpf: &Ebpf, pins: &Pins) -> Result<(), Error> {
    let own = pin_stages(ebpf, pins)?;
    for (slot, program) in SLOT_PROGRAMS.into_iter().filter(|(slot, _)| is_hook(*slot)) {
        fill_slot(ebpf, slot, program)?;
    }
    grace::wait();
    for pin in entries(&pins.stages())?.into_iter().filter(|pin| *pin != own) {
        fs::remove_file(&pin).map_err(Error::file("remove the pin", pin))?;
    }
    let mut programs: ProgramArray<MapData> = maps::shared(ebpf, "PROGRAMS")?;
    for slot in (0..2 * SLOTS).filter(|slot| !is_hook(*slot)) {
        maps::ignore_missing(programs.clear_index(&slot)).map_err(Error::map("write", "PROGRAMS"))?;
    }
    Ok(())
}

/// Pins this load's `STAGES` array, because the kernel empties a program array that has neither a pin nor a descriptor.
fn pin_stages(ebpf: &Ebpf, pins: &Pins) -> Result<PathBuf, Error> {
    let path = pins.stages().join(maps::id(ebpf, "STAGES")?.to_string());
    if !path.exists() {
        pins.create()?;
        let stages = ebpf.map("STAGES").ok_or(Error::Part("STAGES"))?;
        stages.pin(&path).map_err(Error::pin(&path))?;
    }
    Ok(path)
}

/// Restores programs that another process removed from their slots, and returns whether there were any. The hooks'
/// slots are checked only if this load `is_active`.
pub(crate) fn repair(ebpf: &Ebpf, pins: &Pins, is_active: bool) -> Result<bool, Error> {
    let mut mended = false;
    if is_active {
        pin_stages(ebpf, pins)?;
    }
    for (slot, name) in SLOT_PROGRAMS
        .into_iter()
        .filter(|(slot, _)| is_active || !is_hook(*slot))
    {
        let program = ebpf.program(name).ok_or(Error::Part(name))?;
        let program: &SchedClassifier = program.try_into().map_err(Error::program("load", name))?;
        let id = program.info().map_err(Error::program("look at", name))?.id();
        if maps::elements(ebpf, program_array(slot))?.get(&slot)? != Some(id) {
            fill_slot(ebpf, slot, name)?;
            mended = true;
        }
    }
    Ok(mended)
}

pub(crate) fn load_program(ebpf: &mut Ebpf, name: &'static str) -> Result<(), Error> {
    let program = ebpf.program_mut(name).ok_or(Error::Part(name))?;
    let program: &mut SchedClassifier = program.try_into().map_err(Error::program("load", name))?;
    object::load(program).map_err(Error::program("load", name))
}

fn fill_slot(ebpf: &Ebpf, slot: u32, name: &'static str) -> Result<(), Error> {
    let program = ebpf.program(name).ok_or(Error::Part(name))?;
    let program: &SchedClassifier = program.try_into().map_err(Error::program("load", name))?;
    let fd = program.fd().map_err(Error::program("load", name))?;
    let mut array: ProgramArray<MapData> = maps::shared(ebpf, program_array(slot))?;
    array.set(slot, fd, 0).map_err(Error::map("write", program_array(slot)))
}

/// Writes `SETTINGS`. The packet mark lasts as long as the pins, so that packets in flight during a restart are still
/// recognized. The tunnel device settings are kept until the devices are next checked.
fn write_settings(maps: &mut Maps, kernel: &KernelFeatures, local: LocalVtep) -> Result<(), Error> {
    let before = maps.settings()?;
    let mark = maps.mark(random_mark)?;
    maps.set_settings(Settings {
        ipv4: local.ipv4.map_or([0; 16], |v4| address(v4.into())),
        ipv6: local.ipv6.map_or([0; 16], |v6| address(v6.into())),
        port: local.port.into(),
        geneve_port: local.geneve_port.into(),
        mark,
        kernel: kernel.flags()
            | before.map_or(0, |it| it.kernel & (KERNEL_SHARED_VXLAN | KERNEL_SHARED_GENEVE))
            | if local.strict_vxlan { KERNEL_STRICT } else { 0 },
        vxlan_device: before.map_or(0, |settings| settings.vxlan_device),
        geneve_device: before.map_or(0, |settings| settings.geneve_device),
    })
}

/// Returns a random mark other than zero, which is the value of unmarked packets.
fn random_mark() -> Result<u32, Error> {
    let path = "/dev/urandom";
    let mut bytes = [0; 4];
    let mut file = fs::File::open(path).map_err(Error::file("open", path))?;
    file.read_exact(&mut bytes).map_err(Error::file("read", path))?;
    Ok(u32::from_ne_bytes(bytes).max(1))
}
