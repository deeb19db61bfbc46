//! How the log behaves, on every kind of disk.

mod bit_rot;
mod contract;
mod corruption;
mod crash;
mod files;
mod released;
mod simulated;

use std::sync::Arc;

use super::*;
use crate::engine::storage::SimDisk;

fn at(term: u64, index: u64) -> LogPosition {
    LogPosition { term, index }
}

fn entry(term: u64, index: u64, payload: impl AsRef<[u8]>) -> LogEntry {
    LogEntry {
        at: at(term, index),
        payload: payload.as_ref().into(),
    }
}

fn vote(term: u64) -> Vote {
    Vote {
        term,
        node: NodeId::from_u64(7),
        committed: false,
    }
}

/// So small that a few writes fill a segment, and that most entries are read from the disk.
fn tiny() -> LogConfig {
    LogConfig {
        segment_bytes_max: 5_000,
        recent_bytes_max: 300,
        ..LogConfig::default()
    }
}

fn open(disk: &SimDisk) -> Result<Log, OpenError> {
    Log::open(Arc::new(disk.clone()), tiny(), LogWriter::Task)
}

/// Calls `ask` with a callback, and waits for its answer.
async fn answer_of(
    ask: impl FnOnce(Box<dyn FnOnce(Result<(), StorageFailed>) + Send>),
) -> Result<(), StorageFailed> {
    let (answer, answered) = tokio::sync::oneshot::channel();
    ask(Box::new(move |result| answer.send(result).unwrap()));
    answered.await.unwrap()
}

async fn append(log: &Log, entries: Vec<LogEntry>) -> Result<(), StorageFailed> {
    answer_of(|done| log.append(entries, done)).await
}

async fn flush(log: &Log) -> Result<(), StorageFailed> {
    answer_of(|done| log.flush(done)).await
}

fn all(log: &Log) -> Vec<LogEntry> {
    log.read(0, u64::MAX, usize::MAX).unwrap()
}
