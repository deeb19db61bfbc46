//! Frames that wait on the disk until a slow receiver has taken them.
//!
//! What they are made of, such as one moment of the state, can be let go as soon as all are written:
//! that takes as long as the disk needs, not the receiver.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;

use super::disk::{Disk, DiskFile};

/// What the files are called for the moment in which they have a name.
const NAME: &str = "state.spool-";

/// A spool leaves so much room on the disk, in bytes, or as much as it takes itself if that is less.
const ROOM_LEFT: u64 = 1024 * 1024 * 1024;

/// Why frames are missing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SpoolError {
    #[error(
        "the disk of this voter has no room for a copy of its state: only {free_mib} MiB are free; \
         make room, or use a larger disk"
    )]
    Full { free_mib: u64 },
    #[error("a copy of the state failed: {0}")]
    Failed(String),
}

#[derive(Default)]
struct Written {
    /// Where each frame ends.
    ends: Vec<u64>,
    /// There are no more frames.
    end: Option<Result<(), SpoolError>>,
}

pub(crate) struct SpoolWriter {
    disk: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    written: watch::Sender<Written>,
}

pub(crate) struct SpoolReader {
    file: Arc<dyn DiskFile>,
    written: watch::Receiver<Written>,
}

/// A frame on the disk.
pub(crate) struct SpooledFrame {
    file: Arc<dyn DiskFile>,
    from: u64,
    bytes: usize,
}

/// An empty spool. Its file has no name, so the system deletes it with the last handle.
pub(super) fn open(disk: &Arc<dyn Disk>) -> Result<(SpoolWriter, SpoolReader), SpoolError> {
    let name = format!("{NAME}{:016x}", disk.random_id());
    let open = || {
        let file = disk.open(&name)?;
        disk.remove(&name)?;
        Ok(Arc::from(file))
    };
    let file: Arc<dyn DiskFile> = open().map_err(|error| to_spool_error(disk.as_ref(), &error))?;
    let written = watch::Sender::default();
    let reader = SpoolReader {
        file: file.clone(),
        written: written.subscribe(),
    };
    let disk = disk.clone();
    let writer = SpoolWriter {
        disk,
        file,
        written,
    };
    Ok((writer, reader))
}

/// Deletes what a crash has left between the creation of a file and the end of its name.
pub(super) fn remove_left(disk: &dyn Disk) -> io::Result<()> {
    let names = disk.list()?;
    let mut left = names.iter().filter(|name| name.starts_with(NAME));
    left.try_for_each(|name| disk.remove(name))
}

impl SpoolWriter {
    /// Writes the frame that `next` makes. It blocks its thread. Gives both back if there may be
    /// more frames, and somebody wants them.
    pub(crate) fn write_next<E: ToString, N: FnMut() -> Result<Option<Vec<u8>>, E>>(
        self,
        mut next: N,
    ) -> Option<(Self, N)> {
        if self.written.is_closed() {
            return None;
        }
        let end = match next() {
            Ok(None) => Ok(()),
            Err(error) => Err(SpoolError::Failed(error.to_string())),
            Ok(Some(frame)) => {
                let from = self.written.borrow().ends.last().copied().unwrap_or(0);
                match self.write(from, &frame) {
                    Ok(_) => return Some((self, next)),
                    Err(error) => Err(error),
                }
            }
        };
        // First of all, what the frames are made of goes.
        drop(next);
        self.written.send_modify(|written| written.end = Some(end));
        None
    }

    #[cfg(test)]
    pub(crate) fn write_all<E: ToString>(self, next: impl FnMut() -> Result<Option<Vec<u8>>, E>) {
        let mut rest = Some((self, next));
        while let Some((writer, next)) = rest {
            rest = writer.write_next(next);
        }
    }

    /// Returns where the frame ends.
    fn write(&self, from: u64, frame: &[u8]) -> Result<u64, SpoolError> {
        let end = from + frame.len() as u64;
        let free = self.disk.free_bytes();
        // The log of this voter must find room, too: else the voter stops.
        if let Some(free) = free.filter(|free| *free < end.min(ROOM_LEFT) + frame.len() as u64) {
            return Err(full(free));
        }
        let written = self.file.write_at(from, frame);
        written.map_err(|error| to_spool_error(self.disk.as_ref(), &error))?;
        self.written.send_modify(|all| all.ends.push(end));
        Ok(end)
    }
}

impl SpoolReader {
    /// Resolves when frame `n` is on the disk; `None` after the last one.
    pub(crate) async fn frame(&mut self, n: usize) -> Result<Option<SpooledFrame>, SpoolError> {
        let is_there = |written: &Written| written.ends.len() > n || written.end.is_some();
        let Ok(written) = self.written.wait_for(is_there).await else {
            return Err(SpoolError::Failed("its thread has ended".into()));
        };
        let Some(end) = written.ends.get(n) else {
            return written.end.clone().unwrap_or(Ok(())).map(|()| None);
        };
        let before = n.checked_sub(1).and_then(|last| written.ends.get(last));
        let from = before.copied().unwrap_or(0);
        Ok(Some(SpooledFrame {
            file: self.file.clone(),
            from,
            bytes: (end - from) as usize,
        }))
    }
}

