//! Finds the source line of an instruction in an object's BTF line information.

use aya_obj::Function;
use object::{Object as _, ObjectSection as _};
use overlay::text::excerpt;

/// Formats the location as ``function.c:12 (`return p[n];`)``. Returns `None` if the object has no debug information.
pub(super) fn line(object: &[u8], function: &Function, instruction: u32) -> Option<String> {
    let lines = function
        .line_info
        .line_info
        .iter()
        .filter(|it| it.insn_off <= instruction && it.line_col >> 10 != 0);
    let line = lines.max_by_key(|it| it.insn_off)?;
    let btf = object::File::parse(object).ok()?.section_by_name(".BTF")?.data().ok()?;
    // `struct btf_header` has its own length at byte 4, and the offset of the strings at byte 16.
    let word = |at: usize| Some(u32::from_le_bytes(*btf.get(at..)?.first_chunk()?) as usize);
    let strings = btf.get(word(4)? + word(16)?..)?;
    let string = |offset: u32| {
        std::ffi::CStr::from_bytes_until_nul(strings.get(offset as usize..)?)
            .ok()?
            .to_str()
            .ok()
    };
    let file = string(line.file_name_off)?.rsplit('/').next()?;
    Some(excerpt(&match string(line.line_off)?.trim() {
        "" => format!("{file}:{}", line.line_col >> 10),
        text => format!("{file}:{} (`{text}`)", line.line_col >> 10),
    }))
}
