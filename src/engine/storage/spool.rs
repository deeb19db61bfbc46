//! An on-disk spool that buffers frames for a slow receiver.
//!
//! The source of the frames, such as a snapshot of the state, can be released as soon as all are
//! written. It is therefore pinned for as long as the disk takes, not the receiver.
//!
//! The end of the file is never fsynced, so a failed writeback can go unreported, and the frame
//! reads as zeros once it leaves the page cache. Each frame therefore has a checksum in memory.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;

use super::disk::{Disk, DiskFile};
use super::space::RESERVE_BYTES_MAX;
use super::writeback::Writeback;

/// The prefix of a spool file's name, which exists only between creation and unlink.
const FILE_PREFIX: &str = "state.spool-";

/// The disk space that a spool leaves free, so that it is not the reason why writes are refused.
const FREE_BYTES_MIN: u64 = 2 * RESERVE_BYTES_MAX;

/// Why a spool cannot deliver all frames.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SpoolError {
    /// The disk has taken no more frames. Their source is unharmed.
    #[error("cannot write a copy of the state: {0}")]
    Unwritable(String),
    #[error("cannot copy the state: {0}")]
    Failed(String),
}

#[derive(Default)]
struct SpoolProgress {
    /// The end offset of each frame.
    frame_ends: Vec<u64>,
    /// The CRC-32 of each frame.
    checksums: Vec<u32>,
    /// Set once no more frames will follow.
    outcome: Option<Result<(), SpoolError>>,
}

pub(crate) struct SpoolWriter {
    disk: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    progress: watch::Sender<SpoolProgress>,
    writeback: Writeback,
}

pub(crate) struct SpoolReader {
    file: Arc<dyn DiskFile>,
    progress: watch::Receiver<SpoolProgress>,
}

/// The location of a frame in the spool file.
pub(crate) struct SpooledFrame {
    file: Arc<dyn DiskFile>,
    offset: u64,
    bytes: usize,
    checksum: u32,
}

/// Creates an empty spool, if the disk has room for `expected_bytes`. Its file is unlinked
/// immediately, so the OS deletes it with the last handle.
pub(super) fn open(
    disk: &Arc<dyn Disk>,
    expected_bytes: u64,
) -> Result<(SpoolWriter, SpoolReader), SpoolError> {
    check_room(disk.as_ref(), expected_bytes)?;

    let name = format!("{FILE_PREFIX}{:016x}", disk.random_id());
    let open = || {
        let file = disk.open(&name)?;
        disk.remove(&name)?;
        Ok(Arc::from(file))
    };
    let file: Arc<dyn DiskFile> = open().map_err(unwritable)?;

    let progress = watch::Sender::default();
    let reader = SpoolReader {
        file: file.clone(),
        progress: progress.subscribe(),
    };
    let writer = SpoolWriter {
        disk: disk.clone(),
        file,
        progress,
        writeback: Writeback::default(),
    };
    Ok((writer, reader))
}

/// Removes spool files that a crash left between their creation and their unlink.
pub(super) fn remove_orphans(disk: &dyn Disk) -> io::Result<()> {
    for name in disk.list()? {
        if name.starts_with(FILE_PREFIX) {
            disk.remove(&name)?;
        }
    }
    Ok(())
}

impl SpoolWriter {
    /// Writes the frame that `next` produces, blocking the thread. Returns the writer and `next`
    /// unless the frames have ended, an error occurred, or the reader is gone.
    pub(crate) fn write_next<E: ToString, N: FnMut() -> Result<Option<Vec<u8>>, E>>(
        mut self,
        mut next: N,
    ) -> Option<(Self, N)> {
        if self.progress.is_closed() {
            return None;
        }

        let outcome = match next() {
            Ok(None) => Ok(()),
            Err(error) => Err(SpoolError::Failed(error.to_string())),
            Ok(Some(frame)) => {
                let last_end = self.progress.borrow().frame_ends.last().copied();
                let offset = last_end.unwrap_or(0);
                match self.write(offset, &frame) {
                    Ok(_) => return Some((self, next)),
                    Err(error) => Err(error),
                }
            }
        };

        // Release the source of the frames before the reader learns the outcome.
        drop(next);
        self.progress
            .send_modify(|progress| progress.outcome = Some(outcome));
        None
    }

    #[cfg(test)]
    pub(crate) fn write_all<E: ToString>(self, next: impl FnMut() -> Result<Option<Vec<u8>>, E>) {
        let mut pending = Some((self, next));
        while let Some((writer, next)) = pending {
            pending = writer.write_next(next);
        }
    }

    /// Writes a frame at `offset` and returns its end offset.
    fn write(&mut self, offset: u64, frame: &[u8]) -> Result<u64, SpoolError> {
        let end = offset + frame.len() as u64;
        check_room(self.disk.as_ref(), frame.len() as u64)?;

        self.file
            .write_at(offset, frame)
            .and_then(|()| self.writeback.on_write(frame.len(), || self.file.sync()))
            .map_err(unwritable)?;

        let checksum = crc32fast::hash(frame);
        self.progress.send_modify(|progress| {
            progress.frame_ends.push(end);
            progress.checksums.push(checksum);
        });
        Ok(end)
    }
}

