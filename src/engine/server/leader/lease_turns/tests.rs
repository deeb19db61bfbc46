//! Tests the order, the delays and the bounds of the lines.

use std::pin::pin;

use futures::{FutureExt, poll};
use tokio::time::advance;

use super::*;

const CLAIM: ClaimId = ClaimId([0; 16]);

fn key(lease: usize) -> LeaseKey {
    (GroupId::of_leases("shop"), lease.to_string())
}

fn node(id: usize) -> NodeId {
    NodeId::from_u64(id as u64)
}

/// Lines up these nodes for lease 0.
fn line_of(nodes: impl IntoIterator<Item = usize>) -> LeaseTurns {
    let turns = LeaseTurns::default();
    for id in nodes {
        turns.record_waiter(key(0), node(id), CLAIM);
    }
    turns
}

/// Acquires lease 0, which is free, and returns how long the request was delayed.
async fn acquire(turns: &LeaseTurns, id: usize) -> Duration {
    let (key, started_at) = (key(0), Instant::now());
    if let Some(mut turn) = turns.wait_for_turn(&key, node(id)).await {
        turn.has_acquired = true;
    }
    started_at.elapsed()
}

fn line_count(turns: &LeaseTurns) -> usize {
    lock(&turns.0).len()
}

#[tokio::test(start_paused = true)]
async fn waiters_are_served_in_fifo_order_and_the_line_ends_with_the_last() {
    let turns = line_of([1, 2, 3, 1]);
    for id in 1..=3 {
        assert_eq!(acquire(&turns, id + 1).now_or_never(), None);
        assert_eq!(acquire(&turns, id).await, Duration::ZERO);
    }
    assert_eq!(line_count(&turns), 0);
}

#[tokio::test(start_paused = true)]
async fn late_waiter_is_skipped_until_it_returns_and_then_gets_more_time() {
    let turns = line_of([1]);
    for delay_ms in [50, 100, 200, 400, 800, 1_600, 1_600] {
        assert_eq!(acquire(&turns, 2).await.as_millis(), delay_ms);
        assert_eq!(acquire(&turns, 2).await, Duration::ZERO);
        turns.record_waiter(key(0), node(1), CLAIM);
    }
}

#[tokio::test(start_paused = true)]
async fn new_call_does_not_inherit_the_time_of_an_earlier_one() {
    let turns = line_of([1]);
    for call in 1..5 {
        assert_eq!(acquire(&turns, 2).await, TURN_TIMEOUT_MIN);
        turns.record_waiter(key(0), node(1), ClaimId([call; 16]));
    }
}

/// A rival that continued during the write would log a command that loses.
#[tokio::test(start_paused = true)]
async fn rival_waits_until_a_slow_grant_ends_with_or_without_success() {
    for has_acquired in [true, false] {
        let (turns, key) = (line_of([1, 2]), key(0));
        let mut turn = turns.wait_for_turn(&key, node(1)).await.unwrap();
        advance(TURN_TIMEOUT_MAX / 2).await;
        let mut rival = pin!(turns.wait_for_turn(&key, node(2)));
        assert!(poll!(&mut rival).is_pending());
        turn.has_acquired = has_acquired;
        drop(turn);
        assert!(poll!(&mut rival).is_ready());
    }
}

#[tokio::test(start_paused = true)]
async fn rival_that_acquires_after_a_failed_grant_leaves_the_line() {
    let (turns, key) = (line_of([1, 2]), key(0));
    let failed = turns.wait_for_turn(&key, node(1)).await;
    let mut rival = pin!(acquire(&turns, 2));
    assert!(poll!(&mut rival).is_pending());

    drop(failed);
    rival.await;

    assert_eq!(acquire(&turns, 3).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn stalled_grant_delays_a_rival_for_a_bounded_time() {
    let (turns, key) = (line_of([1, 2]), key(0));
    let _stalled = turns.wait_for_turn(&key, node(1)).await;
    assert_eq!(acquire(&turns, 2).await, TURN_TIMEOUT_MAX);
}

#[tokio::test(start_paused = true)]
async fn length_of_a_line_is_bounded() {
    let turns = line_of(0..2 * WAITERS_MAX);
    assert_eq!(lock(&turns.0)[&key(0)].waiters.len(), WAITERS_MAX);
}

#[tokio::test(start_paused = true)]
async fn full_table_evicts_abandoned_lines_or_else_all_lines() {
    for (age, kept) in [(WAITER_TTL, 1), (Duration::ZERO, 0)] {
        let turns = LeaseTurns::default();
        for lease in 0..LINES_MAX {
            turns.record_waiter(key(lease), node(1), CLAIM);
        }
        advance(age).await;
        turns.record_waiter(key(0), node(1), CLAIM);
        assert_eq!(line_count(&turns), LINES_MAX);
        turns.record_waiter(key(LINES_MAX), node(1), CLAIM);
        assert_eq!(line_count(&turns), kept + 1);
    }
}
