//! What an observer of the underlay sees.

use std::fs::File;

use anyhow::{Result, ensure};
use fabric_tests::capture::Capture;
use fabric_tests::lab::Lab;
use pcap_file::pcap::PcapReader;

pub(super) struct Wiretap(Capture);

impl Wiretap {
    pub(super) fn start(lab: &Lab) -> Result<Self> {
        Capture::start_full(&lab.netns("underlay"), "br0").map(Self)
    }

    /// All frames, of which none may be a fragment.
    pub(super) fn frames(self) -> Result<Vec<Vec<u8>>> {
        let captured = self.0.stop()?;
        captured.must_lack("ip[6:2] & 0x3fff != 0")?;
        let (mut reader, mut frames) = (PcapReader::new(File::open(captured.path())?)?, Vec::new());
        while let Some(packet) = reader.next_packet() {
            frames.push(packet?.data().to_vec());
        }
        Ok(frames)
    }

    /// Fails if a frame contains the text, or if there was no WireGuard traffic.
    pub(super) fn lacks(self, text: &str) -> Result<()> {
        ensure!(
            !self.0.so_far("udp portrange 7792-7793")?.is_empty(),
            "no WireGuard traffic"
        );
        let frames = self.frames()?;
        let clear = Vec::from_iter(frames.iter().filter(|frame| has(frame, text.as_bytes())));
        ensure!(
            clear.is_empty(),
            "{} frames are in clear: {}",
            clear.len(),
            clear[0].escape_ascii()
        );
        Ok(())
    }
}

pub(super) fn has(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
