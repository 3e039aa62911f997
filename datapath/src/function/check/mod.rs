//! Validates and loads a function's object file. It must have one entry point and only its own bounded maps, call only
//! permitted helpers, and pass the kernel's verifier as a program that does not write to packets.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::panic;
use std::path::Path;

use aya::maps::MapData;
use aya_obj::generated::bpf_map_type as kinds;
use aya_obj::maps::PinningType;
use aya_obj::{Map, Object, ProgramSection};
use object::{Object as _, ObjectSection as _};
use sha2::{Digest as _, Sha256};

use super::error::{FunctionError, Refusal};
use super::instructions::{self, Abi};
use super::source;
use super::verifier::{self, Kind, Program};
use crate::sys::file;

/// Maximum size of an object file, in bytes.
const FILE_MAX: usize = 1 << 20;
/// Maximum number of instructions in the linked program, including its callees.
const INSTRUCTIONS_MAX: usize = 4096;
/// Maximum number of ELF functions in a file, including unused ones.
const FUNCTIONS_MAX: usize = 256;
/// Maximum number of instructions in a file, including unused ones.
const FILE_INSTRUCTIONS_MAX: usize = 65_536;
const MAPS_MAX: usize = 8;
/// Maximum total size of a function's maps, in bytes.
const MEMORY_MAX: u64 = 16 << 20;
/// Per-CPU values are counted for at most this many CPUs, so that a function that loads on one host loads on all.
const CPUS_MAX: u64 = 16;
/// Kernel overhead per hash or trie element, in bytes.
const ELEMENT_OVERHEAD: u64 = 64;
/// The permitted map flags: `BPF_F_NO_PREALLOC`, `BPF_F_RDONLY_PROG` and `BPF_F_MMAPABLE`.
const MAP_FLAGS: u32 = 1 | 1 << 7 | 1 << 10;

/// The permitted map types, and whether each is per-CPU.
const KINDS: [(kinds, bool); 7] = [
    (kinds::BPF_MAP_TYPE_HASH, false),
    (kinds::BPF_MAP_TYPE_ARRAY, false),
    (kinds::BPF_MAP_TYPE_PERCPU_HASH, true),
    (kinds::BPF_MAP_TYPE_PERCPU_ARRAY, true),
    (kinds::BPF_MAP_TYPE_LRU_HASH, false),
    (kinds::BPF_MAP_TYPE_LRU_PERCPU_HASH, true),
    (kinds::BPF_MAP_TYPE_LPM_TRIE, false),
];

/// Validates an ABI 1 function's object file and loads it into the kernel.
pub(super) fn load(path: &Path) -> Result<Program, FunctionError> {
    let (bytes, path) = (read(path)?, path.to_owned());
    load_object(&bytes, None)
        .map(|(program, _)| program)
        .map_err(|unfit| match unfit {
            InvalidFunction::Object(why) => FunctionError::Object { path, why },
            InvalidFunction::Refused(what) => FunctionError::Refused { path, what },
        })
}

/// Loads an object file and returns its maps too. With a context map, it is a function of ABI 2.
pub(super) fn load_object(
    bytes: &[u8],
    context: Option<&MapData>,
) -> Result<(Program, BTreeMap<String, MapData>), InvalidFunction> {
    let (abi, most) = if context.is_some() {
        (Abi::Two, 4 * INSTRUCTIONS_MAX)
    } else {
        (Abi::One, INSTRUCTIONS_MAX)
    };
    // The parser and linker expect compiler output, and may panic on anything else.
    let built = panic::catch_unwind(|| build(bytes, context));
    let (parsed, maps) = built.unwrap_or_else(|_| Err(InvalidFunction::Object("it is damaged".into())))?;
    let entry = parsed.programs.values().next().map(aya_obj::Program::function_key);
    let function = entry.and_then(|key| parsed.functions.get(&key));
    let function = function.ok_or_else(|| InvalidFunction::Object("it has no entry point".into()))?;
    let own: BTreeSet<i32> = maps.values().map(|map| map.fd().as_fd().as_raw_fd()).collect();
    if function.instructions.len() > most {
        return Err(Refusal::Size {
            what: "its number of instructions",
            most,
        }
        .into());
    }
    instructions::check(&function.instructions, &own, abi)?;
    let source = |instruction| source::line(bytes, function, instruction);
    let verify = |kind| verifier::load(kind, &function.instructions, &parsed.license, source);
    let program = verify(Kind::Classifier).map_err(Refusal::Verifier)?;
    verify(Kind::ReadOnly).map_err(Refusal::Writes)?;
    let mut digest = [0; 16];
    digest.copy_from_slice(&Sha256::digest(bytes)[..16]);
    Ok((Program::new(program, digest), maps))
}

