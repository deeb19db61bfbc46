//! Places for those who have yet to prove something. Each newcomer gets one: when all are taken,
//! that of the one who has been there longest. So a crowd of those who never finish cannot keep
//! out those who do, unless it comes faster than they need.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::sync::lock;

pub struct NewcomerPermits {
    max: usize,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    last: u64,
    /// By age, the oldest first: since when it is taken, and how its holder loses it.
    by_number: BTreeMap<u64, (Instant, CancellationToken)>,
}

impl NewcomerPermits {
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            taken: Mutex::default(),
        })
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        lock(&self.taken)
    }

    /// How many are taken; never more than `max`.
    pub(crate) fn len(&self) -> usize {
        self.taken().by_number.len()
    }

    /// From when on the next newcomer sends nobody away who has had his place for less than `fair`.
    pub(crate) fn free_at(&self, fair: Duration) -> Instant {
        let taken = self.taken();
        match taken.by_number.first_key_value() {
            Some((_, (since, _))) if taken.by_number.len() >= self.max => *since + fair,
            _ => Instant::now(),
        }
    }

    pub fn take(self: &Arc<Self>) -> NewcomerPermit {
        let lost = CancellationToken::new();
        let mut taken = self.taken();
        if taken.by_number.len() >= self.max
            && let Some((_, (_, oldest))) = taken.by_number.pop_first()
        {
            oldest.cancel();
        }
        taken.last += 1;
        let number = taken.last;
        taken
            .by_number
            .insert(number, (Instant::now(), lost.clone()));
        NewcomerPermit {
            places: self.clone(),
            number,
            lost,
        }
    }
}

/// Free again when it is dropped.
pub struct NewcomerPermit {
    places: Arc<NewcomerPermits>,
    number: u64,
    lost: CancellationToken,
}

impl NewcomerPermit {
    /// The result of `work`, or `None` if a newcomer took the place before.
    pub async fn hold<O>(&self, work: impl Future<Output = O>) -> Option<O> {
        self.lost.run_until_cancelled(work).await
    }
}

impl Drop for NewcomerPermit {
    fn drop(&mut self) {
        self.places.taken().by_number.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test]
    async fn a_newcomer_takes_the_place_of_the_oldest() {
        let places = NewcomerPermits::new(2);
        let (first, second) = (places.take(), places.take());
        assert_eq!(first.hold(ready(1)).await, Some(1));
        let third = places.take();
        assert_eq!(places.len(), 2);
        assert_eq!(first.hold(pending::<()>()).await, None);
        assert_eq!(second.hold(ready(2)).await, Some(2));
        drop((first, third));
        assert_eq!(places.len(), 1);
        let _fourth = places.take();
        assert_eq!(second.hold(ready(2)).await, Some(2));
        drop(second);
        assert_eq!(places.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_place_is_free_when_its_holder_had_it_for_long_enough() {
        let (places, fair) = (NewcomerPermits::new(2), Duration::from_secs(1));
        let began = Instant::now();
        let _first = places.take();
        assert_eq!(places.free_at(fair), began);
        tokio::time::sleep(fair / 2).await;
        let second = places.take();
        assert_eq!(places.free_at(fair), began + fair);
        drop(second);
        assert_eq!(places.free_at(fair), Instant::now());
    }
}
