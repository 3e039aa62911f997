//! The end-to-end scenarios. `tests/README.md` explains how to run one and how to add one.

mod admission;
mod chains;
mod changes;
mod churn;
mod clocks;
mod compatibility;
mod endpoints;
mod endurance;
mod failure;
mod fleet;
mod functions;
mod groups;
mod habits;
mod history;
mod hostile;
mod hosts;
mod isolation;
mod kills;
mod moved;
mod operator;
mod paths;
mod preflight;
mod recovery;
mod redeploy;
mod routed;
mod services;
mod store;
mod survival;
mod tenants;
mod tools;
mod traffic;
mod underlay6;
mod undo;
mod upgrade;
mod upkeep;
mod workloads;

use std::process::ExitCode;

use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::runner::{self, Scenario};
use fabric_tests::scenario::{Step, on_lab, tiered};

/// Scenarios that mostly wait and so run side by side, longest first.
const PARALLEL: &[Scenario] = &[
    ("recovery", recovery::main),
    ("undo", undo::main),
    ("failure", failure::main),
    ("continuity", services::continuity),
    ("translation", services::translation),
    ("encryption", services::encryption),
    ("chains", chains::main),
    ("observe", services::observability),
    ("gateways", services::gateways),
    ("privilege", services::least_privilege),
    ("verdicts", services::verdicts),
    ("limits", tenants::limits),
    ("endpoints", endpoints::main),
    ("services", workloads::services),
    ("mobility", workloads::mobility),
    ("appliances", workloads::appliances),
    ("store", store::main),
    ("lifecycle", lifecycle),
    ("tenants", tenants::main),
    ("traffic", traffic),
    ("upgrade", upgrade::main),
    ("paths", paths::main),
    ("hostport", workloads::host_port),
    ("operator", operator),
    ("tools", || on_one_lab("tools", 2, [habits::steps(), tools::steps()])),
    ("compatibility", compatibility::main),
    ("preflight", preflight::main),
    ("routed", routed::main),
    ("underlay6", underlay6::main),
];

/// Further ones that only `--long` runs.
const LONG_PARALLEL: &[Scenario] = &[
    ("fleet", fleet::main),
    ("upkeep", upkeep::main),
    ("hosts", hosts::main),
    ("clocks", clocks::main),
    ("downgrade", upgrade::downgrade),
    ("moved", moved::main),
    ("kills", kills::main),
    ("churn", churn::main),
];

/// Scenarios that saturate the CPUs or count retransmissions, and so run alone.
const EXCLUSIVE: &[Scenario] = &[
    ("survival", survival::main),
    ("changes", changes::main),
    ("groups", groups::main),
];

/// Slow scenarios that only `--long` runs, one at a time.
const LONG: &[Scenario] = &[("endurance", endurance::main), ("redeploy", redeploy::main)];

fn traffic() -> ExitCode {
    on_one_lab("traffic", 3, [traffic::steps(), isolation::steps(), hostile::steps()])
}

fn operator() -> ExitCode {
    on_one_lab("operator", 3, [operator::steps(), history::steps()])
}

fn lifecycle() -> ExitCode {
    on_one_lab("lifecycle", 2, [admission::steps(), functions::steps()])
}

fn on_one_lab(name: &'static str, hosts: usize, topics: impl IntoIterator<Item = Vec<Step<Lab>>>) -> ExitCode {
    on_lab(name, hosts, Underlay::Ipv4, topics.into_iter().flatten().collect())
}

fn main() -> ExitCode {
    match tiered(false, true) {
        true => runner::run(&[LONG_PARALLEL, PARALLEL].concat(), &[EXCLUSIVE, LONG].concat()),
        false => runner::run_and_skip(PARALLEL, EXCLUSIVE, &[LONG_PARALLEL, LONG].concat()),
    }
}