/// Why an object file is not a valid function.
#[derive(Debug, Clone, thiserror::Error)]
pub enum InvalidFunction {
    /// The file cannot be parsed or linked.
    #[error("{0}")]
    Object(String),
    /// The program violates a restriction on functions.
    #[error("{0}")]
    Refused(Refusal),
}

impl From<String> for InvalidFunction {
    fn from(why: String) -> Self {
        Self::Object(why)
    }
}

impl From<Refusal> for InvalidFunction {
    fn from(what: Refusal) -> Self {
        Self::Refused(what)
    }
}

/// The linked object and its maps. May panic if the file is damaged.
fn build(bytes: &[u8], context: Option<&MapData>) -> Result<(Object, BTreeMap<String, MapData>), InvalidFunction> {
    let mut object = parse(bytes)?;
    if !declares_licence(bytes) {
        return Err(Refusal::Licence.into());
    }
    check_functions(&object)?;
    // Packages of earlier releases were checked against their host's CPUs only.
    let cpus = aya::util::nr_cpus().map_or(CPUS_MAX, |cpus| CPUS_MAX.min(cpus as u64));
    check_maps(&object, if context.is_some() { 2 * MAPS_MAX } else { MAPS_MAX }, cpus)?;
    let mut maps = create_maps(&object)?;
    if let Some((own, shared)) = maps.get_mut("fabric_context").zip(context) {
        let shared = shared
            .fd()
            .as_fd()
            .try_clone_to_owned()
            .map_err(|error| error.to_string())?;
        *own = MapData::from_fd(shared).map_err(|error| error.to_string())?;
    }
    link(&mut object, &maps)?;
    Ok((object, maps))
}

