//! Bad packages and bad chains are refused with the reason, and change nothing.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::lab::Lab;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};

use super::author::{MANIFEST, PACKAGE};
use super::hellos::pcap;
use super::site::{Site, refused};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("bad_packages_are_refused", |lab| {
            changes_nothing(lab, "packages", packages)
        }),
        step("bad_chains_are_refused", |lab| changes_nothing(lab, "schemas", chains)),
    ]
}

/// C expressions, and why a function with them is refused. Words 19 and 20 of `skb` are `data` and `data_end`.
const PROGRAMS: [(&str, &str); 4] = [
    ("((long (*)(int, int))23)(1, 0)", "helper"),
    ("*(volatile char *)(long)((u32 *)skb)[19]", "verifier"),
    ("*(volatile char *)(long)((u32 *)skb)[19]", "function.c:"),
    (
        "({ char *p = (char *)(long)((u32 *)skb)[19]; if (p + 1 <= (char *)(long)((u32 *)skb)[20]) *p = 0; 0; })",
        "write",
    ),
];

const STEPS: [(&str, &str); 13] = [
    ("", "steps"),
    ("{function: absent}", "absent"),
    ("{function: builtin/absent}", "absent"),
    ("{function: stamp, config: {colour: red}}", "colour"),
    ("{function: stamp, config: {offset: 101}}", "100"),
    ("{function: stamp, config: {offset: five}}", "offset"),
    ("{function: stamp, timeBudget: 1s}", "timeBudget"),
    ("{function: stamp, mirrorTo: server}", "mirrorTo"),
    ("{function: builtin/mirror}", "mirrorTo"),
    ("{function: builtin/rate-limit}", "bitsPerSecond"),
    ("{function: builtin/dns-filter, config: {deny: ['a.*.test']}}", "deny"),
    ("{appliance: {instances: []}}", "instance"),
    ("{appliance: {instances: [{in: absent, out: server}]}}", "absent"),
];

fn changes_nothing(lab: &Lab, domain: &str, attempts: fn(&Site<'_>) -> Result<()>) -> Result<()> {
    let site = Site::stamped(lab, domain)?;
    let state = || -> Result<_> {
        let version = |kind, name| {
            lab.json("fab1", &["get", kind, name, "-d", domain])
                .map(|mut it| it["version"].take())
        };
        let stored = fs::read_dir(lab.host_folder("fab1").join("data/packages"))?.count();
        Ok((version("function", "stamp")?, version("chain", "main")?, stored))
    };
    let before = state()?;
    attempts(&site)?;
    ensure!(state()? == before);
    site.delivers("edit....", "edit.a11")
}

fn packages(site: &Site<'_>) -> Result<()> {
    let author = &site.author;
    let good = fs::read(author.path(PACKAGE))?;
    let mut altered = good.clone();
    altered[good.len() / 2] ^= 1;
    for (bytes, reason) in [
        (&good[..good.len() / 2], "truncated"),
        (&altered, "signature"),
        (&[b'x'; 200], "package"),
        (&[good.clone(), vec![0; 512 << 10]].concat(), "512"),
    ] {
        fs::write(author.path(PACKAGE), bytes)?;
        refused(site.push(), reason)?;
    }
    let (offset, tag) = ("  - {name: offset", "  - {name: tag, type: string, default: a}\n");
    let swapped = MANIFEST.replace(tag, "").replace(offset, &format!("{tag}{offset}"));
    refused(author.build("'2'", &swapped), "tag")?;
    author.build("'2'", &MANIFEST.replace("[write]", "[]"))?;
    let whole = 0..8;
    fs::write(author.path("edit.pcap"), pcap(b"edit....", &[vec![whole]])?)?;
    let report = author.function(&format!("test {PACKAGE} edit.pcap"));
    contains(&format!("{report:?}"), &["lacks `capabilities: [write]`"])?;
    author.build("'2'", MANIFEST)?;
    refused(site.push(), "sign")?;
    author.function("keygen other")?;
    author.function(&format!("sign {PACKAGE} --key other"))?;
    refused(site.push(), "trustedSigners")?;
    // The chain in use would lack a required value.
    author.build("'2'", &MANIFEST.replace(", default: 5", ""))?;
    author.sign()?;
    refused(site.push(), "offset")?;
    PROGRAMS
        .iter()
        .try_for_each(|(expression, reason)| refused(site.publish(expression), reason))
}

fn chains(site: &Site<'_>) -> Result<()> {
    for (steps, reason) in STEPS {
        refused(site.egress(steps), reason).context(steps)?;
    }
    refused(site.egress(&"{function: stamp},".repeat(9)), "steps")?;
    refused(site.ctl("delete function stamp"), "main")
}
