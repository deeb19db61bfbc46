//! Batches Raft's ReadIndex requests, so that any voter can serve linearizable reads.
//!
//! The leader returns the index that this voter must apply before it serves a read. One request
//! serves all reads that are queued when it is sent.
//!
//! Invariant: a read only gets the index of a request that was sent after the read began. The
//! leader may have served an earlier request before a write that the read must see.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

/// The capacity of the queue. Further reads wait to enter it.
const QUEUED_READS_MAX: usize = 4_096;

/// How long new reads queue behind a request in flight before they get a request of their own.
/// Otherwise a request that a fault has stalled would block them until its timeout, although the
/// cluster has recovered. That timeout divided by this delay bounds the requests in flight.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

type IndexSender = oneshot::Sender<Option<u64>>;

/// The handle through which reads get their index from the loop.
pub(super) struct ReadLoop(mpsc::Sender<IndexSender>);

impl ReadLoop {
    /// Returns the handle and the loop's task, which ends when the handle is dropped.
    pub(super) fn new<F>(
        request_index: impl Fn() -> F + Send + 'static,
    ) -> (Self, impl Future<Output = ()>)
    where
        F: Future<Output = Option<u64>> + Send,
    {
        let (tx, rx) = mpsc::channel(QUEUED_READS_MAX);
        (Self(tx), run_read_loop(rx, request_index))
    }

    /// Returns the index for a read that begins now, or `None` if no leader has confirmed one.
    pub(super) async fn index(&self) -> Option<u64> {
        let (tx, rx) = oneshot::channel();
        self.0.send(tx).await.ok()?;
        rx.await.ok()?
    }
}

async fn run_read_loop<F>(mut queue: mpsc::Receiver<IndexSender>, request_index: impl Fn() -> F)
where
    F: Future<Output = Option<u64>>,
{
    let mut in_flight = FuturesUnordered::new();
    // The reads that wait for each request, by its sequence number.
    let mut batches: Vec<(u64, Vec<IndexSender>)> = Vec::new();
    let mut last_sequence = 0;
    let mut hedge_at = Instant::now();

    loop {
        let is_idle = batches.is_empty();
        let next_batch = async {
            if !is_idle {
                sleep_until(hedge_at).await;
            }
            let mut batch = Vec::new();
            queue.recv_many(&mut batch, QUEUED_READS_MAX).await;
            batch
        };

        tokio::select! {
            biased;
            Some((sequence, index)) = in_flight.next() => {
                let index: Option<u64> = index;
                // An index is also valid for the reads of all earlier requests. A failure applies
                // only to its own batch.
                let first_sequence = if index.is_some() { 0 } else { sequence };
                let sequences = first_sequence..=sequence;
                let served = batches.extract_if(.., |(it, _)| sequences.contains(it));
                for read in served.flat_map(|(_, batch)| batch) {
                    // The read may have been canceled.
                    let _ = read.send(index);
                }
            }
            batch = next_batch => {
                // `recv_many` returns nothing only if the handle has been dropped.
                if batch.is_empty() {
                    return;
                }

                last_sequence += 1;
                hedge_at = Instant::now() + HEDGE_DELAY;
                batches.push((last_sequence, batch));
                let request = request_index();
                in_flight.push(async move { (last_sequence, request.await) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Starts a loop whose nth request returns the nth response after its delay in milliseconds.
    /// Also returns the number of requests sent.
    fn start(responses: &'static [(u64, Option<u64>)]) -> (ReadLoop, Arc<AtomicUsize>) {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        let (reads, task) = ReadLoop::new(move || {
            let (delay, index) = responses[counter.fetch_add(1, Ordering::SeqCst)];
            async move {
                sleep(Duration::from_millis(delay)).await;
                index
            }
        });
        tokio::spawn(task);
        (reads, requests)
    }

    async fn read_after(reads: &ReadLoop, millis: u64) -> Option<u64> {
        sleep(Duration::from_millis(millis)).await;
        reads.index().await
    }

    #[tokio::test(start_paused = true)]
    async fn queued_reads_share_one_request_that_was_sent_after_they_began() {
        let (reads, requests) = start(&[(10, Some(1)), (10, Some(2))]);
        let later = join_all((0..100).map(|_| read_after(&reads, 5)));
        let (first, later) = tokio::join!(reads.index(), later);
        assert_eq!(first, Some(1));
        assert_eq!(later, vec![Some(2); 100]);
        assert_eq!(requests.load(Ordering::SeqCst), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_request_does_not_serve_the_reads_of_a_later_one_in_flight() {
        let (reads, _) = start(&[(400, Some(1)), (400, Some(2))]);
        let indexes = tokio::join!(reads.index(), read_after(&reads, 5));
        assert_eq!(indexes, (Some(1), Some(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_request_is_overtaken_by_a_later_one() {
        let (reads, _) = start(&[(4_000, None), (10, Some(2))]);
        let start = Instant::now();
        let indexes = tokio::join!(reads.index(), read_after(&reads, 5));
        assert_eq!(indexes, (Some(2), Some(2)));
        assert_eq!(start.elapsed(), HEDGE_DELAY + Duration::from_millis(10));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_request_serves_no_later_read_and_survives_the_failure_of_a_later_one() {
        let (reads, _) = start(&[(400, Some(1)), (10, None), (400, Some(3))]);
        let indexes = tokio::join!(
            reads.index(),
            read_after(&reads, 5),
            read_after(&reads, 300)
        );
        assert_eq!(indexes, (Some(1), None, Some(3)));
    }
}