fn read(path: &Path) -> Result<Vec<u8>, FunctionError> {
    let failed = |source| FunctionError::File {
        path: path.to_owned(),
        source,
    };
    let file = file::open(path).map_err(failed)?;
    if !file.metadata().map_err(failed)?.is_file() {
        return Err(failed(io::Error::other("it is not a file")));
    }
    let mut bytes = Vec::new();
    file.take(FILE_MAX as u64 + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() > FILE_MAX {
        return Err(FunctionError::Refused {
            path: path.to_owned(),
            what: Refusal::Size {
                what: "its number of bytes",
                most: FILE_MAX,
            },
        });
    }
    Ok(bytes)
}

/// Parses the object and checks that its only program is a tc classifier.
fn parse(bytes: &[u8]) -> Result<Object, String> {
    let object = Object::parse(bytes).map_err(|error| format!("{error}; compile it for the target bpf"))?;
    let sections: Vec<_> = object.programs.values().map(|program| &program.section).collect();
    match sections.as_slice() {
        [ProgramSection::SchedClassifier] => Ok(object),
        [_] => Err("its program is not a tc classifier: put it in the section `classifier`".into()),
        others => Err(format!("it has {} programs: a file has one function", others.len())),
    }
}

/// Whether the object has a non-empty `license` section. The parser would otherwise assume a default.
fn declares_licence(bytes: &[u8]) -> bool {
    let Ok(file) = object::File::parse(bytes) else {
        return false;
    };
    let section = file.section_by_name("license").and_then(|section| section.data().ok());
    section.is_some_and(|text| text.first().is_some_and(|first| *first != 0))
}

/// Bounds the linker's work, because it recurses once per function and copies each of them.
fn check_functions(object: &Object) -> Result<(), Refusal> {
    let too_large = |what, most| Err(Refusal::Size { what, most });
    if object.functions.len() > FUNCTIONS_MAX {
        return too_large("its number of functions", FUNCTIONS_MAX);
    }
    let instructions: usize = object.functions.values().map(|it| it.instructions.len()).sum();
    if instructions > FILE_INSTRUCTIONS_MAX {
        return too_large("the number of instructions of all its functions", FILE_INSTRUCTIONS_MAX);
    }
    Ok(())
}

/// Checks a package's maps against limits that do not depend on the host.
pub fn check_portable(object: &[u8]) -> Result<(), InvalidFunction> {
    let parsed = panic::catch_unwind(|| parse(object)).unwrap_or_else(|_| Err("it is damaged".into()))?;
    Ok(check_maps(&parsed, 2 * MAPS_MAX, CPUS_MAX)?)
}

fn check_maps(object: &Object, most: usize, cpus: u64) -> Result<(), Refusal> {
    if object.maps.len() > most {
        return Err(Refusal::Size {
            what: "its number of maps",
            most,
        });
    }
    let mut bytes = 0_u64;
    for (name, map) in &object.maps {
        let kind = KINDS.iter().find(|(kind, _)| *kind as u32 == map.map_type());
        let Some((_, is_per_cpu)) = kind.filter(|_| map.map_flags() & !MAP_FLAGS == 0) else {
            return Err(Refusal::MapKind(name.clone()));
        };
        if map.pinning() != PinningType::None {
            return Err(Refusal::Pinned(name.clone()));
        }
        bytes = bytes.saturating_add(memory(map, if *is_per_cpu { cpus } else { 1 }));
    }
    if bytes > MEMORY_MAX {
        return Err(Refusal::Size {
            what: "the memory of its maps, in bytes,",
            most: MEMORY_MAX as usize,
        });
    }
    Ok(())
}

fn memory(map: &Map, cpus: u64) -> u64 {
    let value = u64::from(map.value_size()).max(map.data().len() as u64);
    let element = ELEMENT_OVERHEAD + u64::from(map.key_size()) + value.saturating_mul(cpus);
    element.saturating_mul(map.max_entries().into())
}

fn create_maps(object: &Object) -> Result<BTreeMap<String, MapData>, String> {
    let mut made = BTreeMap::new();
    for (name, map) in &object.maps {
        let failed = |error: &dyn std::error::Error| format!("its map {name} cannot be made: {error}");
        let mut definition = map.clone();
        if let Map::Btf(typed) = &mut definition {
            // The type IDs refer to the file's BTF, which is not loaded into the kernel.
            (typed.def.btf_key_type_id, typed.def.btf_value_type_id) = (0, 0);
        }
        let data = MapData::create(definition, name, None).map_err(|error| failed(&error))?;
        if !map.data().is_empty() && map.data().len() == map.value_size() as usize {
            verifier::fill(data.fd().as_fd().as_raw_fd(), map.data()).map_err(|error| failed(&error))?;
        }
        made.insert(name.clone(), data);
    }
    Ok(made)
}

/// Applies the BTF, map and call relocations.
fn link(object: &mut Object, maps: &BTreeMap<String, MapData>) -> Result<(), String> {
    if object.has_btf_relocations() {
        let kernel = aya::Btf::from_sys_fs().map_err(|error| format!("this kernel provides no BTF: {error}"))?;
        object.relocate_btf(&kernel).map_err(|error| error.to_string())?;
    }
    let text: HashSet<usize> = object.functions.keys().map(|(section, _)| *section).collect();
    let definitions = object.maps.clone();
    let descriptors = definitions.iter().filter_map(|(name, map)| {
        let made = maps.get(name)?;
        Some((name.as_str(), made.fd().as_fd().as_raw_fd(), map))
    });
    object
        .relocate_maps(descriptors, &text)
        .map_err(|error| error.to_string())?;
    object.relocate_calls(&text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
