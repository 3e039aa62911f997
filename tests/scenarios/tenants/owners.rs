//! Several tools that manage one domain.

use anyhow::{Result, ensure};
use fabric_tests::lab::Lab;

use super::shell::Shell;
use super::{document, manifest};

const REFUSED: i32 = 1;

pub(super) fn share(lab: &Lab) -> Result<()> {
    let shell = Shell::root(lab)?;
    let endpoint = |name, extra| document("Endpoint", "owned", name, &format!("network: lan, {extra}"));
    let owner_of =
        |name| Ok::<_, anyhow::Error>(shell.json(&format!("get endpoint owned/{name}"))?["spec"]["owner"].take());
    let apply = |code, flags: &str, text: String, words: &[&str]| {
        shell.write("m.yaml", text)?;
        shell.exits(code, &format!("apply -f m.yaml {flags}"), words)
    };
    let lists = |names: &[&str]| shell.lists("endpoints -d owned", names);
    let base = || manifest("owned", 0, "web");

    apply(0, "", base() + &endpoint("adopted", "") + &endpoint("manual", ""), &[])?;
    apply(
        0,
        "--owner git --prune",
        base() + &endpoint("adopted", "") + &endpoint("old", ""),
        &[],
    )?;
    apply(0, "--owner cloud --prune", base() + &endpoint("vm", ""), &[])?;
    lists(&["owned/adopted", "owned/manual", "owned/old", "owned/vm"])?;
    ensure!(owner_of("adopted")? == "git" && owner_of("manual")?.is_null());

    let edit = || endpoint("vm", "description: edited");
    apply(REFUSED, "--owner git", edit(), &["belongs to owner cloud"])?;
    apply(0, "", edit(), &["configured"])?;
    ensure!(owner_of("vm")? == "cloud", "an edit removed the owner");

    let domain = "{kind: Domain, name: owned, spec: {defaultPolicy: allow}}";
    apply(
        REFUSED,
        "--owner git --prune",
        domain.to_owned(),
        &["cannot prune Network owned/lan"],
    )?;
    shell.write("m.yaml", base() + &endpoint("adopted", ""))?;
    let pending = shell.fabricctl("diff -f m.yaml --owner git --prune")?.output()?.stdout;
    let pending = String::from_utf8(pending)?;
    ensure!(
        pending.contains("owned/old") && !pending.contains("owned/vm"),
        "{pending}"
    );
    shell.ok("apply -f m.yaml --owner git --prune")?;
    apply(0, "--prune", base(), &[])?;
    lists(&["owned/adopted", "owned/vm"])?;

    apply(0, "", endpoint("adopted", "owner: cloud"), &[])?;
    apply(0, "--owner cloud --prune", endpoint("next", ""), &[])?;
    lists(&["owned/next"])
}
