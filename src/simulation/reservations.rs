//! The reservation workload: clients reserve a few cells and keys, hold them for a while, and then
//! commit or drop them. Under any faults, no two reservations of a key overlap unless one is lost,
//! fencing tokens increase, and a permanent key is never granted after its value was returned.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::client::{SharedState, lock_state};
use super::records::{ReservedKey, ReservedKind};
use super::states::checked;
use crate::{CommitError, Network, Once, OnceError, OnceMap, Reservation, Reserve};

/// How often a new key comes into use, in seconds. It exceeds a reservation's TTL, so that clients
/// still request a key when its holder's lease expires.
const KEY_INTERVAL_S: u64 = 40;

/// The TTLs of expiring entries: one ends before a finished lease is released, and one after.
const TTLS: [Duration; 2] = [Duration::from_millis(300), Duration::from_secs(3)];

const LONG_WORK: Duration = Duration::from_secs(25);

/// How long a client waits for its commit, which then continues in the background.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct ReservingClient {
    pub(super) state: SharedState,
    pub(super) incarnation: u64,
    pub(super) network: Network,
    pub(super) rng: StdRng,
    pub(super) started_at: Instant,
}

impl ReservingClient {
    /// Issues calls until the run ends or the process dies.
    pub(super) async fn run(mut self) {
        while !lock_state(&self.state).stopped {
            sleep(Duration::from_millis(self.rng.random_range(1..1_500))).await;
            let kind = ReservedKind::ALL[self.rng.random_range(0..ReservedKind::ALL.len())];
            let key = (kind, self.started_at.elapsed().as_secs() / KEY_INTERVAL_S);
            let was_decided = (lock_state(&self.state).reservations.values).contains_key(&key);
            // Short timeouts cancel a call in the middle of its requests.
            let wait_ms = self.rng.random_range(0..8_000) >> self.rng.random_range(0..10);
            let reserved = timeout(Duration::from_millis(wait_ms), self.reserve(key)).await;
            match reserved.map(|result| checked(&self.network, result)) {
                Ok(Ok(Some(Reserve::Decided(value)))) => self.observe(key, value),
                Ok(Ok(Some(Reserve::Granted(_)))) if was_decided => {
                    self.report(format!("{key:?} was granted after its decision"));
                }
                Ok(Ok(Some(Reserve::Granted(reservation)))) => self.hold(key, reservation).await,
                Ok(Ok(None)) => self.count("reservations refused"),
                Ok(Err(OnceError::NetworkDown)) => return,
                Ok(Err(OnceError::DiskFull)) => self.count("reservations refused by full disks"),
                Ok(Err(OnceError::Offline(_) | OnceError::Overloaded | OnceError::Refused(_))) => {}
                Ok(Err(error)) => panic!("a reservation: {error}"),
                Err(_) => self.count("reservations canceled"),
            }
        }
    }

    async fn reserve(&mut self, key: ReservedKey) -> Result<Option<Reserve<u64>>, OnceError> {
        let (kind, number) = key;
        let should_wait = self.rng.random_bool(0.5);
        let map: OnceMap<u64, u64> = match kind {
            ReservedKind::Cell => {
                let cell = Once::writer(&self.network, format!("reserved {number}"));
                if should_wait {
                    return cell.reserve().await.map(Some);
                }
                return cell.try_reserve().await;
            }
            ReservedKind::Map => OnceMap::writer(&self.network, "reserved"),
            ReservedKind::ExpiringMap => {
                let ttl = TTLS[self.rng.random_range(0..TTLS.len())];
                OnceMap::expiring(&self.network, "reserved entries", ttl)
            }
        };
        if should_wait {
            map.reserve(number).await.map(Some)
        } else {
            map.try_reserve(number).await
        }
    }

    /// Checks a new reservation against the others of its key, works, and ends it.
    async fn hold(&mut self, key: ReservedKey, reservation: Reservation<u64>) {
        self.count("reservations granted");
        let reservation = Arc::new(reservation);
        self.check_grant(key, &reservation);
        // Some work outlasts the TTL, and continues although its reservation is lost.
        if self.rng.random_bool(0.25) {
            let ends_at = Instant::now() + LONG_WORK;
            while Instant::now() < ends_at && !lock_state(&self.state).stopped {
                sleep(Duration::from_secs(1)).await;
            }
        }
        sleep(Duration::from_millis(self.rng.random_range(0..300))).await;
        let reservation = Arc::into_inner(reservation).expect("the other references are weak");
        if self.rng.random_bool(0.7) {
            return;
        }
        let value = lock_state(&self.state).next_value();
        let committed = timeout(COMMIT_TIMEOUT, reservation.commit(value)).await;
        match committed.map(|result| checked(&self.network, result)) {
            Ok(Ok(winner)) => {
                self.count("reservations committed");
                self.observe(key, winner);
            }
            Ok(Err(CommitError::Once(OnceError::Refused(_) | OnceError::NetworkDown))) | Err(_) => {
            }
            Ok(Err(error)) => panic!("a commit: {error}"),
        }
    }

    fn check_grant(&self, key: ReservedKey, reservation: &Arc<Reservation<u64>>) {
        let (incarnation, token) = (self.incarnation, reservation.token());
        let mut guard = lock_state(&self.state);
        let shared = &mut *guard;
        let holders = shared.reservations.holders.entry(key).or_default();
        holders.retain(|(_, other)| other.strong_count() > 0);
        let overtaken = (shared.reservations.counts).entry("reservations overtaken");
        *overtaken.or_default() += holders.len() as u64;
        holders.retain(|(_, other)| other.upgrade().is_some_and(|other| !is_lost(&other)));
        let overlap = holders.first().map(|(other, _)| {
            format!("{key:?} is reserved by incarnations {incarnation} and {other}")
        });
        holders.push((incarnation, Arc::downgrade(reservation)));
        shared.violations.extend(overlap);
        let regression = shared.leases.check_token(&format!("of {key:?}"), token);
        shared.violations.extend(regression);
    }

    /// Checks that all callers get the same value for a permanent key.
    fn observe(&self, key: ReservedKey, value: u64) {
        if key.0 == ReservedKind::ExpiringMap {
            return;
        }
        let earlier = (lock_state(&self.state).reservations.values).insert(key, value);
        if let Some(other) = earlier.filter(|other| *other != value) {
            self.report(format!("{key:?} has the values {other} and {value}"));
        }
    }

    fn count(&self, label: &'static str) {
        let mut shared = lock_state(&self.state);
        *shared.reservations.counts.entry(label).or_default() += 1;
    }

    fn report(&self, violation: String) {
        lock_state(&self.state).violations.push(violation);
    }
}

fn is_lost(reservation: &Reservation<u64>) -> bool {
    reservation.lost().now_or_never().is_some()
}
