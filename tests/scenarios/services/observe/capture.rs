//! `fabricctl capture`, read by tshark.

use std::fs;
use std::io::{BufRead as _, BufReader, read_to_string};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::netns::{Netns, output, run};
use fabric_tests::sandbox::contains;
use tempfile::NamedTempFile;

use super::super::site::Site;
use super::super::world::{HOSTS, World};
use super::{ctl, exits};

pub(super) fn capture(world: &World) -> Result<()> {
    let (site, file) = (
        Site::start(world, "captured", "vxlan", &HOSTS[..2])?,
        NamedTempFile::new()?,
    );
    // Packets to a container normally bypass the host side of its veth.
    let container = Netns::make(world.lab.netns("container"))?;
    site.tenant.ctl(
        "fab3",
        &format!(
            "endpoint attach {}/three --netns {}",
            site.tenant.domain, container.name
        ),
    )?;
    let ping = || output(&site.vms[1].netns.name, "ping -f -c 20 -s 1000 10.1.0.13").map(drop);
    let detach = || {
        site.tenant
            .ctl("fab3", &format!("endpoint detach {}/three", site.tenant.domain))
            .map(drop)
    };
    let capture = |flags: &str, action: &dyn Fn() -> Result<()>| {
        let line = format!("capture @/three -w {} {flags}", file.path().display());
        let mut child = ctl(&site, &line)?.stderr(Stdio::piped()).spawn()?;
        let mut messages = BufReader::new(child.stderr.take().context("no pipe")?);
        messages.read_line(&mut String::new())?;
        action()?;
        anyhow::Ok(format!("{}{}", read_to_string(messages)?, child.wait()?))
    };
    let tshark = |filter| {
        anyhow::Ok(
            run(Command::new("tshark").args(["-nY", filter, "-r"]).arg(file.path()))?
                .stdout
                .lines()
                .count(),
        )
    };

    contains(&capture("--duration 4s -s 100", &ping)?, &[" 0 missed", "status: 0"])?;
    let echoes = tshark("icmp && frame.len == 1042 && frame.cap_len == 100 && frame.time_epoch > 1700000000")?;
    ensure!(echoes == 40, "{echoes} echoes");
    contains(
        &capture("--duration 2s icmp and src 10.1.0.13", &ping)?,
        &["20 packets"],
    )?;
    exits(
        &site,
        2,
        &format!("capture @/three -w {} port banana", file.path().display()),
        &["invalid filter"],
    )?;
    contains(&capture("-c 7", &ping)?, &["7 packets", "status: 0"])?;
    exits(
        &site,
        1,
        &format!("capture @/typo -w {}", file.path().display()),
        &["no Endpoint"],
    )?;
    ensure!(tshark("frame")? == 7);
    capture("--max-size 10kB", &ping)?;
    ensure!((8000..=10_000).contains(&fs::metadata(&file)?.len()));
    contains(
        &capture("", &detach)?,
        &["partial: fab3: three was detached", "status: 75"],
    )
}
