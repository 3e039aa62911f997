//! Dissects frames with Wireshark, as an independent check of every protocol.

use std::fs;
use std::process::Command;

use crate::rig::namespace::stdout_of;

/// The fields printed per frame: protocols, severity and text of the expert info, and each checksum's status.
const FIELDS: [&str; 8] = [
    "frame.protocols",
    "_ws.expert.severity",
    "_ws.expert.message",
    "ip.checksum.status",
    "udp.checksum.status",
    "tcp.checksum.status",
    "icmp.checksum.status",
    "icmpv6.checksum.status",
];
const CHECKED: [&str; 3] = [
    "ip.check_checksum:TRUE",
    "udp.check_checksum:TRUE",
    "tcp.check_checksum:TRUE",
];
const PREFERENCES: [&str; 2] = [
    // A tunnel over IPv6 may use a zero UDP checksum (RFC 6935).
    "udp.ignore_ipv6_zero_checksum:TRUE",
    // Frames are captured on both sides of a tunnel.
    "tcp.analyze_sequence_numbers:FALSE",
];
/// Decodes the inner traffic's arbitrary ports as plain data. Omits the tunnel source ports, which would take
/// precedence.
const DATA: [&str; 4] = [
    "udp.port==1-4788,data",
    "udp.port==4790-6080,data",
    "udp.port==6082-49151,data",
    "tcp.port==1-49151,data",
];
/// The `_ws.expert.severity` of malformed frames and bad checksums.
const ERROR: u32 = 0x80_0000;
const BAD: &str = "0";

/// A frame as Wireshark sees it.
#[derive(Debug)]
pub(crate) struct Dissected {
    /// The protocol names, outermost first, separated by colons.
    pub(crate) protocols: String,
    /// The errors found, or an empty string.
    pub(crate) errors: String,
}

impl Dissected {
    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty() || self.protocols.contains("malformed")
    }

    /// Whether it is an ICMP error.
    fn is_icmp_error(&self) -> bool {
        self.protocols.contains("icmp:ip") || self.protocols.contains("icmpv6:ipv6")
    }
}

/// Dissects frames and asserts that none has an error.
pub(crate) fn dissect_valid(what: &str, frames: &[Vec<u8>]) -> Vec<Dissected> {
    let mut all = dissect(frames);
    let (at, quoting): (Vec<usize>, Vec<Vec<u8>>) = (0..)
        .zip(frames)
        .filter(|(at, _)| all[*at].is_icmp_error())
        .map(|(at, frame)| (at, frame.clone()))
        .unzip();
    // An ICMP error quotes a truncated packet, whose transport checksum cannot be verified.
    for (at, read) in at.into_iter().zip(dissect_by(&quoting, &CHECKED[..1])) {
        all[at] = read;
    }
    for (frame, read) in frames.iter().zip(&all) {
        let start = &frame[..frame.len().min(200)];
        assert!(
            !read.has_errors(),
            "{what}: {read:?} of {} bytes: {start:02x?}",
            frame.len()
        );
    }
    all
}

pub(crate) fn dissect(frames: &[Vec<u8>]) -> Vec<Dissected> {
    dissect_by(frames, &CHECKED)
}

/// Dissects frames and verifies the `checked` checksums. ICMP checksums are always verified.
fn dissect_by(frames: &[Vec<u8>], checked: &[&str]) -> Vec<Dissected> {
    let file = std::env::temp_dir().join(format!("capture-{}.pcap", crate::rig::namespace::unique()));
    fs::write(&file, pcap(frames)).expect("files can be written");
    let mut command = Command::new("tshark");
    command
        .arg("-n")
        .arg("-r")
        .arg(&file)
        .args(["-T", "fields", "-E", "occurrence=a", "-E", "separator=/t"]);
    for field in FIELDS {
        command.args(["-e", field]);
    }
    for ports in DATA {
        command.args(["-d", ports]);
    }
    for preference in checked.iter().chain(&PREFERENCES) {
        command.args(["-o", preference]);
    }
    let text = stdout_of(&mut command);
    fs::remove_file(&file).expect("it was written");
    let read: Vec<Dissected> = text.lines().map(read).collect();
    assert_eq!(read.len(), frames.len(), "each frame is a line");
    read
}

fn read(line: &str) -> Dissected {
    let mut fields = line.split('\t');
    let mut next = || fields.next().unwrap_or_default().to_owned();
    let (protocols, severity, words) = (next(), next(), next());
    let error = severity
        .split(',')
        .any(|level| level.parse().is_ok_and(|level: u32| level >= ERROR));
    // Linux writes a zero checksum as 0xffff, its one's complement equivalent. Wireshark rejects that for TCP.
    let negative_zero = words.contains("0xffff instead of 0x0000");
    let mut wrong = if error { words } else { String::new() };
    for name in &FIELDS[3..] {
        if next().split(',').any(|status| status == BAD) && !(negative_zero && name.starts_with("tcp.")) {
            wrong.push_str(name);
        }
    }
    Dissected {
        protocols,
        errors: wrong,
    }
}

/// Encodes frames as a pcap file with zero timestamps.
fn pcap(frames: &[Vec<u8>]) -> Vec<u8> {
    let mut file = Vec::new();
    let words = |file: &mut Vec<u8>, words: &[u32]| words.iter().for_each(|word| file.extend(word.to_le_bytes()));
    // Magic, version 2.4, time zone, accuracy, longest frame, Ethernet.
    words(&mut file, &[0xa1b2_c3d4, 0x0004_0002, 0, 0, 0x4_0000, 1]);
    for frame in frames {
        let length = u32::try_from(frame.len()).expect("a frame");
        words(&mut file, &[0, 0, length, length]);
        file.extend(frame);
    }
    file
}

#[test]
fn tcp_checksum_of_negative_zero_is_valid() {
    let valid = b"\x02\xaa\0\0\0\x01\x02\xaa\0\0\0\x09\x08\0\
        \x45\0\0\x34\xc0\xbc\x40\0\x40\x06\x65\xfe\x0a\0\0\x09\x0a\0\0\x01\
        \x6a\xf9\x6c\xea\x21\xae\x52\x8c\x77\x73\xb5\x19\x80\x10\0\x49\xff\xff\0\0\
        \x01\x01\x08\x0a\x95\xd3\x44\x87\x70\xf5\x9e\x6f";
    let mut corrupt = valid.to_vec();
    corrupt[65] ^= 1;
    let read = dissect(&[valid.to_vec(), corrupt]);
    assert!(!read[0].has_errors() && read[1].has_errors(), "{read:?}");
}
