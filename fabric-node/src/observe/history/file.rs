//! One domain's traffic history on one host: a file of frames that is appended to, and now and then compacted to one.
//!
//! A frame is a version byte and a [`Frame`] in postcard. It is COBS-encoded between zero bytes, so a damaged one costs no
//! other.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use bytes::Bytes;
use overlay::traffic::{Builder, History};
use serde::{Deserialize, Serialize};

use crate::private_file;

const VERSION: u8 = 1;
/// The size of a file. Compaction leaves at most half of it.
const BYTES_MAX: usize = 16 << 20;
const RECORDS_MAX: usize = 100_000;
const CHUNK: u64 = 512 * 1024;
/// The most seconds between two frames of a running daemon.
pub(super) const HEARTBEAT: u32 = 600;
/// Shorter gaps are not reported: the datapath keeps recording while the daemon restarts.
pub(super) const GAP_MIN: u32 = HEARTBEAT + 300;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Frame {
    /// The periods in which the host was recording, in seconds since the Unix epoch.
    pub(super) recorded: Vec<Range<u32>>,
    /// Those in which it has discarded records.
    pub(super) overflows: Vec<Range<u32>>,
    pub(super) history: History,
}

/// A part of a file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// It changes when the file is compacted.
    pub(super) inode: u64,
    pub(super) bytes: Bytes,
}

impl Chunk {
    pub(super) fn is_last(&self) -> bool {
        (self.bytes.len() as u64) < CHUNK
    }
}

impl Frame {
    /// Merges the frames of a file, and leaves out what ended before `since`.
    pub(super) fn merge(mut bytes: Vec<u8>, since: u32) -> Self {
        let (mut all, mut builder) = (Self::default(), Builder::default());
        for encoded in bytes.split_mut(|byte| *byte == 0) {
            if let Ok((VERSION, frame)) = postcard::from_bytes_cobs::<(u8, Self)>(encoded) {
                all.recorded.extend(frame.recorded);
                all.overflows.extend(frame.overflows);
                builder.add(frame.history);
            }
        }
        all.history = builder.finish();
        all.history.records.retain(|record| record.last_seen >= since);
        for periods in [&mut all.recorded, &mut all.overflows] {
            periods.sort_by_key(|period| period.start);
            periods.dedup_by(|next, kept| {
                let is_adjacent = next.start <= kept.end.saturating_add(GAP_MIN);
                if is_adjacent {
                    kept.end = kept.end.max(next.end);
                }
                is_adjacent
            });
            periods.retain(|period| period.end >= since);
        }
        all
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        Ok([
            vec![0],
            postcard::to_stdvec_cobs(&(VERSION, self)).map_err(io::Error::other)?,
        ]
        .concat())
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct HistoryFile<'a> {
    pub(super) folder: &'a Path,
    pub(super) name: &'a str,
}

impl HistoryFile<'_> {
    /// Adds a frame. With `expire`, or at its size limit, the file is compacted without the records before `since`.
    pub(super) fn append(self, frame: &Frame, since: u32, expire: bool) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.folder)?;
        let (path, encoded) = (self.folder.join(self.name), frame.encode()?);
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
        if !expire && file.metadata()?.len() as usize + encoded.len() <= BYTES_MAX {
            return file.write_all(&encoded);
        }
        let (mut all, mut limit) = (Frame::merge([fs::read(&path)?, encoded].concat(), since), RECORDS_MAX);
        loop {
            all.overflows.extend(all.history.truncate(limit));
            all.history = Builder::from(all.history).finish();
            match all.encode()? {
                encoded if encoded.len() <= BYTES_MAX / 2 => {
                    return private_file::write(self.folder, self.name, &encoded);
                }
                _ => limit = all.history.records.len() / 2,
            }
        }
    }

    pub(super) fn read(self, offset: u64) -> io::Result<Chunk> {
        let mut file = match File::open(self.folder.join(self.name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Chunk::default()),
            file => file?,
        };
        let (inode, mut bytes) = (file.metadata()?.ino(), Vec::new());
        file.seek(SeekFrom::Start(offset))?;
        file.take(CHUNK).read_to_end(&mut bytes)?;
        Ok(Chunk {
            inode,
            bytes: bytes.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use overlay::traffic::{Connection, End, Evidence, Record};

    use super::*;

    fn frame(time: u32, port: u16, clients: u32) -> Frame {
        let end = |number: u32| End {
            workload: None,
            address: number.to_be_bytes().into(),
            owns_address: false,
            is_filtered: false,
        };
        let mut frame = Frame::default();
        frame.recorded.push(time..time);
        frame.history.records.extend((0..clients).map(|client| Record {
            connection: Connection {
                protocol: 6,
                port,
                dns_name: None,
                client: end(client),
                server: end(0),
            },
            evidence: Evidence::Confirmed,
            first_seen: time,
            last_seen: time,
        }));
        frame
    }

    #[test]
    fn a_torn_frame_costs_no_other() {
        let [first, torn, second, third] =
            [(100, 1), (200, 2), (700, 1), (9000, 3)].map(|(time, port)| frame(time, port, 1).encode().unwrap());
        let all = Frame::merge([&first, &torn[..torn.len() / 2], &second, &third].concat(), 0);
        let records = all
            .history
            .records
            .iter()
            .map(|it| (it.connection.port, it.first_seen, it.last_seen));
        assert_eq!(Vec::from_iter(records), [(1, 100, 700), (3, 9000, 9000)]);
        assert_eq!(all.recorded, [100..700, 9000..9000]);
    }

    #[test]
    fn compaction_drops_what_has_expired_and_keeps_rare_connections() {
        let folder = tempfile::tempdir().unwrap();
        let file = HistoryFile {
            folder: folder.path(),
            name: "red",
        };
        file.append(&frame(100, 21, 1), 0, false).unwrap();
        file.append(&frame(5000, 22, 1), 0, false).unwrap();
        file.append(&frame(9000, 443, RECORDS_MAX as u32 + 10), 4000, true)
            .unwrap();
        let all = Frame::merge(fs::read(folder.path().join("red")).unwrap(), 0);
        assert_eq!(
            (all.history.records.len(), all.history.records[0].connection.port),
            (RECORDS_MAX, 22)
        );
        assert_eq!(all.overflows.first(), Some(&(9000..9000)));
    }
}
