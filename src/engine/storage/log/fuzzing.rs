//! The fuzz target for log recovery. The input scripts the contents of the segments. Checksums are
//! valid, so that the fuzzer reaches the validation behind them.

use std::sync::Arc;

use super::hard_state::HardState;
use super::record::LogRecord;
use super::segment::{HEAD_BYTES, Segment, segment_name};
use super::{Log, LogConfig, LogWriterMode};
use crate::engine::storage::{LogEntry, LogPosition, OpenError, SimDisk, StorageError, Vote};
use crate::id::NodeId;

/// Larger than any real index, with headroom so that the script can increment it.
const FUZZED_NUMBER_MAX: u64 = u64::MAX - 1_000_000;

/// More segments than any real log has.
const SEGMENTS_MAX: u64 = 1 << 31;

/// Reads numbers from the fuzzer's input, and zeros once that is exhausted.
struct Script<'a>(&'a [u8]);

impl Script<'_> {
    fn byte(&mut self) -> u8 {
        let (first, tail) = self.0.split_first().unwrap_or((&0, &[]));
        self.0 = tail;
        *first
    }

    /// Returns a number that is usually `expected` or close to it, because those reach deeper code.
    fn number(&mut self, expected: u64) -> u64 {
        match self.byte() {
            0..=239 => expected,
            near @ 240..=250 => (expected + u64::from(near)).saturating_sub(245),
            _ => u64::from_le_bytes(std::array::from_fn(|_| self.byte())).min(FUZZED_NUMBER_MAX),
        }
    }

    fn position(&mut self, expected: u64) -> LogPosition {
        LogPosition {
            term: u64::from(self.byte()),
            index: self.number(expected),
        }
    }

    fn record(&mut self, next_index: u64) -> LogRecord {
        match self.byte() % 12 {
            0 => LogRecord::TruncateFrom(self.number(next_index.saturating_sub(2))),
            1 => LogRecord::Purge(self.position(next_index.saturating_sub(2))),
            2 => LogRecord::Committed(self.position(next_index)),
            3 => LogRecord::Peer(NodeId::from_u64(self.number(1)), self.number(1)),
            4 => LogRecord::Vote(Vote {
                term: self.number(1),
                node: NodeId::from_u64(1),
                committed: self.byte() < 128,
            }),
            _ => LogRecord::Entry(LogEntry {
                at: self.position(next_index),
                payload: vec![7; usize::from(self.byte())].into(),
            }),
        }
    }
}

/// Writes the segments that `script` describes.
fn write(disk: &SimDisk, script: &mut Script) -> std::io::Result<()> {
    let mut state = HardState::default();
    let mut sequence = 1;
    let mut segment = Segment::create(disk, 1, sequence, &state)?;
    let mut end = HEAD_BYTES as u64;
    while !script.0.is_empty() {
        let mut bytes = Vec::new();
        match script.byte() % 16 {
            0 => {
                let number = script.number(u64::from(segment.number) + 1);
                let number = number.min(SEGMENTS_MAX) as u32;
                state.next_index = script.number(state.next_index);
                segment = Segment::create(disk, number, script.number(sequence), &state)?;
                end = HEAD_BYTES as u64;
            }
            1 => bytes = vec![script.byte(); usize::from(script.byte())],
            2 => disk.flip_bit(
                &segment_name(segment.number),
                script.number(40_000) as usize,
            ),
            _ => {
                let record = script.record(state.next_index);
                state.apply(&record);
                let batch_offset = script.number(0) as u32;
                record.encode(
                    segment.id,
                    script.number(sequence),
                    batch_offset,
                    &mut bytes,
                );
                sequence += 1;
            }
        }
        segment.file.write_at(end, &bytes)?;
        end += bytes.len() as u64;
    }
    Ok(())
}

type Contents = (Option<Vote>, Option<LogPosition>, u64, Vec<LogEntry>);

fn contents(log: &Log) -> Result<Contents, StorageError> {
    let entries = log.read(0, u64::MAX, usize::MAX)?;
    Ok((log.vote(), log.last(), log.synced_sequence(), entries))
}

fn open(disk: &SimDisk) -> Result<Log, OpenError> {
    let config = LogConfig {
        segment_bytes_max: 5_000,
        cache_bytes_max: 300,
        ..LogConfig::default()
    };
    Log::open(Arc::new(disk.clone()), config, LogWriterMode::Thread)
}

/// Checks that a log is either rejected on every start, or is readable and accepts appends. Returns
/// whether it opened.
pub(crate) fn log_recovery(bytes: &[u8]) -> bool {
    let disk = SimDisk::new(1);
    write(&disk, &mut Script(bytes)).expect("no faults are injected");
    let log = match open(&disk) {
        Ok(log) => log,
        Err(error) => {
            let second_error = open(&disk.kill()).err().map(|error| error.to_string());
            assert_eq!(second_error, Some(error.to_string()));
            return false;
        }
    };
    let recovered = contents(&log).expect("the log is open");
    let disk = disk.kill();
    let log = open(&disk).expect("the log opened before");
    assert_eq!(contents(&log), Ok(recovered.clone()));
    let next = LogEntry {
        at: LogPosition {
            term: u64::MAX,
            index: log.last().map_or(0, |at| at.index + 1),
        },
        payload: [7; 5].into(),
    };
    log.append(vec![next.clone()], |result| {
        result.expect("no faults are injected");
    });
    futures::executor::block_on(log.close());
    let log = open(&disk.kill()).expect("the log opened before");
    let (vote, _, synced, mut entries) = recovered;
    entries.push(next.clone());
    assert_eq!(
        contents(&log),
        Ok((vote, Some(next.at), synced + 1, entries))
    );
    true
}
