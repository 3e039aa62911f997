//! Loads every eBPF program into the running kernel, as each of the two banks has it, and prints one JSON line for each.
//! Fails if one does not load, or exceeds the budgets that leave room for further stages. An argument names another object file
//! to check in place of the embedded one.

#![expect(clippy::print_stdout, reason = "its output is what it is for")]

mod stack;

use std::collections::BTreeMap;
use std::process::ExitCode;

use aya::EbpfLoader;
use aya::programs::{ProgramError, SchedClassifier};
use datapath::object::{self, OBJECT};

/// Most instructions that the verifier may look at.
const MOST: u32 = 400_000;
/// Most stack bytes, of the 512 that the kernel allows.
const STACK_MAX: u32 = 448;
/// Lines of the verifier's log that are worth printing: its end says what is wrong.
const LOG_LINES: usize = 60;

/// Why a program is not fit.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("it is no classifier")]
    Kind(#[source] ProgramError),
    #[error("the kernel refuses it")]
    Load(#[source] ProgramError),
    #[error("the kernel does not tell about it")]
    Info(#[source] ProgramError),
    #[error("the verifier looked at {0} instructions, which is not between 1 and {MOST}")]
    Instructions(u32),
    #[error("it needs {0} bytes of stack; the budget is {STACK_MAX}")]
    Stack(u32),
}

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let file = std::env::args_os().nth(1).map(std::fs::read).transpose()?;
    let object = file.as_deref().unwrap_or(OBJECT);
    let stacks = stack::depths(object)?;
    if all_fit(object, &stacks) {
        Ok(ExitCode::SUCCESS)
    } else {
        Ok(ExitCode::FAILURE)
    }
}

/// Whether every program is fit; says so of each.
fn all_fit(object: &[u8], stacks: &BTreeMap<String, u32>) -> bool {
    let mut ebpf = match EbpfLoader::new().load(object) {
        Ok(ebpf) => ebpf,
        Err(error) => {
            eprintln!("the object does not load: {error:?}");
            return false;
        }
    };
    let mut fit = true;
    for (name, program) in ebpf.programs_mut() {
        let stack = stacks[name];
        match program
            .try_into()
            .map_err(Error::Kind)
            .and_then(|program| verify(program, stack))
        {
            Ok((verified, translated, jited)) => println!(
                "{{\"program\":\"{name}\",\"verified_insns\":{verified},\"stack\":{stack},\"translated\":{translated},\"jited\":{jited}}}"
            ),
            Err(error) => {
                fit = false;
                eprintln!("{name}: {error}{}", log(&error));
            }
        }
    }
    fit
}

/// Instructions that the verifier looked at, bytes of the program as loaded, bytes of machine code.
fn verify(program: &mut SchedClassifier, stack: u32) -> Result<(u32, u32, u32), Error> {
    object::load(program).map_err(Error::Load)?;
    let info = program.info().map_err(Error::Info)?;
    let verified = info.verified_instruction_count().unwrap_or(0);
    if !(1..MOST).contains(&verified) {
        return Err(Error::Instructions(verified));
    }
    if stack > STACK_MAX {
        return Err(Error::Stack(stack));
    }
    Ok((verified, info.size_translated().unwrap_or(0), info.size_jitted()))
}

/// The end of the verifier's log, if the kernel wrote one.
fn log(error: &Error) -> String {
    let Error::Load(ProgramError::LoadError { io_error, verifier_log }) = error else {
        return format!(": {error:?}");
    };
    let text = verifier_log.to_string();
    let lines: Vec<&str> = text.lines().collect();
    format!(
        ": {io_error}\n{}",
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    )
}
