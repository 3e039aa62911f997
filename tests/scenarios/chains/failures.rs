//! Every kind of function failure triggers the fail mode of its chain step.

use std::fs;

use anyhow::{Context as _, Result};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step, tiered};
use fabric_tests::tenant::Tenant;
use serde_json::Value;

use super::author::MANIFEST;
use super::site::Site;
use super::survival::without_fab3;

const OPEN: &str = "{function: stamp, failMode: open}";
const CLOSED: &str = "{function: stamp, failMode: closed}";

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("fail_mode_applies_to_invalid_verdicts_and_requests", invalid),
        step("fail_mode_applies_to_a_removed_signer", untrusted),
        step("fail_mode_applies_over_the_time_budget", budget),
        step("fail_mode_applies_while_the_package_is_missing", missing),
    ]
}

fn invalid(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "invalid")?;
    // The last message is too short for the edit that it requests.
    for text in ["junk.", "fake.", "edit..."] {
        both_modes(&site, text).context(text)?;
    }
    site.author.build("'1'", &MANIFEST.replace("[write]", "[]"))?;
    site.author.sign()?;
    site.push()?;
    site.blocks("ping.", "function_failed")?;
    site.reports("0/failures", 2)?;
    both_modes(&site, "edit....").context("without the capability")
}

/// Checks that fail mode `closed` drops the message and `open` delivers it. The mode is `closed` before and after.
fn both_modes(site: &Site<'_>, text: &str) -> Result<()> {
    site.blocks(text, "function_failed")?;
    site.egress(OPEN)?;
    site.delivers(text, text)?;
    site.egress(CLOSED)
}

fn untrusted(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "distrust")?;
    let trust = |signers: &str| Tenant::create(lab, "distrust", &format!("allow, trustedSigners: [{signers}]"), &[]);
    let applied = lab.apply("fab1", "{kind: Domain, name: distrust, spec: {defaultPolicy: allow}}")?;
    anyhow::ensure!(
        String::from_utf8_lossy(&applied.stderr).contains("lacks the signer of function stamp"),
        "{applied:?}"
    );
    trust("")?;
    site.shows("chain main", "UntrustedSigner")?;
    both_modes(&site, "edit....")?;
    trust(&format!("'{}'", site.author.signer))?;
    site.delivers("edit....", "edit.a11")
}

fn budget(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "budget")?;
    let flows = site.udp()?;
    let exceed = |settings| {
        site.egress(&format!("{{function: stamp, timeBudget: 100ns, {settings}}}"))?;
        eventually("the step is suspended", || {
            (0..1000).try_for_each(|_| flows[0].client.send("slow."))?;
            contains(&site.ctl("describe chain main")?, &["OverBudget"])
        })
    };
    exceed("failMode: closed")?;
    site.blocks("edit....", "function_failed")?;
    exceed("failMode: open")?;
    site.delivers("edit....", "edit....")?;
    // Reconfigure the step to end its suspension early. With `--long`, wait for the suspension to expire instead.
    if tiered(true, false) {
        site.egress(OPEN)?;
    }
    eventually("the step runs again", || site.delivers("edit....", "edit.a11"))
}

fn missing(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "missing")?;
    without_fab3(lab, "stop", || {
        site.publish("'2'")?;
        let function: Value = serde_json::from_str(&site.ctl("get function stamp -o json")?)?;
        let digest = function["spec"]["digest"].as_str().context("no digest")?;
        let file = digest.replace("sha256:", "data/packages/");
        ["fab1", "fab2"]
            .iter()
            .try_for_each(|host| Ok(fs::remove_file(lab.host_folder(host).join(&file))?))
    })?;
    site.shows("chain main", "PackageMissing")?;
    both_modes(&site, "edit....")?;
    site.push()?;
    site.delivers("edit....", "edit.a21")
}