impl SpoolReader {
    /// Waits until frame `n` is written. Returns `None` if `n` is past the last frame.
    pub(crate) async fn frame(&mut self, n: usize) -> Result<Option<SpooledFrame>, SpoolError> {
        let is_ready =
            |progress: &SpoolProgress| progress.frame_ends.len() > n || progress.outcome.is_some();
        let Ok(progress) = self.progress.wait_for(is_ready).await else {
            return Err(SpoolError::Failed("the writer thread has exited".into()));
        };

        let Some(end) = progress.frame_ends.get(n) else {
            // The writer has stopped before this frame, either at the end or with an error.
            return match &progress.outcome {
                Some(Err(error)) => Err(error.clone()),
                Some(Ok(())) | None => Ok(None),
            };
        };

        let offset = match n {
            0 => 0,
            _ => progress.frame_ends[n - 1],
        };
        Ok(Some(SpooledFrame {
            file: self.file.clone(),
            offset,
            bytes: (end - offset) as usize,
            checksum: progress.checksums[n],
        }))
    }
}

impl SpooledFrame {
    /// Reads the frame, blocking on the disk.
    pub(crate) fn read(&self) -> Result<Vec<u8>, SpoolError> {
        let mut frame = vec![0; self.bytes];
        self.file
            .read_at(self.offset, &mut frame)
            .map_err(|error| SpoolError::Failed(error.to_string()))?;

        if crc32fast::hash(&frame) != self.checksum {
            let reason = "the disk has corrupted the copy; check the disk";
            return Err(SpoolError::Failed(reason.into()));
        }
        Ok(frame)
    }
}

fn check_room(disk: &dyn Disk, bytes: u64) -> Result<(), SpoolError> {
    match disk.free_bytes() {
        Some(free) if free < FREE_BYTES_MIN + bytes => {
            Err(unwritable(io::ErrorKind::StorageFull.into()))
        }
        _ => Ok(()),
    }
}

fn unwritable(error: io::Error) -> SpoolError {
    SpoolError::Unwritable(error.to_string())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::engine::storage::{MemoryDisk, SimDisk};

    fn spool(disk: &SimDisk) -> (SpoolWriter, SpoolReader) {
        open(&(Arc::new(disk.clone()) as Arc<dyn Disk>), 0).unwrap()
    }

    fn frames(count: u8) -> impl FnMut() -> Result<Option<Vec<u8>>, String> {
        let mut frames = (0..count).map(|n| vec![n; 10 * usize::from(n)]);
        move || Ok(frames.next())
    }

    #[tokio::test]
    async fn frames_are_readable_repeatedly_during_writes() {
        let disk = SimDisk::new(1);
        let (writer, mut reader) = spool(&disk);
        let writer_thread = std::thread::spawn(move || writer.write_all(frames(200)));
        for n in [0, 1, 1, 199, 3, 198] {
            let frame = reader.frame(n).await.unwrap().unwrap();
            assert_eq!(frame.read(), Ok(vec![n as u8; 10 * n]));
        }
        assert!(reader.frame(200).await.unwrap().is_none());
        writer_thread.join().unwrap();
        assert_eq!(disk.files(), [""; 0], "the spool file was not unlinked");
    }

    /// Only an fsync would report that the kernel has failed to write the frame back.
    #[tokio::test]
    async fn frame_lost_in_writeback_is_an_error() {
        let disk = SimDisk::new(1);
        let (writer, mut reader) = spool(&disk);
        writer.write_all(frames(3));
        disk.fail_after_syncs(0);
        reader.file.sync().unwrap_err();
        disk.evict();
        assert!(reader.frame(2).await.unwrap().unwrap().read().is_err());
    }

    #[tokio::test]
    async fn low_disk_space_is_reported_before_disk_fills() {
        let disk = SimDisk::new(1);
        disk.set_free_bytes(FREE_BYTES_MIN + 500);
        let (writer, mut reader) = spool(&disk);
        writer.write_all(frames(100));
        assert!(reader.frame(5).await.unwrap().is_some());
        let full = reader.frame(99).await.err();
        assert!(matches!(full, Some(SpoolError::Unwritable(_))));
    }

    #[test]
    fn writer_stops_when_reader_is_dropped() {
        let (writer, reader) = spool(&SimDisk::new(1));
        drop(reader);
        writer.write_all(|| -> Result<_, String> { panic!("frame produced without a reader") });
    }

    #[test]
    fn orphaned_files_are_removed() {
        let disk = SimDisk::new(1);
        disk.open("state.spool-1").unwrap();
        disk.open("state.pages").unwrap();
        remove_orphans(&disk).unwrap();
        assert_eq!(disk.files(), ["state.pages"]);
    }

    #[test]
    fn frame_is_readable_once_written() {
        let (mut writer, mut reader) = spool(&SimDisk::new(1));
        assert!(reader.frame(0).now_or_never().is_none());
        writer.write(0, b"first").unwrap();
        assert!(matches!(reader.frame(0).now_or_never(), Some(Ok(Some(_)))));
        assert!(reader.frame(2).now_or_never().is_none());
    }

    #[test]
    fn spool_that_would_not_fit_is_not_begun() {
        let disk = SimDisk::new(1);
        disk.set_free_bytes(FREE_BYTES_MIN + 500);
        let disk: Arc<dyn Disk> = Arc::new(disk);
        assert!(open(&disk, 500).is_ok() && open(&disk, 501).is_err());
    }

    #[test]
    fn write_succeeds_if_free_space_is_unknown() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
        let (mut writer, _reader) = open(&disk, 0).unwrap();
        assert_eq!(writer.write(0, b"frame"), Ok(5));
    }
}
