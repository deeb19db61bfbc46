//! Reads the records of the segments, one segment after the other.

use std::io;
use std::sync::Arc;

use super::contents::LogContents;
use super::entries::RecordPosition;
use super::record::{HEADER_BYTES, Header, LogRecord, RECORD_BYTES_MAX};
use super::segment::{HEAD_BYTES, SEGMENT_BYTES_MAX, Segment, SegmentHead, segment_name};
use super::window::Window;
use super::writer::{BatchPart, write_zeros};
use crate::engine::storage::disk::{Disk, DiskFile};
use crate::engine::storage::error::OpenError;

pub(super) struct Replay {
    /// What the records so far say.
    pub(super) contents: LogContents,
    /// The number of the last record.
    pub(super) sequence: u64,
    recent_bytes_max: u64,
}

/// Where a segment ends.
pub(super) struct SegmentEnd {
    /// Where the last write starts. If there is none: 0, where the head is.
    last_write: u64,
    /// Where the last good record ends.
    pub(super) used: u64,
    pub(super) file_bytes: u64,
}

impl Replay {
    pub(super) fn new(recent_bytes_max: u64) -> Self {
        Self {
            contents: LogContents::default(),
            sequence: 0,
            recent_bytes_max,
        }
    }

    /// Reads the next segment. `is_last`: no later one was ever created, so it may be torn.
    pub(super) fn segment(
        &mut self,
        disk: &dyn Disk,
        number: u32,
        is_last: bool,
    ) -> Result<(BatchPart, SegmentEnd), OpenError> {
        let (file, head) = open(disk, number)?;
        let head = head.ok_or_else(|| corrupt(number, "has a damaged head"))?;
        if self.sequence == 0 {
            // The first segment says what the log held before.
            self.sequence = head.first_sequence - 1;
            self.contents = LogContents::new(head.state.clone());
        }
        // The head says the same as all segments before it: they can be gone at the next start.
        let goes_on = head.state == self.contents.state;
        if head.first_sequence != self.sequence + 1 || !goes_on {
            let what = format!("does not go on after record {}", self.sequence);
            return Err(corrupt(number, &what));
        }
        let segment = Segment {
            number,
            id: head.id,
            file,
        };
        let mut part = BatchPart {
            segment: Arc::new(segment),
            last_index: None,
        };
        let read = part.segment.clone();
        let mut window = Window::new(&*read.file).map_err(unreadable(number))?;
        let end = self.records(&mut window, &mut part)?;
        let is_torn = is_torn(&mut window, head.id, end.used, self.sequence + 1);
        match is_torn.map_err(unreadable(number))? {
            Torn::No => Ok((part, end)),
            Torn::LastWrite if is_last => Ok((part, end)),
            _ => {
                let what = format!("is damaged at byte {}, in a synced record", end.used);
                Err(corrupt(number, &what))
            }
        }
    }

    /// Reads all good records.
    fn records(
        &mut self,
        window: &mut Window,
        part: &mut BatchPart,
    ) -> Result<SegmentEnd, OpenError> {
        let BatchPart {
            segment,
            last_index,
        } = part;
        let mut end = SegmentEnd {
            last_write: 0,
            used: HEAD_BYTES as u64,
            file_bytes: window.file_bytes(),
        };
        loop {
            let bytes = window.read(end.used, RECORD_BYTES_MAX);
            let bytes = bytes.map_err(unreadable(segment.number))?;
            let Some((header, record)) = LogRecord::decode(segment.id, bytes) else {
                return Ok(end);
            };
            self.sequence += 1;
            let is_applied = self.contents.apply(&record);
            if let LogRecord::Entry(entry) = &record {
                *last_index = Some(entry.at.index);
                let place = RecordPosition {
                    segment: segment.clone(),
                    offset: end.used as u32,
                };
                self.contents.entries.set_place(entry.at, place);
                self.contents.entries.shrink(self.recent_bytes_max);
            }
            let is_gap = matches!(record, LogRecord::Entry(_)) && !is_applied;
            if is_gap || header.sequence != self.sequence {
                let what = format!("lacks a record at byte {}", end.used);
                return Err(corrupt(segment.number, &what));
            }
            if header.first_of_write() == header.sequence {
                end.last_write = end.used;
            }
            end.used += header.bytes() as u64;
        }
    }
}

impl SegmentEnd {
    /// Makes everything up to here durable and the rest zeros, so that the log can go on.
    ///
    /// Both are written again even if they are there: they may come from the system's cache, left
    /// by a process that died before its sync, or whose sync failed. After a failed sync, another
    /// one alone reports success for pages that were never written.
    pub(super) fn settle(&self, file: &dyn DiskFile) -> io::Result<()> {
        let mut last_write = vec![0; (self.used.min(self.file_bytes) - self.last_write) as usize];
        file.read_at(self.last_write, &mut last_write)?;
        file.write_at(self.last_write, &last_write)?;
        write_zeros(file, self.used, self.file_bytes)?;
        file.sync()
    }
}

/// The last segment was being created when its process died. It holds nothing, and says that
/// everything before it was synced.
pub(super) fn is_unfinished(disk: &dyn Disk, number: u32) -> Result<bool, OpenError> {
    let (file, head) = open(disk, number)?;
    let mut window = Window::new(&*file).map_err(unreadable(number))?;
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

enum Torn {
    /// Only zeros follow.
    No,
    /// The last write is not whole.
    LastWrite,
    /// The record that starts here is bad, though it had been synced: a later write follows it.
    Synced,
}

/// What follows the last good record, which ends at `used`. The next one would have the number
/// `next`.
fn is_torn(window: &mut Window, id: u64, used: u64, next: u64) -> io::Result<Torn> {
    let end = window.end_of_data(used)?;
    for at in used..end {
        let header = Header::decode(id, window.read(at, HEADER_BYTES)?);
        if header.is_some_and(|header| header.first_of_write() > next) {
            return Ok(Torn::Synced);
        }
    }
    Ok(if end == used {
        Torn::No
    } else {
        Torn::LastWrite
    })
}

fn corrupt(number: u32, what: &str) -> OpenError {
    OpenError::corrupt(format!("{} {what}", segment_name(number)))
}

fn unreadable(number: u32) -> impl Fn(io::Error) -> OpenError {
    OpenError::io(format!("{} cannot be read", segment_name(number)))
}
