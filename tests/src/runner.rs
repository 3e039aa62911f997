//! Runs each scenario in a child process, several at a time, and prints each one's output in one piece.

use std::io::{self, Seek as _};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{env, thread};

use libtest_mimic::Arguments;

/// A scenario's name and entry point.
pub type Scenario = (&'static str, fn() -> ExitCode);

/// Tells a child process which scenario to run.
const SELECTED: &str = "FABRIC_SCENARIO";
/// Concurrent labs, unless `--test-threads` is given.
const LABS: usize = 3;

/// Runs the `parallel` scenarios side by side, then the `exclusive` ones one at a time.
#[must_use]
pub fn run(parallel: &[Scenario], exclusive: &[Scenario]) -> ExitCode {
    if let Ok(selected) = env::var(SELECTED) {
        let found = parallel.iter().chain(exclusive).find(|(name, _)| *name == selected);
        return found.map_or(ExitCode::FAILURE, |(_, main)| main());
    }
    let arguments = Arguments::from_args();
    let labs = arguments.test_threads.unwrap_or(LABS).max(1);
    match [(parallel, labs), (exclusive, 1)].map(|(scenarios, labs)| all_pass(scenarios, labs, !arguments.nocapture)) {
        [true, true] => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn all_pass(scenarios: &[Scenario], labs: usize, capture: bool) -> bool {
    let (next, passed) = (AtomicUsize::new(0), AtomicBool::new(true));
    let worker = || {
        while let Some((name, _)) = scenarios.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(error) = run_child(name, capture) {
                eprintln!("scenario {name} failed: {error}");
                passed.store(false, Ordering::Relaxed);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..labs {
            scope.spawn(worker);
        }
    });
    passed.into_inner()
}

fn run_child(name: &str, capture: bool) -> anyhow::Result<()> {
    // A file, because a daemon left running by FABRIC_KEEP would hold a pipe open.
    let mut log = tempfile::tempfile()?;
    let mut child = Command::new(env::current_exe()?);
    child
        .args(env::args_os().skip(1))
        .env(SELECTED, name)
        .stdin(Stdio::null());
    if capture {
        child.stdout(log.try_clone()?).stderr(log.try_clone()?);
    }
    let status = child.status()?;
    log.rewind()?;
    io::copy(&mut log, &mut io::stdout().lock())?;
    anyhow::ensure!(status.success(), "{status}");
    Ok(())
}
