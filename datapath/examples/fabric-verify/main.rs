//! Loads every eBPF program into the running kernel and prints one JSON line for each. Fails if a program does not
//! load, or exceeds the budgets that leave room for further stages. An optional argument names an object file to check
//! instead of the embedded one.

#![expect(clippy::print_stdout, reason = "its output is what it is for")]

mod stack;

use std::collections::BTreeMap;
use std::process::ExitCode;

use aya::EbpfLoader;
use aya::programs::{ProgramError, SchedClassifier};
use datapath::object::{self, OBJECT};

/// Budget of instructions processed by the verifier.
const INSTRUCTIONS_MAX: u32 = 400_000;
/// Budget of stack bytes, out of the 512 that the kernel allows.
const STACK_MAX: u32 = 448;
/// Number of lines to print from the end of the verifier log, where the error is.
const LOG_LINES: usize = 60;

/// Why a program fails the check.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("it is not a tc classifier")]
    Kind(#[source] ProgramError),
    #[error("the kernel refuses it")]
    Load(#[source] ProgramError),
    #[error("the kernel does not tell about it")]
    Info(#[source] ProgramError),
    #[error("the verifier looked at {0} instructions, which is not between 1 and {INSTRUCTIONS_MAX}")]
    Instructions(u32),
    #[error("it needs {0} bytes of stack; the budget is {STACK_MAX}")]
    Stack(u32),
}

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let file = std::env::args_os().nth(1).map(std::fs::read).transpose()?;
    let object = file.as_deref().unwrap_or(OBJECT);
    let stacks = stack::depths(object)?;
    if verify_all(object, &stacks) {
        Ok(ExitCode::SUCCESS)
    } else {
        Ok(ExitCode::FAILURE)
    }
}

/// Checks every program, prints each result, and returns whether all passed.
fn verify_all(object: &[u8], stacks: &BTreeMap<String, u32>) -> bool {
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

/// Returns the number of verified instructions, the translated size and the JIT-compiled size in bytes.
fn verify(program: &mut SchedClassifier, stack: u32) -> Result<(u32, u32, u32), Error> {
    object::load(program).map_err(Error::Load)?;
    let info = program.info().map_err(Error::Info)?;
    let verified = info.verified_instruction_count().unwrap_or(0);
    if !(1..INSTRUCTIONS_MAX).contains(&verified) {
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
