//! Computes each program's stack use from its instructions, because the kernel reports no total below its limit.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use aya_obj::Object;
use aya_obj::generated::{BPF_PSEUDO_CALL, BPF_PSEUDO_FUNC, bpf_insn};

/// Linux 6.1 rounds every frame, even an empty one, up to this many bytes.
const FRAME_UNIT: u32 = 32;
const FRAME_POINTER: u8 = 10;

// Opcodes and instruction classes of RFC 9669.
const CALL: u8 = 0x85;
const LOAD_IMMEDIATE: u8 = 0x18;
const MOVE: u8 = 0xbf;
const ADD_IMMEDIATE: u8 = 0x07;
const CLASS: u8 = 0x07;
const LDX: u8 = 1;
const ST: u8 = 2;
const STX: u8 = 3;

/// The bytes of each program's deepest call chain.
pub(crate) fn depths(object: &[u8]) -> Result<BTreeMap<String, u32>, Box<dyn Error>> {
    let mut object = Object::parse(object)?;
    let sections = object.functions.keys().map(|(section, _)| *section).collect();
    object.relocate_calls(&sections)?;
    let depths = object.programs.iter().map(|(name, program)| {
        let code = &object.functions[&program.function_key()].instructions;
        let starts = (0..code.len()).filter_map(|at| callee(code, at)).collect();
        (name.clone(), depth(code, &starts, 0))
    });
    Ok(depths.collect())
}

/// The depth of the function at `start` with its callees. `starts` holds the start of every subprogram.
fn depth(code: &[bpf_insn], starts: &BTreeSet<usize>, start: usize) -> u32 {
    let end = starts.range(start + 1..).next().map_or(code.len(), |next| *next);
    let frame = (start..end).map(|at| frame_offset(&code[at..end])).fold(1, u32::max);
    let callees: BTreeSet<usize> = (start..end).filter_map(|at| callee(code, at)).collect();
    let deepest = callees
        .into_iter()
        .map(|callee| depth(code, starts, callee))
        .fold(0, u32::max);
    frame.next_multiple_of(FRAME_UNIT) + deepest
}

/// The subprogram that an instruction calls or passes as a callback.
fn callee(code: &[bpf_insn], at: usize) -> Option<usize> {
    match (code[at].code, u32::from(code[at].src_reg())) {
        (CALL, BPF_PSEUDO_CALL) | (LOAD_IMMEDIATE, BPF_PSEUDO_FUNC) => {
            (at + 1).checked_add_signed(code[at].imm as isize)
        }
        _ => None,
    }
}

/// How far below the frame pointer the first instruction reads, writes or takes an address.
fn frame_offset(code: &[bpf_insn]) -> u32 {
    match code {
        [load, ..] if load.code & CLASS == LDX && load.src_reg() == FRAME_POINTER => load.off.unsigned_abs().into(),
        [store, ..] if matches!(store.code & CLASS, ST | STX) && store.dst_reg() == FRAME_POINTER => {
            store.off.unsigned_abs().into()
        }
        [copy, add, ..] if (copy.code, copy.src_reg(), add.code) == (MOVE, FRAME_POINTER, ADD_IMMEDIATE) => {
            add.imm.unsigned_abs()
        }
        _ => 0,
    }
}
