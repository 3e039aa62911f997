//! Runs a scenario's steps in order on one lab, and reports each as a separate test.
//!
//! The steps need root. Without it the setup fails; `tests/run.sh` then skips the scenarios instead.

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use libtest_mimic::{Arguments, Failed, Trial};

pub use crate::compat::scenario::*;
use crate::lab::{Lab, STATE_ROOT, Underlay};

/// If set, a scenario reports its steps as ignored and creates no lab.
pub(crate) const SKIPPED: &str = "FABRIC_SCENARIO_SKIPPED";
/// How many lines of each daemon's log a failed step shows.
const WARNINGS_MAX: usize = 5;

/// The body of a step. `S` is the scenario's fixture.
type Action<S> = fn(&S) -> Result<()>;

/// A named step. Later steps still run if it fails.
#[derive(Debug)]
pub struct Step<S> {
    name: String,
    run: Action<S>,
}

/// Creates a step. The name should state the expected behaviour.
#[must_use]
pub fn step<S>(name: &'static str, run: Action<S>) -> Step<S> {
    Step {
        name: name.to_owned(),
        run,
    }
}

/// Picks the value for this tier: `long` under `tests/run.sh --long`.
pub fn tiered<T>(default: T, long: T) -> T {
    if std::env::var_os("FABRIC_LONG").is_some() {
        long
    } else {
        default
    }
}

/// The seed for random choices: `FABRIC_SEED`, or 0.
pub fn seed() -> Result<u64> {
    std::env::var("FABRIC_SEED").map_or(Ok(0), |seed| seed.parse().context("FABRIC_SEED"))
}

/// Prints a step's progress.
pub fn progress(what: impl std::fmt::Display) {
    eprintln!("    {what}");
}

/// Runs a scenario on a lab of `hosts` hosts.
pub fn on_lab(name: &'static str, hosts: usize, underlay: Underlay, steps: Vec<Step<Lab>>) -> ExitCode {
    on(name, || Lab::up(name, hosts, underlay), steps)
}

/// Runs a scenario on the fixture that `make` returns, and drops the fixture after the last step.
pub fn on<S: Send + Sync + 'static>(
    name: &'static str,
    make: impl FnOnce() -> Result<S>,
    mut steps: Vec<Step<S>>,
) -> ExitCode {
    let mut arguments = Arguments::from_args();
    arguments.test_threads = Some(1);
    steps.retain_mut(|step| {
        step.name = format!("{name}::{}", step.name);
        !arguments.is_filtered_out(&Trial::test(&step.name, || Ok(())))
    });
    if steps.is_empty() {
        return ExitCode::SUCCESS;
    }
    // The filter must not hide a failed setup.
    (arguments.filter, arguments.skip) = (None, Vec::new());
    if arguments.list || std::env::var_os(SKIPPED).is_some() {
        let skipped = |step: Step<S>| Trial::test(step.name, || Err("skipped".into())).with_ignored_flag(true);
        return libtest_mimic::run(&arguments, steps.into_iter().map(skipped).collect()).exit_code();
    }
    eprintln!("scenario {name}");
    let subject = match make() {
        Ok(subject) => Arc::new(subject),
        Err(error) => {
            let failed = move || Err(Failed::from(format!("{error:#}")));
            return libtest_mimic::run(&arguments, vec![Trial::test(format!("{name}::setup"), failed)]).exit_code();
        }
    };
    let trials = steps.into_iter().map(|step| {
        let subject = Arc::clone(&subject);
        Trial::test(step.name, move || {
            (step.run)(&subject).map_err(|error| Failed::from(format!("{error:#}{}", recent_warnings())))
        })
    });
    // Keep a reference until the steps have run, so that the fixture is dropped here.
    let trials = trials.collect();
    let conclusion = libtest_mimic::run(&arguments, trials);
    drop(subject);
    conclusion.exit_code()
}

/// The last warnings and errors of each daemon in this process's labs, which are removed after the last step.
fn recent_warnings() -> String {
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let prefix = format!("t{}-", std::process::id());
    let labs = entries(Path::new(STATE_ROOT)).filter(|lab| lab.file_name().to_string_lossy().starts_with(&prefix));
    let mut report = String::new();
    for host in labs.flat_map(|lab| entries(&lab.path())) {
        let log = fs::read_to_string(host.path().join("log")).unwrap_or_default();
        let warnings = Vec::from_iter(log.lines().filter(|it| it.contains(" WARN ") || it.contains(" ERROR ")));
        for line in warnings.iter().skip(warnings.len().saturating_sub(WARNINGS_MAX)) {
            report += &format!("\n{}: {line:.300}", host.file_name().display());
        }
    }
    report
}