impl SpooledFrame {
    /// Reads it. This may wait for the disk.
    pub(crate) fn read(&self) -> Result<Vec<u8>, SpoolError> {
        let mut frame = vec![0; self.bytes];
        let read = self.file.read_at(self.from, &mut frame);
        read.map_err(|error| SpoolError::Failed(error.to_string()))?;
        Ok(frame)
    }
}

fn full(free: u64) -> SpoolError {
    let free_mib = free / (1024 * 1024);
    SpoolError::Full { free_mib }
}

fn to_spool_error(disk: &dyn Disk, error: &io::Error) -> SpoolError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            full(disk.free_bytes().unwrap_or(0))
        }
        _ => SpoolError::Failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::engine::storage::{MemoryDisk, SimDisk};

    fn spool(disk: &SimDisk) -> (SpoolWriter, SpoolReader) {
        open(&(Arc::new(disk.clone()) as Arc<dyn Disk>)).unwrap()
    }

    fn frames(count: u8) -> impl FnMut() -> Result<Option<Vec<u8>>, String> {
        let mut frames = (0..count).map(|n| vec![n; 10 * usize::from(n)]);
        move || Ok(frames.next())
    }

    #[tokio::test]
    async fn frames_are_read_while_others_are_written_and_again() {
        let disk = SimDisk::new(1);
        let (writer, mut reader) = spool(&disk);
        let writing = std::thread::spawn(move || writer.write_all(frames(200)));
        for n in [0, 1, 1, 199, 3, 198] {
            let frame = reader.frame(n).await.unwrap().unwrap();
            assert_eq!(frame.read(), Ok(vec![n as u8; 10 * n]));
        }
        assert!(reader.frame(200).await.unwrap().is_none());
        writing.join().unwrap();
        assert_eq!(disk.files(), [""; 0], "the file has a name");
    }

    #[tokio::test]
    async fn full_disk_is_said_and_room_is_left_for_the_log() {
        let disk = SimDisk::new(1);
        disk.set_free_bytes(500);
        let (writer, mut reader) = spool(&disk);
        writer.write_all(frames(100));
        assert!(reader.frame(5).await.unwrap().is_some());
        let full = reader.frame(99).await.err();
        assert_eq!(full, Some(SpoolError::Full { free_mib: 0 }));
    }

    #[test]
    fn writer_ends_with_its_reader() {
        let (writer, reader) = spool(&SimDisk::new(1));
        drop(reader);
        writer.write_all(|| -> Result<_, String> { panic!("nobody wants a frame") });
    }

    #[test]
    fn files_that_a_crash_has_left_are_deleted() {
        let disk = SimDisk::new(1);
        disk.open("state.spool-1").unwrap();
        disk.open("state.pages").unwrap();
        remove_left(&disk).unwrap();
        assert_eq!(disk.files(), ["state.pages"]);
    }

    #[test]
    fn frame_is_there_as_soon_as_it_is_written() {
        let (writer, mut reader) = spool(&SimDisk::new(1));
        assert!(reader.frame(0).now_or_never().is_none());
        writer.write(0, b"first").unwrap();
        assert!(matches!(reader.frame(0).now_or_never(), Some(Ok(Some(_)))));
        assert!(reader.frame(2).now_or_never().is_none());
    }

    #[test]
    fn small_spool_leaves_as_much_room_as_it_takes() {
        const MIB: u64 = 1024 * 1024;
        let disk = SimDisk::new(1);
        let (writer, _reader) = spool(&disk);
        let frame = vec![7; MIB as usize];
        disk.set_free_bytes(2 * MIB - 1);
        assert_eq!(
            writer.write(0, &frame),
            Err(SpoolError::Full { free_mib: 1 })
        );
        disk.set_free_bytes(2 * MIB);
        assert_eq!(writer.write(0, &frame), Ok(MIB));
    }

    #[test]
    fn disk_that_fills_without_warning_is_said_to_be_full() {
        let disk = SimDisk::new(1);
        let (writer, _reader) = spool(&disk);
        disk.run_out_of_space(3, 1);
        assert_eq!(
            writer.write(0, b"frame"),
            Err(SpoolError::Full { free_mib: 0 })
        );
    }

    #[test]
    fn disk_that_does_not_know_its_room_takes_frames() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
        let (writer, _reader) = open(&disk).unwrap();
        assert_eq!(writer.write(0, b"frame"), Ok(5));
    }
}
