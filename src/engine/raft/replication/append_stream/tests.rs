//! Tests how much a stream has in flight, and how long it waits for its follower.

use std::future::pending;

use futures::stream::empty;

use super::*;
use crate::engine::storage::LogPosition;

const SMALL_BYTES: usize = 1_000;
const LARGE_BYTES: usize = MESSAGE_BYTES_MAX / 2;

/// Returns how many requests of `bytes` a stream sends to a follower that does not respond.
fn window(gate: &ReplicationGate, bytes: usize) -> usize {
    let mut stream = AppendStream {
        stream: None,
        input: empty::<AppendEntriesRequest<Types>>(),
        is_input_exhausted: false,
        in_flight: VecDeque::new(),
        notice: None,
        idle: IdleStream::default(),
        gate: gate.clone(),
    };

    while stream.has_capacity() {
        assert!(stream.in_flight.len() < 10_000, "there is no bound");
        stream.in_flight.push_back(SentAppend { prev: None, bytes });
    }
    stream.in_flight.len()
}

/// Returns how long a stream waits for a follower that has the entries up to `index`, and hangs.
async fn wait_time(gate: &ReplicationGate, index: u64) -> Duration {
    let prev = log_id(LogPosition { term: 1, index });
    let began = Instant::now();
    let output = wait_for_follower(gate, Some(prev), pending::<()>()).await;
    assert_eq!(output, None);
    began.elapsed()
}

#[test]
fn small_requests_are_bounded_by_number_and_large_ones_by_size() {
    let gate = ReplicationGate::default();
    assert_eq!(window(&gate, SMALL_BYTES), APPENDS_IN_FLIGHT_MAX);
    assert_eq!(
        window(&gate, LARGE_BYTES),
        APPEND_BYTES_IN_FLIGHT_MAX / LARGE_BYTES
    );
    assert_eq!(window(&gate, 2 * APPEND_BYTES_IN_FLIGHT_MAX), 1);
}

#[test]
fn pause_holds_requests_back_behind_one_in_flight() {
    let gate = ReplicationGate::default();
    let _pause = gate.pause();
    assert_eq!(window(&gate, SMALL_BYTES), 1);
}

#[tokio::test(start_paused = true)]
async fn hung_follower_is_given_up_early_only_if_its_entries_are_to_be_purged() {
    let gate = ReplicationGate::default();
    gate.set_min_index(10);

    assert_eq!(wait_time(&gate, 10).await, RESPONSE_TIMEOUT);
    assert_eq!(wait_time(&gate, 9).await, PURGE_CHECK_INTERVAL);
}
