//! Tracks which segments of a test arrived intact. GRO or the NIC may have merged some of them.

use std::fmt;
use std::ops::BitOrAssign;

/// The number and size of a test's segments. With all headers, each fits the minimum IPv6 MTU.
pub(super) const SEGMENTS: usize = 8;
pub(super) const SEGMENT_SIZE: usize = 1000;
/// The bitmap of all segments.
pub(super) const ALL: u8 = u8::MAX;

const _: () = assert!(SEGMENTS == ALL.count_ones() as usize);

/// A TCP segment of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part<'a> {
    /// It belongs to the GSO packet.
    pub(super) gso: bool,
    /// Its byte offset in the test stream.
    pub(super) sequence: u32,
    /// Its lengths and checksums are valid.
    pub(super) valid: bool,
    pub(super) payload: &'a [u8],
}

/// Bitmaps of the segments that arrived intact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Arrived {
    /// The segments that were sent individually.
    pub(super) single: u8,
    /// The segments of the GSO packet.
    pub(super) gso: u8,
    /// The number of frames from the GSO packet that had a wrong length, checksum or payload.
    pub(super) wrong: u8,
}

impl Arrived {
    pub(super) fn add(&mut self, part: Part<'_>) {
        let segments = if part.valid { segments(&part) } else { None };
        match (segments, part.gso) {
            (Some(segments), true) => self.gso |= segments,
            (Some(segments), false) => self.single |= segments,
            (None, true) => self.wrong = self.wrong.saturating_add(1),
            (None, false) => {}
        }
    }
}

impl BitOrAssign for Arrived {
    fn bitor_assign(&mut self, more: Self) {
        self.single |= more.single;
        self.gso |= more.gso;
        self.wrong = self.wrong.saturating_add(more.wrong);
    }
}

impl fmt::Display for Arrived {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {SEGMENTS} segments arrived", self.gso.count_ones())?;
        match self.wrong {
            0 => Ok(()),
            wrong => write!(f, ", {wrong} were wrong"),
        }
    }
}

/// The test stream's byte at an offset. 251 is prime, so no two segments are equal.
pub(super) fn byte(place: usize) -> u8 {
    (place % 251) as u8
}

/// The bitmap of the segments that a part contains; `None` if it differs from what was sent.
fn segments(part: &Part<'_>) -> Option<u8> {
    let start = usize::try_from(part.sequence).ok()?;
    let end = start.checked_add(part.payload.len())?;
    let fits = start < end && end <= SEGMENTS * SEGMENT_SIZE && start % SEGMENT_SIZE == 0 && end % SEGMENT_SIZE == 0;
    let as_sent = || {
        (start..end)
            .zip(part.payload)
            .all(|(place, found)| byte(place) == *found)
    };
    (fits && as_sent()).then(|| (start / SEGMENT_SIZE..end / SEGMENT_SIZE).fold(0, |bits, segment| bits | 1 << segment))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(from: usize, to: usize) -> Vec<u8> {
        (from..to).map(byte).collect()
    }

    #[test]
    fn segments_are_recognized_however_they_are_merged() {
        for pieces in [&[0, 8][..], &[0, 1, 2, 3, 4, 5, 6, 7, 8], &[0, 3, 8]] {
            let mut arrived = Arrived::default();
            for piece in pieces.windows(2) {
                let (from, to) = (piece[0] * SEGMENT_SIZE, piece[1] * SEGMENT_SIZE);
                for large in [false, true] {
                    arrived.add(Part {
                        gso: large,
                        sequence: from as u32,
                        valid: true,
                        payload: &bytes(from, to),
                    });
                }
            }
            let all = Arrived {
                single: ALL,
                gso: ALL,
                wrong: 0,
            };
            assert_eq!(arrived, all, "{pieces:?}");
        }
    }

    #[test]
    fn corrupted_segments_are_counted_as_wrong() {
        let (first, second) = (bytes(0, SEGMENT_SIZE), bytes(SEGMENT_SIZE, 2 * SEGMENT_SIZE));
        let mut damaged = first.clone();
        damaged[500] ^= 1;
        let table: [(&str, u32, bool, &[u8]); 8] = [
            ("a wrong checksum", 0, false, &first),
            ("a damaged byte", 0, true, &damaged),
            ("a wrong sequence number", 0, true, &second),
            ("a truncated segment", 0, true, &first[..999]),
            ("a misaligned offset", 1, true, &first),
            ("an empty payload", 0, true, &[]),
            ("beyond the end", 8000, true, &first),
            ("far beyond the end", u32::MAX, true, &first),
        ];
        for (what, sequence, sound, payload) in table {
            let mut arrived = Arrived::default();
            arrived.add(Part {
                gso: true,
                sequence,
                valid: sound,
                payload,
            });
            assert_eq!((arrived.gso, arrived.wrong), (0, 1), "{what}");
        }
    }
}
