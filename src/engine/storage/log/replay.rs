//! Replays the segments in order, and distinguishes a torn tail from corruption.

use std::io;
use std::sync::Arc;

use super::contents::LogContents;
use super::entries::RecordLocation;
use super::record::{HEADER_BYTES, Header, LogRecord, RECORD_BYTES_MAX};
use super::segment::{HEAD_BYTES, SEGMENT_BYTES_MAX, Segment, SegmentHead, segment_name};
use super::window::ReadWindow;
use super::writer::{TrackedSegment, write_zeros};
use crate::engine::storage::disk::{Disk, DiskFile};
use crate::engine::storage::error::OpenError;

pub(super) struct Replay {
    /// The result of the records replayed so far.
    pub(super) contents: LogContents,
    /// The sequence number of the last replayed record.
    pub(super) sequence: u64,
    cache_bytes_max: u64,
}

/// The offsets at which a segment's valid data ends.
pub(super) struct SegmentEnd {
    /// The offset of the last write, or 0 (the head) if the segment has no records.
    last_write: u64,
    /// The end offset of the last valid record.
    pub(super) used: u64,
    pub(super) file_bytes: u64,
    /// Whether the remains of an invalid record follow.
    pub(super) is_torn: bool,
}

impl Replay {
    pub(super) fn new(cache_bytes_max: u64) -> Self {
        Self {
            contents: LogContents::default(),
            sequence: 0,
            cache_bytes_max,
        }
    }

    /// Replays the next segment. It may have a torn tail only if `is_last`, which means that no
    /// later segment was ever created.
    pub(super) fn replay_segment(
        &mut self,
        disk: &dyn Disk,
        number: u32,
        is_last: bool,
    ) -> Result<(TrackedSegment, SegmentEnd), OpenError> {
        let (file, head) = open(disk, number)?;
        let head = head.ok_or_else(|| corrupt(number, "has a corrupt head"))?;

        if self.sequence == 0 {
            // The oldest segment's head summarizes the deleted segments before it.
            self.sequence = head.first_sequence - 1;
            self.contents = LogContents::new(head.state.clone());
        }

        // The head must agree with the preceding segments, because it replaces them once they are
        // deleted.
        let state_matches = head.state == self.contents.state;
        if head.first_sequence != self.sequence + 1 || !state_matches {
            let message = format!("does not continue from record {}", self.sequence);
            return Err(corrupt(number, &message));
        }

        let segment = Segment {
            number,
            id: head.id,
            file,
        };
        let mut tracked = TrackedSegment {
            segment: Arc::new(segment),
            last_index: None,
        };

        // The window borrows the file through its own handle, because `tracked` is changed below.
        let file_owner = tracked.segment.clone();
        let mut window = ReadWindow::new(&*file_owner.file).map_err(unreadable(number))?;
        let mut end = self.replay_records(&mut window, &mut tracked)?;

        let tail = classify_tail(&mut window, head.id, end.used, self.sequence + 1)
            .map_err(unreadable(number))?;
        end.is_torn = matches!(tail, Tail::Torn);
        match tail {
            Tail::Clean => Ok((tracked, end)),
            Tail::Torn if is_last => Ok((tracked, end)),
            _ => {
                let message = format!("is corrupt at byte {}, in an fsynced record", end.used);
                Err(corrupt(number, &message))
            }
        }
    }

    /// Replays records up to the first invalid one.
    fn replay_records(
        &mut self,
        window: &mut ReadWindow,
        tracked: &mut TrackedSegment,
    ) -> Result<SegmentEnd, OpenError> {
        let TrackedSegment {
            segment,
            last_index,
        } = tracked;
        let mut end = SegmentEnd {
            last_write: 0,
            used: HEAD_BYTES as u64,
            file_bytes: window.file_bytes(),
            is_torn: false,
        };
        loop {
            let bytes = window
                .read(end.used, RECORD_BYTES_MAX)
                .map_err(unreadable(segment.number))?;
            let Some((header, record)) = LogRecord::decode(segment.id, bytes) else {
                return Ok(end);
            };

            self.sequence += 1;
            let is_applied = self.contents.apply(&record);
            if let LogRecord::Entry(entry) = &record {
                *last_index = Some(entry.at.index);
                let location = RecordLocation {
                    segment: segment.clone(),
                    offset: end.used as u32,
                };
                self.contents.entries.set_location(entry.at, location);
                self.contents.entries.evict_to(self.cache_bytes_max);
            }

            // A gap in the indexes or sequence numbers is corruption, because a torn write would
            // have failed its checksum.
            let is_gap = matches!(record, LogRecord::Entry(_)) && !is_applied;
            if is_gap || header.sequence != self.sequence {
                let message = format!("lacks a record at byte {}", end.used);
                return Err(corrupt(segment.number, &message));
            }

            // Remember where the last write began, for `repair_tail`.
            if header.batch_first_sequence() == header.sequence {
                end.last_write = end.used;
            }
            end.used += header.bytes() as u64;
        }
    }
}

