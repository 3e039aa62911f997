//! Compares the names in a function's manifest with its code, which refers to settings and counters by position.
//!
//! The names come from the object's DWARF data, because BTF omits the types of inlined functions.

use gimli::{Dwarf, EndianSlice, LittleEndian};
use object::{Object as _, ObjectSection as _};

use super::FunctionManifest;

/// A struct with the offsets of its members, or an enum with the values of its constants.
struct Type {
    /// None for an enum.
    size: Option<u64>,
    members: Vec<(String, u64)>,
}

/// Fails if a setting or counter has different positions in the manifest and the code. Returns a warning for each
/// setting that is not found in the code.
pub fn check_layout(object: &[u8], manifest: &FunctionManifest) -> Result<Vec<String>, String> {
    let types = types(object).unwrap_or_default();
    let (mut size, mut settings) = (0, Vec::new());
    for parameter in &manifest.config {
        settings.push((parameter.name.as_str(), size));
        size += parameter.size() as u64;
    }
    let counters: Vec<_> = manifest.counters.iter().map(String::as_str).zip(0..).collect();
    let enums = types
        .iter()
        .filter(|it| it.size.is_none() && it.members.len() <= counters.len());
    for ((name, declared), actual) in counters.iter().zip(positions(enums, &counters)) {
        if let Some(actual) = actual.filter(|actual| actual != declared) {
            return Err(format!(
                "counters: {name} is number {declared} here, but {actual} in the code; use the same order in both"
            ));
        }
    }
    let (structs, mut warnings) = (types.iter().filter(|it| it.size == Some(size)), Vec::new());
    for ((name, declared), actual) in settings.iter().zip(positions(structs, &settings)) {
        match actual {
            Some(actual) if actual != *declared => {
                return Err(format!(
                    "config: {name} is at byte {declared} here, but at byte {actual} of the config struct; use the same order and types in both"
                ));
            }
            Some(_) => {}
            None => warnings.push(format!(
                "config: no struct of {size} bytes has a member named {name}, so its position is not checked"
            )),
        }
    }
    Ok(warnings)
}

/// Looks up the positions of `names` in the type that contains most of them. Ties go to the type with the most matching
/// positions.
fn positions<'a>(types: impl Iterator<Item = &'a Type>, names: &[(&str, u64)]) -> Vec<Option<u64>> {
    let simple = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    let candidates = types.map(|it| {
        let find = |name| it.members.iter().find(|(member, _)| simple(member) == simple(name));
        Vec::from_iter(names.iter().map(|(name, _)| Some(find(name)?.1)))
    });
    let score = |found: &Vec<Option<u64>>| {
        let agreeing = found
            .iter()
            .zip(names)
            .filter(|(actual, (_, declared))| **actual == Some(*declared));
        (found.iter().flatten().count(), agreeing.count())
    };
    candidates.max_by_key(score).unwrap_or_else(|| vec![None; names.len()])
}

fn types(object: &[u8]) -> Option<Vec<Type>> {
    let file = object::File::parse(object).ok()?;
    // eBPF relocations keep their addends in place, so the sections can be read as they are.
    let section = |id: gimli::SectionId| {
        let data = file.section_by_name(id.name()).and_then(|it| it.data().ok());
        Ok::<_, gimli::Error>(EndianSlice::new(data.unwrap_or_default(), LittleEndian))
    };
    let (dwarf, mut types) = (Dwarf::load(section).ok()?, Vec::new());
    let mut units = dwarf.units();
    while let Some(header) = units.next().ok()? {
        let unit = dwarf.unit(header).ok()?;
        let mut entries = unit.entries();
        while let Some(entry) = entries.next_dfs().ok()? {
            let number = |attribute| entry.attr_value(attribute)?.udata_value();
            let member = |attribute| {
                let name = dwarf.attr_string(&unit, entry.attr_value(gimli::DW_AT_name)?).ok()?;
                Some((name.to_string_lossy().into_owned(), number(attribute)?))
            };
            let (size, members) = (number(gimli::DW_AT_byte_size), Vec::new());
            match (entry.tag(), types.last_mut()) {
                (gimli::DW_TAG_structure_type | gimli::DW_TAG_union_type, _) => types.push(Type {
                    size: size.or(Some(0)),
                    members,
                }),
                (gimli::DW_TAG_enumeration_type, _) => types.push(Type { size: None, members }),
                (gimli::DW_TAG_member, Some(parent)) => {
                    parent.members.extend(member(gimli::DW_AT_data_member_location))
                }
                (gimli::DW_TAG_enumerator, Some(parent)) => parent.members.extend(member(gimli::DW_AT_const_value)),
                _ => {}
            }
        }
    }
    Some(types)
}
