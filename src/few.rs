//! Sorting, collecting and joining for a handful of items, such as the voters of a cluster.
//!
//! The usual functions choose their algorithm by the length at run time. Each call site therefore
//! compiles several kilobytes of code for long inputs, in every program that uses this crate. These
//! have only the algorithm for short inputs, and give the same results.

use std::cmp::Ordering;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::MaybeDone;

/// Sorts by insertion, which is stable and takes quadratic time.
pub(crate) fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    for unsorted in 1..items.len() {
        let mut at = unsorted;
        while at > 0 && compare(&items[at - 1], &items[at]).is_gt() {
            items.swap(at - 1, at);
            at -= 1;
        }
    }
}

/// Sorts as [`sort_by`] does, in the order of the items' keys.
pub(crate) fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |a, b| key(a).cmp(&key(b)));
}

/// Builds a `BTreeMap` or a `BTreeSet` by insertion, whereas their own `collect` sorts first.
pub(crate) fn collect<T, C: Default + Extend<T>>(items: impl IntoIterator<Item = T>) -> C {
    let mut collection = C::default();
    collection.extend(items);
    collection
}

/// Runs the futures concurrently, and returns their outputs in order. Each wake-up polls all that
/// are pending.
pub(crate) fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> JoinAll<F> {
    let pin = |future| Box::pin(MaybeDone::Future(future));
    JoinAll(futures.map(pin).collect())
}

/// The future of [`join_all`].
#[must_use = "futures do nothing unless they are polled"]
pub(crate) struct JoinAll<F: Future>(Vec<Pin<Box<MaybeDone<F>>>>);

impl<F: Future> Future for JoinAll<F> {
    type Output = Vec<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut is_done = true;
        for future in &mut self.0 {
            is_done &= future.as_mut().poll(context).is_ready();
        }
        if !is_done {
            return Poll::Pending;
        }

        let futures = self.0.iter_mut();
        Poll::Ready(futures.filter_map(|it| it.as_mut().take_output()).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[test]
    fn sort_and_collect_agree_with_the_standard_library() {
        // Every sequence of up to five keys below 4, each with its position.
        for length in 0..=5 {
            for digits in 0..4_u32.pow(length) {
                let item = |position| ((digits >> (2 * position)) % 4, position);
                let mut items: Vec<(u32, u32)> = (0..length).map(item).collect();

                let map: BTreeMap<u32, u32> = collect(items.clone());
                assert_eq!(map, BTreeMap::from_iter(items.clone()));

                let mut expected = items.clone();
                expected.sort_by_key(|(key, _)| *key);
                sort_by_key(&mut items, |(key, _)| *key);
                assert_eq!(items, expected);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn futures_run_concurrently_and_keep_their_order() {
        let wait = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            seconds
        };
        let start = Instant::now();

        assert_eq!(join_all([3, 1, 2].into_iter().map(wait)).await, [3, 1, 2]);
        assert_eq!(start.elapsed().as_secs(), 3);
        assert!(join_all([].into_iter().map(wait)).await.is_empty());
    }
}
