//! Runs each scenario in a child process, several at a time, and prints each one's output in one piece.

use std::io::{self, Seek as _};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{env, thread};

use libtest_mimic::Arguments;

use crate::scenario::SKIPPED;

/// A scenario's name and entry point.
pub type Scenario = (&'static str, fn() -> ExitCode);

/// Tells a child process which scenario to run.
const SELECTED: &str = "FABRIC_SCENARIO";
/// Concurrent labs, unless `--test-threads` is given.
const LABS: usize = 4;

/// Runs the `parallel` scenarios side by side, then the `exclusive` ones one at a time.
pub fn run(parallel: &[Scenario], exclusive: &[Scenario]) -> ExitCode {
    run_and_skip(parallel, exclusive, &[])
}

/// Like [`run`], and reports the steps of the `skipped` scenarios as ignored.
pub fn run_and_skip(parallel: &[Scenario], exclusive: &[Scenario], skipped: &[Scenario]) -> ExitCode {
    if let Ok(selected) = env::var(SELECTED) {
        let found = [parallel, exclusive, skipped]
            .concat()
            .into_iter()
            .find(|(name, _)| *name == selected);
        return found.map_or(ExitCode::FAILURE, |(_, main)| main());
    }
    let arguments = Arguments::from_args();
    let labs = arguments.test_threads.unwrap_or(LABS).max(1);
    let is_skipped = |name: &str| skipped.iter().any(|(other, _)| *other == name);
    let start = |name: &str| run_child(name, !arguments.nocapture, is_skipped(name));
    match [(parallel, labs), (exclusive, 1), (skipped, 1)].map(|(scenarios, labs)| all_pass(scenarios, labs, start)) {
        [true, true, true] => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn all_pass(scenarios: &[Scenario], labs: usize, start: impl Fn(&str) -> anyhow::Result<()> + Sync) -> bool {
    let (next, passed) = (AtomicUsize::new(0), AtomicBool::new(true));
    let worker = || {
        while let Some((name, _)) = scenarios.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(error) = start(name) {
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

fn run_child(name: &str, capture: bool, is_skipped: bool) -> anyhow::Result<()> {
    // A file, because a daemon left running by FABRIC_KEEP would hold a pipe open.
    let mut log = tempfile::tempfile()?;
    let mut child = Command::new(env::current_exe()?);
    child
        .args(env::args_os().skip(1))
        .env(SELECTED, name)
        .envs(is_skipped.then_some((SKIPPED, "1")))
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
