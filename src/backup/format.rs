//! The backup file format: a magic number followed by length-prefixed, CRC-32-checksummed frames.
//! The end frame has the page count, so truncation is detected.
//!
//! ```text
//! "oncebak1" | length 4 | crc 4 | head | length 4 | crc 4 | page | ... | length 4 | crc 4 | end
//! ```

use std::fs::File;
use std::io::ErrorKind::{InvalidInput, Unsupported};
use std::io::{self, BufReader, Read, Seek, Write};

use super::BackupError;
use crate::codec::FRAME_BYTES_MAX;
use crate::engine::server::{BackupHead, BackupPiece, tickets};
use crate::engine::state_machine::inspect::{InspectedRow, inspect};
use crate::engine::state_machine::job::JobId;
use crate::engine::storage::Writeback;
use crate::id::GroupId;

const MAGIC: &[u8; 8] = b"oncebak1";

/// A summary of a backup, computed by decoding every row.
pub(crate) struct BackupContents {
    pub(crate) head: BackupHead,
    pub(super) decided: u64,
    pub(super) tasks: u64,
    pub(super) jobs: u64,
    /// The jobs that would fire on their schedule.
    pub(super) active_jobs: Vec<(GroupId, JobId)>,
}

/// Writes a backup file frame by frame.
pub(super) struct BackupWriter {
    file: File,
    /// Spreads the fsyncs over the transfer, because the file may share a disk with a voter's log.
    writeback: Writeback,
    written_bytes: u64,
}

impl BackupWriter {
    /// Truncates the file and writes the magic number.
    pub(super) fn new(mut file: File) -> Result<Self, BackupError> {
        file.rewind().map_err(BackupError::File)?;

        // The backup is read back afterward. Try to read a byte now, so that a write-only file
        // fails before a long transfer.
        if let Err(error) = io::copy(&mut (&file).take(1), &mut io::sink()) {
            let advice = "open it for reading too, which `File::create` does not";
            let error = io::Error::new(error.kind(), format!("{error}; {advice}"));
            return Err(BackupError::File(error));
        }

        file.set_len(0).map_err(BackupError::File)?;
        file.rewind().map_err(BackupError::File)?;
        file.write_all(MAGIC).map_err(BackupError::File)?;

        Ok(Self {
            file,
            writeback: Writeback::default(),
            written_bytes: MAGIC.len() as u64,
        })
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    pub(super) fn write(mut self, piece: &[u8]) -> Result<Self, BackupError> {
        let length = (piece.len() as u32).to_le_bytes();
        let checksum = crc32fast::hash(piece).to_le_bytes();
        for part in [&length, &checksum, piece] {
            self.file.write_all(part).map_err(BackupError::File)?;
            self.written_bytes += part.len() as u64;
        }

        let sync = || match self.file.sync_data() {
            // Some file systems have no fsync.
            Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
            result => result,
        };
        let synced = self.writeback.on_write(piece.len(), sync);
        synced.map_err(BackupError::File)?;
        Ok(self)
    }
}

pub(crate) fn corrupt(reason: impl ToString) -> BackupError {
    BackupError::Damaged(reason.to_string())
}

/// Classifies a read error. Only a file that ends early is corrupt. After any other error, the
/// backup may be intact.
fn read_error(error: io::Error) -> BackupError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => corrupt(error),
        _ => BackupError::File(error),
    }
}

/// Reads and verifies the next frame. Returns its piece and its size in the file.
pub(crate) fn read_frame(file: &mut impl Read) -> Result<(BackupPiece, u64), BackupError> {
    let mut header = [0; 8];
    file.read_exact(&mut header).map_err(read_error)?;
    let [l0, l1, l2, l3, c0, c1, c2, c3] = header;
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(corrupt("a frame is too long"));
    }

    let mut piece = vec![0; length];
    file.read_exact(&mut piece).map_err(read_error)?;
    if crc32fast::hash(&piece) != u32::from_le_bytes([c0, c1, c2, c3]) {
        return Err(corrupt("a checksum does not match"));
    }

    let piece = BackupPiece::decode(&piece).map_err(corrupt)?;
    Ok((piece, (header.len() + length) as u64))
}

/// Reads and verifies a whole backup, passing each frame and its offset in the file to `visit`.
pub(crate) fn read(
    file: &File,
    mut visit: impl FnMut(u64, &BackupPiece) -> Result<(), BackupError>,
) -> Result<BackupContents, BackupError> {
    let mut file = BufReader::new(file);
    file.rewind().map_err(BackupError::File)?;

    let mut magic = [0; MAGIC.len()];
    match file.read_exact(&mut magic).map_err(read_error) {
        Ok(()) if magic == *MAGIC => {}
        Err(error @ BackupError::File(_)) => return Err(error),
        _ => return Err(corrupt("the magic number is missing")),
    }

    let mut offset = MAGIC.len() as u64;
    let mut next_frame = || -> Result<BackupPiece, BackupError> {
        let (piece, frame_bytes) = read_frame(&mut file)?;
        visit(offset, &piece)?;
        offset += frame_bytes;
        Ok(piece)
    };

    let BackupPiece::Head(head) = next_frame()? else {
        return Err(corrupt("the header is missing"));
    };
    let mut contents = BackupContents {
        head,
        decided: 0,
        tasks: 0,
        jobs: 0,
        active_jobs: Vec::new(),
    };

    let mut pages_read = 0;
    loop {
        match next_frame()? {
            BackupPiece::Page(page) => {
                pages_read += 1;
                for row in page.rows() {
                    let (key, value) = row.map_err(corrupt)?;
                    let inspected = inspect(key, value).map_err(corrupt)?;

                    // Tickets are stored as map slots, but do not count as user data. A key begins
                    // with its table's tag, followed by the 32 bytes of its group ID.
                    let is_ticket = key.get(1..33) == Some(tickets::group().as_bytes());
                    if !is_ticket {
                        contents.count(inspected);
                    }
                }
            }
            BackupPiece::End { pages } if pages == pages_read => return Ok(contents),
            _ => return Err(corrupt("frames are missing")),
        }
    }
}

impl BackupContents {
    fn count(&mut self, row: InspectedRow) {
        match row {
            InspectedRow::Decided => self.decided += 1,
            InspectedRow::Task => self.tasks += 1,
            InspectedRow::Job {
                group,
                id,
                is_active,
            } => {
                self.jobs += 1;
                if is_active {
                    self.active_jobs.push((group, id));
                }
            }
            InspectedRow::Other => {}
        }
    }
}
