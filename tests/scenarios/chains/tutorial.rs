//! Runs the `sh` blocks of the tutorial outside the checkout, and compares the output with its `text` blocks.

use anyhow::Result;
use fabric_tests::lab::{Lab, repository};
use fabric_tests::netns::run;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step, tiered};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![step("tutorial_works_as_written", tutorial)]
}

/// Prefers Debian's Rust, for which `deploy/setup.sh` installs the sources and the linker.
const PRELUDE: &str = "PATH=$(dirname \"$(command -v fabricctl)\"):/usr/bin:$PATH
    trap 'for name in client server; do ip netns delete tutorial-$name || :; done' EXIT\n";

fn tutorial(lab: &Lab) -> Result<()> {
    let page = std::fs::read_to_string(repository().join("deploy/guide/functions.md"))?;
    // The Rust build compiles `core`, which is slow.
    let wanted = |section: &&str| tiered(!section.starts_with("The same in Rust"), true);
    let page: String = page.split("\n## ").filter(wanted).collect();
    let blocks = |language| page.split("```").filter_map(move |block| block.strip_prefix(language));
    let script: String = [PRELUDE].into_iter().chain(blocks("sh\n")).collect();
    let folder = tempfile::tempdir()?;
    std::fs::write(
        folder.path().join("script"),
        script.replace("tutorial-", &lab.netns("tutorial-")),
    )?;
    // The PID namespace ends the page's background processes.
    let shell = "-s KILL 600 unshare --pid --kill-child bash -e script".split(' ');
    let output = run(lab
        .program("fab1", "timeout")
        .args(shell)
        .current_dir(&folder)
        .env("no_proxy", "*"))?;
    let output = words(&String::from_utf8(output.stdout)?);
    blocks("text\n")
        .flat_map(|block| block.split(['\n', '…']))
        .try_for_each(|text| contains(&output, &[&words(text)]))
}

fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
