//! Shared fixtures for the log's tests.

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

/// Returns limits so small that a few writes fill a segment and most reads miss the cache.
fn tiny_config() -> LogConfig {
    LogConfig {
        segment_bytes_max: 5_000,
        cache_bytes_max: 300,
        ..LogConfig::default()
    }
}

fn open(disk: &SimDisk) -> Result<Log, OpenError> {
    Log::open(Arc::new(disk.clone()), tiny_config(), LogWriterMode::Task)
}

/// Passes a callback to `operation` and waits for its result.
async fn wait_for_callback(
    operation: impl FnOnce(Box<dyn FnOnce(Result<(), StorageError>) + Send>),
) -> Result<(), StorageError> {
    let (tx, rx) = tokio::sync::oneshot::channel();
    operation(Box::new(move |result| tx.send(result).unwrap()));
    rx.await.unwrap()
}

async fn append(log: &Log, entries: Vec<LogEntry>) -> Result<(), StorageError> {
    wait_for_callback(|callback| log.append(entries, callback)).await
}

async fn flush(log: &Log) -> Result<(), StorageError> {
    wait_for_callback(|callback| log.flush(callback)).await
}

fn read_all(log: &Log) -> Vec<LogEntry> {
    log.read(0, u64::MAX, usize::MAX).unwrap()
}
