//! Dissects captured frames with Wireshark, as an independent check of every protocol.

use std::process::Command;

use anyhow::{Context as _, Result};

use crate::capture::Captured;
use crate::netns::run;

/// The output fields per frame: its protocols, and the severity and text of Wireshark's expert info.
const FIELDS: [&str; 3] = ["frame.protocols", "_ws.expert.severity", "_ws.expert.message"];
/// The `_ws.expert.severity` of malformed frames and bad checksums.
const ERROR: u32 = 0x80_0000;
/// Decodes the tests' UDP port as plain data.
const DATA: &str = "udp.port==7200,data";

/// Which checksums to verify. Virtual devices may never fill in offloaded transport checksums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checksums {
    /// IP, UDP and TCP checksums.
    All,
    /// Only IP header checksums.
    Ip,
}

/// A frame as Wireshark sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dissected {
    /// The protocol names, outermost first, separated by colons.
    pub protocols: String,
    /// Wireshark's error message, if any.
    pub wrong: Option<String>,
}

/// Dissects the captured frames that match a display filter.
pub fn dissect(captured: &Captured, filter: &str, sums: Checksums) -> Result<Vec<Dissected>> {
    let mut command = Command::new("tshark");
    command.arg("-n").arg("-r").arg(captured.path()).args(["-Y", filter]);
    command.args(["-T", "fields", "-E", "occurrence=a", "-E", "separator=/t"]);
    for field in FIELDS {
        command.args(["-e", field]);
    }
    let transport = if sums == Checksums::All { "TRUE" } else { "FALSE" };
    command.args(["-d", DATA, "-o", "ip.check_checksum:TRUE"]);
    for protocol in ["udp", "tcp"] {
        command.arg("-o").arg(format!("{protocol}.check_checksum:{transport}"));
    }
    let output = run(&mut command)?;
    String::from_utf8_lossy(&output.stdout).lines().map(read).collect()
}

fn read(line: &str) -> Result<Dissected> {
    let mut fields = line.split('\t');
    let mut next = || fields.next().with_context(|| format!("fields are missing: {line}"));
    let (protocols, severity, words) = (next()?.to_owned(), next()?, next()?);
    let error = severity
        .split(',')
        .any(|level| level.parse().is_ok_and(|level: u32| level >= ERROR));
    let wrong = (error || protocols.contains("malformed")).then(|| words.to_owned());
    Ok(Dissected { protocols, wrong })
}
