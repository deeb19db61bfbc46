//! Reads the log at a start: it ends with every acknowledged record, or with an error. Nothing is
//! dropped silently.
//!
//! What the writer guarantees: at most one write was not synced, and it was the last one. A segment
//! is created only when everything before it is synced, and records go to it only when it is synced
//! itself. So a bad record is a torn end only if no later write and no later segment follows. Any
//! other bad record had been synced: that is damage.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::config::LogConfig;
use super::contents::LogContents;
use super::hard_state::HardState;
use super::replay::{Replay, is_unfinished};
use super::segment::{SEGMENT_BYTES_MAX, Segment, segment_name, segment_numbers};
use super::writer::Writer;
use crate::engine::storage::disk::Disk;
use crate::engine::storage::error::OpenError;

/// Returns what the log says, and a writer that goes on where it ends.
pub(super) fn recover(
    disk: Arc<dyn Disk>,
    config: &LogConfig,
) -> Result<(LogContents, Writer), OpenError> {
    let failed = OpenError::io("the log cannot be recovered");
    // We may see names that a process created which died before it synced them.
    disk.sync_names().map_err(&failed)?;
    let (removed, mut numbers) = find_segments(&*disk).map_err(&failed)?;
    let unfinished = match numbers.last() {
        Some(&last) if is_unfinished(&*disk, last)? => numbers.pop(),
        _ => None,
    };
    let last = match (numbers.pop(), unfinished) {
        (Some(last), _) => last,
        (None, Some(number @ 2..)) => {
            let missing = segment_name(number - 1);
            return Err(OpenError::corrupt(format!("{missing} is missing")));
        }
        // The first start, or one that was interrupted.
        (None, _) => {
            let first = Segment::create(&*disk, 1, 1, &HardState::default());
            first.map_err(&failed)?.number
        }
    };

    let mut replay = Replay::new(config.recent_bytes_max);
    let mut older = VecDeque::new();
    for number in numbers {
        older.push_back(replay.segment(&*disk, number, false)?.0);
    }
    let (current, end) = replay.segment(&*disk, last, unfinished.is_none())?;
    let Replay {
        contents, sequence, ..
    } = replay;
    let (first, found) = (contents.state.first_index(), contents.entries.first());
    if first < found {
        let what = format!("the log lacks the entries from {first} to {}", found - 1);
        return Err(OpenError::corrupt(what));
    }

    // Only now: until the log is found to be good, the unfinished segment has to go on saying that
    // the one before it is whole. And it has to be gone for good before that one grows.
    if let Some(number) = unfinished.filter(|&number| number != last) {
        disk.remove(&segment_name(number)).map_err(&failed)?;
        disk.sync_names().map_err(&failed)?;
    }
    end.settle(&*current.segment.file).map_err(&failed)?;
    for number in removed {
        disk.remove(&segment_name(number)).map_err(&failed)?;
    }
    let writer = Writer {
        disk,
        // The last write may exceed it.
        segment_bytes_max: config.segment_bytes_max.min(SEGMENT_BYTES_MAX / 2),
        older,
        current,
        used: end.used,
        allocated: end.file_bytes.max(end.used),
        sequence,
        state: contents.state.clone(),
    };
    Ok((contents, writer))
}

/// The numbers of the segments, in two parts. Those before a gap had been removed: a crash brought
/// some of them back.
fn find_segments(disk: &dyn Disk) -> io::Result<(Vec<u32>, Vec<u32>)> {
    let mut removed = segment_numbers(disk)?;
    let start = removed
        .windows(2)
        .rposition(|pair| pair[0] + 1 != pair[1])
        .map_or(0, |gap| gap + 1);
    let numbers = removed.split_off(start);
    Ok((removed, numbers))
}
