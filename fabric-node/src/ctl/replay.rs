//! `function test`: runs a function on a capture.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use data_encoding::HEXLOWER;
use datapath::{TestOutcome, Tester};
use fabricctl::Problem;
use fabricctl::extend::{grid, open_package, refused, unusable};
use overlay::function::{Config, Package, Settings};
use overlay::object::chain::FunctionName;
use pcap_file::DataLink;
use pcap_file::pcap::PcapReader;
use pcap_file::pcapng::{Block, PcapNgReader};
use serde::{Deserialize, Serialize};

#[derive(Serialize)]
pub(super) struct Replay {
    packets: Vec<Row>,
    counters: BTreeMap<String, u64>,
}

#[derive(Serialize)]
struct Row {
    number: usize,
    flow: String,
    verdict: &'static str,
    dscp: Option<u8>,
    edits: Vec<Edit>,
    reply: String,
    /// Why the frame was not run, or why the function failed.
    error: Option<String>,
}

#[derive(Serialize)]
struct Edit {
    offset: u32,
    bytes: String,
}

/// `--config`, read as a step's field of that name.
#[derive(Deserialize)]
struct Flag {
    config: Settings,
}

pub(super) fn run(file: &Path, capture: &Path, config: &str) -> Result<Replay, Problem> {
    let (Package { manifest, object, .. }, flag) = (package(file)?, Path::new("--config"));
    let Flag { config } =
        overlay::manifest::parse_as("--config", &format!("config:\n {}", config.replace('\n', "\n ")))
            .map_err(|error| unusable(flag)(error.cause))?;
    let config = Config::new(&manifest, &config).map_err(unusable(flag))?;
    datapath::check_layout(&object, &manifest).map_err(refused(file))?;
    let frames = frames(capture).map_err(unusable(capture))?;
    let mut tester = Tester::load(&object, &manifest, &config).map_err(refused(file))?;
    let packets = (1..).zip(frames).map(|(number, frame)| match tester.run(&frame) {
        Ok(tested) => row(number, tested),
        Err(error) => Row {
            verdict: "skipped",
            error: Some(format!("cannot run this frame of {} bytes: {error}", frame.len())),
            ..row(number, TestOutcome::default())
        },
    });
    Ok(Replay {
        packets: packets.collect(),
        counters: tester.counters(),
    })
}

fn package(file: &Path) -> Result<Package, Problem> {
    if file.starts_with("builtin")
        && !file.exists()
        && let FunctionName::Builtin(manifest) = file.display().to_string().try_into().map_err(unusable(file))?
        && let Some(object) = datapath::object::builtin(manifest.name.as_str())
    {
        return Ok(Package {
            manifest: manifest.clone(),
            object: object.into(),
            signer: None,
        });
    }
    open_package(file)
}

fn frames(path: &Path) -> Result<Vec<Vec<u8>>, Box<dyn Error>> {
    let ethernet = |link| {
        (link == DataLink::ETHERNET).ok_or("not a capture of Ethernet frames; capture on one interface, not on `any`")
    };
    let (bytes, mut frames) = (std::fs::read(path)?, Vec::new());
    if let Ok(mut reader) = PcapReader::new(&bytes[..]) {
        ethernet(reader.header().datalink)?;
        while let Some(packet) = reader.next_raw_packet() {
            frames.push(packet?.data.into());
        }
        return Ok(frames);
    }
    let mut reader = PcapNgReader::new(&bytes[..]).map_err(|_| "not a pcap or pcapng file")?;
    while let Some(block) = reader.next_block() {
        match block?.0 {
            Block::InterfaceDescription(it) => ethernet(it.linktype)?,
            Block::EnhancedPacket(it) => frames.push(it.data.into()),
            Block::SimplePacket(it) => frames.push(it.data.into()),
            _ => {}
        }
    }
    Ok(frames)
}

fn row(number: usize, tested: TestOutcome) -> Row {
    let flow = tested.tuple.map_or_else(
        || "-".into(),
        |(protocol, source, destination)| {
            let name = etherparse::IpNumber(protocol)
                .keyword_str()
                .map_or_else(|| protocol.to_string(), str::to_lowercase);
            format!("{name} {source} > {destination}")
        },
    );
    let edits = tested
        .edits
        .iter()
        .map(|(offset, bytes)| Edit {
            offset: *offset,
            bytes: HEXLOWER.encode(bytes),
        })
        .collect();
    Row {
        number,
        flow,
        verdict: tested.verdict,
        dscp: tested.dscp,
        edits,
        reply: HEXLOWER.encode(&tested.reply),
        error: tested.failure,
    }
}

pub(super) fn table(replay: &Replay) -> String {
    let rows = replay.packets.iter().map(|row| {
        let mut details: Vec<_> = row
            .edits
            .iter()
            .map(|it| format!("{} at {}", it.bytes, it.offset))
            .collect();
        details.extend(row.dscp.map(|dscp| format!("DSCP {dscp}")));
        details.extend((!row.reply.is_empty()).then(|| format!("{} bytes", row.reply.len() / 2)));
        details.extend(row.error.clone());
        vec![
            row.number.to_string(),
            row.flow.clone(),
            row.verdict.into(),
            details.join(", "),
        ]
    });
    let counters = replay.counters.iter().map(|(name, count)| format!("\n{name}: {count}"));
    grid(&["PACKET", "FLOW", "VERDICT", "DETAILS"], rows) + &String::from_iter(counters)
}
