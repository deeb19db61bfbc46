//! Appends records to the segments.
//!
//! One write, one sync, and only then the next write. So at most one write is not synced, and it is
//! the last one. `recovery` rests on that.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::entries::RecordPosition;
use super::hard_state::HardState;
use super::record::LogRecord;
use super::segment::{HEAD_BYTES, Segment, segment_name};
use crate::engine::storage::LogPosition;
use crate::engine::storage::disk::{Disk, DiskFile};

/// Segments grow by this much at a time, filled with zeros: a sync of a write inside the file need
/// not wait until the file system has recorded a new length. Measured: a third faster.
const GROW_BYTES: u64 = 1024 * 1024;

/// Invariant: after `sync`, everything in `..used` of the last segment and in the segments before
/// it is durable, and everything in `used..allocated` reads as zeros. After an error the writer
/// must not be used again: what is on disk is unknown.
pub(super) struct Writer {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) segment_bytes_max: u64,
    /// Oldest first.
    pub(super) older: VecDeque<BatchPart>,
    pub(super) current: BatchPart,
    pub(super) used: u64,
    pub(super) allocated: u64,
    /// The number of the last record that was written.
    pub(super) sequence: u64,
    /// What all records that were written say.
    pub(super) state: HardState,
}

pub(super) struct BatchPart {
    pub(super) segment: Arc<Segment>,
    /// The index of the last entry that was written to it. No entry in it that still counts has a
    /// greater one.
    pub(super) last_index: Option<u64>,
}

impl Writer {
    /// Writes the records; they are durable after the next `sync`. Returns where the entries are.
    pub(super) fn write(
        &mut self,
        records: &[LogRecord],
    ) -> io::Result<Vec<(LogPosition, RecordPosition)>> {
        let segment = &self.current.segment;
        let mut places = Vec::new();
        let mut bytes = Vec::new();
        for (earlier, record) in records.iter().enumerate() {
            if let LogRecord::Entry(entry) = record {
                // Segments are far smaller than 4 GiB.
                let offset = (self.used + bytes.len() as u64) as u32;
                let segment = segment.clone();
                places.push((entry.at, RecordPosition { segment, offset }));
                self.current.last_index = Some(entry.at.index);
            }
            self.sequence += 1;
            self.state.apply(record);
            record.encode(segment.id, self.sequence, earlier as u32, &mut bytes);
        }
        self.append(&bytes)?;
        Ok(places)
    }

    /// Dirties a page without changing the log, because an fsync of a clean file may not reach the
    /// disk. A record would raise `sequence`, by which peers recognize a restored disk.
    pub(super) fn touch(&self) -> io::Result<()> {
        let last_zero = self.allocated.saturating_sub(1).max(self.used);
        write_zeros(&*self.current.segment.file, last_zero, self.allocated)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = &self.current.segment.file;
        let end = self.used + bytes.len() as u64;
        if end > self.allocated {
            // The zeros become durable with the records. Until then a crash may leave the file
            // shorter or longer, and a start reads both as the end of the log.
            let allocated = (end + GROW_BYTES).min(self.segment_bytes_max).max(end);
            write_zeros(&**file, end, allocated)?;
            self.allocated = allocated;
        }
        file.write_at(self.used, bytes)?;
        self.used = end;
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.current.segment.file.sync()
    }

    /// Starts a new segment if the last one is full, and removes those whose entries are purged.
    /// Everything written has to be synced.
    pub(super) fn rotate(&mut self) -> io::Result<()> {
        if self.used >= self.segment_bytes_max {
            let number = self.current.segment.number + 1;
            let segment = Segment::create(&*self.disk, number, self.sequence + 1, &self.state)?;
            let next = BatchPart {
                segment: Arc::new(segment),
                last_index: None,
            };
            self.older
                .push_back(std::mem::replace(&mut self.current, next));
            self.used = HEAD_BYTES as u64;
            self.allocated = HEAD_BYTES as u64;
        }
        let first_index = self.state.first_index();
        while let Some(oldest) = self.older.front()
            && oldest.last_index.is_none_or(|last| last < first_index)
        {
            self.disk.remove(&segment_name(oldest.segment.number))?;
            self.older.pop_front();
        }
        Ok(())
    }
}

pub(super) fn write_zeros(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; to.saturating_sub(from).min(GROW_BYTES) as usize];
    let mut at = from;
    while at < to {
        let part = &zeros[..zeros.len().min((to - at) as usize)];
        file.write_at(at, part)?;
        at += part.len() as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::LogConfig;
    use super::super::recovery::recover;
    use super::super::segment::SEGMENT_BYTES_MAX;
    use super::*;
    use crate::engine::storage::SimDisk;

    #[test]
    fn a_segment_grows_in_steps_and_only_when_it_is_full() {
        let disk = SimDisk::new(1);
        let (_, mut writer) = recover(Arc::new(disk), &LogConfig::default()).unwrap();
        let mut length_after = |bytes: u64| {
            writer.append(&vec![7; bytes as usize]).unwrap();
            writer.current.segment.file.len().unwrap()
        };
        let length = length_after(10);
        assert_eq!(length, HEAD_BYTES as u64 + 10 + GROW_BYTES);
        assert_eq!(length_after(10), length);
        assert_eq!(length_after(GROW_BYTES - 10), length);
        assert_eq!(length_after(1), length + 1 + GROW_BYTES);
    }

    #[test]
    fn no_setting_lets_a_segment_grow_until_a_start_refuses_it() {
        let config = LogConfig {
            segment_bytes_max: u64::MAX,
            ..LogConfig::default()
        };
        let (_, writer) = recover(Arc::new(SimDisk::new(1)), &config).unwrap();
        assert!(writer.segment_bytes_max < SEGMENT_BYTES_MAX);
    }

    #[test]
    fn zeros_cover_their_range_and_no_more_in_few_writes() {
        let disk = SimDisk::new(1);
        let (file, to) = (disk.open("file").unwrap(), GROW_BYTES as usize + 10);
        let mut expected = vec![7; to + 5];
        file.write_at(0, &expected).unwrap();
        let changes = disk.changes();
        write_zeros(&*file, 3, to as u64).unwrap();
        expected[3..to].fill(0);
        assert!(disk.bytes("file") == expected);
        assert_eq!(disk.changes(), changes + 2);
    }
}