impl SegmentEnd {
    /// Makes the valid records durable and zeroes the rest of the file, so that appends can resume.
    ///
    /// The last write and the zeros are rewritten even if they read back correctly. They may exist
    /// only in the page cache, left by a process that crashed before its fsync or whose fsync
    /// failed. After a failed fsync, a second one reports success for pages that were never
    /// written.
    pub(super) fn repair_tail(&self, file: &dyn DiskFile) -> io::Result<()> {
        let last_write_end = self.used.min(self.file_bytes);
        let mut last_write = vec![0; (last_write_end - self.last_write) as usize];
        file.read_at(self.last_write, &mut last_write)?;
        file.write_at(self.last_write, &last_write)?;

        write_zeros(file, self.used, self.file_bytes)?;
        file.sync()
    }
}

/// Returns whether a crash interrupted the creation of this segment. Such a segment has no records,
/// and proves that everything before it was fsynced.
pub(super) fn is_unfinished(disk: &dyn Disk, number: u32) -> Result<bool, OpenError> {
    let (file, head) = open(disk, number)?;
    let mut window = ReadWindow::new(&*file).map_err(unreadable(number))?;
    let end = window.end_of_data(HEAD_BYTES as u64);
    Ok(head.is_none() && end.map_err(unreadable(number))? == HEAD_BYTES as u64)
}

type OpenedSegment = (Box<dyn DiskFile>, Option<SegmentHead>);

fn open(disk: &dyn Disk, number: u32) -> Result<OpenedSegment, OpenError> {
    let read = || {
        let file = disk.open(&segment_name(number))?;
        let file_bytes = file.len()?;
        let mut head = vec![0; HEAD_BYTES.min(file_bytes as usize)];
        file.read_at(0, &mut head)?;
        Ok((file, file_bytes, head))
    };
    let (file, file_bytes, head) = read().map_err(unreadable(number))?;

    if file_bytes > SEGMENT_BYTES_MAX {
        return Err(corrupt(number, "is larger than any segment"));
    }
    Ok((file, SegmentHead::decode(&head)?))
}

/// What follows the last valid record of a segment.
enum Tail {
    /// Only zeros follow.
    Clean,
    /// The last write is incomplete.
    Torn,
    /// A later write follows the invalid record, which had therefore been fsynced.
    Corrupt,
}

/// Classifies the bytes after the last valid record, which ends at `used`.
fn classify_tail(
    window: &mut ReadWindow,
    segment_id: u64,
    used: u64,
    next_sequence: u64,
) -> io::Result<Tail> {
    let end = window.end_of_data(used)?;

    // The invalid record would have had `next_sequence`. Later records of the same write may be
    // intact, because a crash can preserve any subset of its pages. A record of a later write
    // proves that the invalid one had been fsynced.
    //
    // Record boundaries are lost after an invalid record, so try every offset.
    for at in used..end {
        let header = Header::decode(segment_id, window.read(at, HEADER_BYTES)?);
        if header.is_some_and(|header| header.batch_first_sequence() > next_sequence) {
            return Ok(Tail::Corrupt);
        }
    }

    Ok(if end == used { Tail::Clean } else { Tail::Torn })
}

fn corrupt(number: u32, message: &str) -> OpenError {
    OpenError::corrupt(format!("{} {message}", segment_name(number)))
}

fn unreadable(number: u32) -> impl Fn(io::Error) -> OpenError {
    OpenError::io(format!("{} cannot be read", segment_name(number)))
}
