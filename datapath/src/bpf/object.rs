//! The embedded eBPF objects.

use std::io::ErrorKind;

use aya::include_bytes_aligned;
use aya::programs::{ProgramError, SchedClassifier};
use nix::sys::signal::{SigSet, SigmaskHow};

/// The ELF object of the programs, aligned for parsing.
pub static OBJECT: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/fabric"));

macro_rules! functions {
    ($($name:literal),+ $(,)?) => {
        &[$(($name, include_bytes_aligned!(concat!(env!("OUT_DIR"), "/", $name)))),+]
    };
}

/// The sample and test functions, by file name. The names of those written in C end in `.o`.
pub static FUNCTIONS: &[(&str, &[u8])] = functions![
    "pass",
    "pass.o",
    "count",
    "count.o",
    "drop",
    "garbage",
    "write.o",
    "store.o",
    "redirect.o",
    "call.o",
    "pin.o",
    "large.o",
];

/// The object file of a bundled function.
#[must_use]
pub fn builtin(name: &str) -> Option<&'static [u8]> {
    static BUILTIN: &[(&str, &[u8])] = functions![
        "dns-filter.o",
        "dscp-mark.o",
        "mirror.o",
        "rate-limit.o",
        "tls-sni-filter.o"
    ];
    BUILTIN
        .iter()
        .find(|(file, _)| file.strip_suffix(".o") == Some(name))
        .map(|(_, object)| *object)
}

/// Maximum number of attempts to load a program.
const ATTEMPTS: usize = 5;

/// Loads a program.
pub fn load(program: &mut SchedClassifier) -> Result<(), ProgramError> {
    let gave_up = |error: &ProgramError| match error {
        ProgramError::LoadError { io_error, .. } => io_error.kind() == ErrorKind::WouldBlock,
        _ => false,
    };
    retry_verifier(|| program.load(), gave_up)
}

/// Runs a system call that invokes the verifier, and retries while `gave_up` accepts the error.
///
/// The verifier aborts with `EAGAIN` if a signal is pending for the thread. Signals are therefore blocked meanwhile and
/// go to other threads; otherwise a burst of `SIGCHLD` could interrupt every attempt.
pub(crate) fn retry_verifier<T, E>(
    mut ask: impl FnMut() -> Result<T, E>,
    gave_up: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let before = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK);
    let mut result = ask();
    for _ in 1..ATTEMPTS {
        if !result.as_ref().is_err_and(&gave_up) {
            break;
        }
        result = ask();
    }
    // Changing the signal mask can fail only for an invalid pointer.
    let _ = before.and_then(|before| before.thread_set_mask());
    result
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::Signal;

    use super::*;

    #[test]
    fn verification_is_retried_with_signals_blocked() {
        let before = SigSet::thread_get_mask();
        for (refusals, taken) in [(0, true), (4, true), (5, false)] {
            let mut asked = 0;
            let ask = || {
                assert!(
                    SigSet::thread_get_mask()
                        .expect("signal mask")
                        .contains(Signal::SIGCHLD)
                );
                asked += 1;
                if asked > refusals { Ok(()) } else { Err("again") }
            };
            assert_eq!(
                retry_verifier(ask, |error| *error == "again").is_ok(),
                taken,
                "{refusals}"
            );
        }
        let mut asked = 0;
        let ask = || {
            asked += 1;
            Err::<(), _>("never")
        };
        assert_eq!(retry_verifier(ask, |error| *error == "again"), Err("never"));
        assert_eq!((asked, SigSet::thread_get_mask()), (1, before));
    }
}
