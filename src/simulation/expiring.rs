//! The expiring map workload: clients claim a few keys with different TTLs, read them and wait for
//! them. The keys in use change over time, so that old ones lose their tombstones too.
//!
//! The network duplicates a request only within its delay, and never on a stream, so clients also
//! send late copies of claims that have returned.
//!
//! `testing::expiring` checks the history against true simulated time. No entry may end early if at
//! most one of several voters has a skewed clock, and a late copy must never win.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::client::{SharedState, lock_state};
use super::records::ReturnedClaim;
use super::states::{Blames, checked};
use crate::codec::decode_value;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::expiring::{
    ExpiringClaim, ExpiringCommand, ExpiringStep, TimeBounds,
};
use crate::engine::state_machine::{Op, Record, SlotKey, WatchKey};
use crate::id::GroupId;
use crate::once::expiring::ExpiringSlots;
use crate::subscription::Subscription;
use crate::testing::expiring::{Request, Response};
use crate::{Claim, MapKey, Network, OnceConfig, OnceError, OnceMap, Version};

/// The shortest TTL is below the duration of many calls.
pub(super) const TTLS_MS: [u64; 4] = [50, 400, 1_500, 4_000];

/// How often a new key comes into use, in milliseconds.
const KEY_INTERVAL_MS: u64 = 6_000;

/// The maximum number of attempts for a claim whose outcome is indeterminate.
const CLAIMS_MAX: u32 = 4;

/// How long a client waits in a call that has no timeout of its own.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);

fn config() -> OnceConfig {
    OnceConfig::new().type_name("u64")
}

fn slot(key: u32) -> SlotKey {
    let mut slot = SlotKey::new();
    MapKey::encode(&key, &mut slot);
    slot
}

fn to_response(record: &Record) -> Response {
    Response::Entry {
        version: record.version.as_u64(),
        value: decode_value(&record.proposal.value).expect("all values are numbers"),
    }
}

/// A handle on the map that records its calls in the history.
pub(super) struct ExpiringHandle {
    id: u32,
    state: SharedState,
    started_at: Instant,
    map: OnceMap<u32, u64>,
    ttl_ms: u64,
    subscription: Arc<Subscription>,
    /// What `map` reads through. Unlike `map`, it returns the version of an entry.
    slots: ExpiringSlots,
}

impl ExpiringHandle {
    /// Opens a handle. `started_at` is the start of the run.
    pub(super) fn open(
        state: &SharedState,
        network: &Network,
        started_at: Instant,
        ttl_ms: u64,
    ) -> Self {
        let ttl = Duration::from_millis(ttl_ms);
        let map = OnceMap::<u32, u64>::expiring_with_config(network, "expiring", ttl, config());
        let key = WatchKey::for_group(map.group_id());
        let subscription = Arc::new(Subscription::new(network, key));
        let id = lock_state(state).next_client();
        Self {
            id,
            state: state.clone(),
            started_at,
            map,
            ttl_ms,
            slots: ExpiringSlots::new(subscription.clone(), ttl),
            subscription,
        }
    }

    pub(super) fn group(&self) -> GroupId {
        self.map.group_id()
    }

    fn version(&self) -> Version {
        self.subscription.view().cached_version()
    }

    fn now_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    fn begin(&self, key: u32, request: Request) -> usize {
        let history = &mut lock_state(&self.state).expiring.history;
        history.invoke(self.now_ms(), self.id, key, request)
    }

    fn end(&self, call: usize, response: Response) {
        let history = &mut lock_state(&self.state).expiring.history;
        history.finish(self.now_ms(), call, response);
    }

    fn checked<T, E: Blames>(&self, result: Result<T, E>) -> Result<T, E> {
        checked(self.subscription.network(), result)
    }

    fn count(&self, label: &'static str) {
        let counts = &mut lock_state(&self.state).expiring.counts;
        *counts.entry(label).or_default() += 1;
    }

    /// Claims a key with a new value. Returns whether one of the `attempts` got a result.
    pub(super) async fn claim(&self, key: u32, attempts: u32) -> bool {
        let value = lock_state(&self.state).next_value();
        let ttl_ms = self.ttl_ms;
        let call = self.begin(key, Request::Claim { value, ttl_ms });
        for attempt in 0..attempts {
            let seen = self.version();
            let last = lock_state(&self.state).expiring.last_claim(key);
            let claimed = self.map.claim(key, value).await;
            let (version, winner, read_version) = match self.checked(claimed) {
                Ok(Claim::Won(version)) => (version, value, Version::new(version.as_u64() - 1)),
                Ok(Claim::Lost {
                    winner, version, ..
                }) => {
                    assert_ne!(winner, value, "a claim has lost to itself");
                    (version, winner, version.max(seen))
                }
                Err(error) if error.is_retryable() => continue,
                Err(OnceError::Refused(_) | OnceError::NetworkDown) => break,
                Err(error) => panic!("a claim of an expiring key: {error}"),
            };
            if attempt > 0 {
                self.count("expiring claims retried");
            } else if winner == value && last.is_some_and(|last| seen <= last.read_version) {
                self.count("stale claims repeated");
            }
            let response = Response::Entry {
                version: version.as_u64(),
                value: winner,
            };
            self.end(call, response);
            lock_state(&self.state).expiring.claims.push(ReturnedClaim {
                key,
                value,
                ttl_ms,
                read_version,
            });
            return true;
        }
        false
    }

    /// Commits another copy of a claim. Returns whether it was committed.
    pub(super) async fn send_late_copy(&self, claim: ReturnedClaim) -> bool {
        let call = self.begin(claim.key, Request::LateCopy);
        let value = config().encode(&claim.value).expect("a number is small");
        // The proposal ID differs from the original's, but the state machine does not compare IDs.
        let step = ExpiringStep::Claim(ExpiringClaim {
            slot: slot(claim.key),
            proposal: self.subscription.proposal(value),
            ttl_ms: claim.ttl_ms,
            read_version: claim.read_version,
        });
        let now = TimeBounds::default();
        let op = Op::Expiring(ExpiringCommand { now, step });
        let Ok(reply) = self.subscription.propose(op).await else {
            return false;
        };
        self.subscription.observe_version(reply.version, None);
        match reply.record {
            Some(record) => self.end(call, to_response(&record)),
            None => self.count("late copies rejected"),
        }
        true
    }

    async fn init_exclusive(&self, key: u32) {
        let value = lock_state(&self.state).next_value();
        let ttl_ms = self.ttl_ms;
        let call = self.begin(key, Request::Init { value, ttl_ms });
        let init = self.map.get_or_init_exclusive(key, || async move { value });
        let initialized = timeout(WAIT_TIMEOUT, init).await;
        match initialized.map(|result| self.checked(result)) {
            Ok(Ok(winner)) => {
                if winner == value {
                    self.count("expiring keys initialized");
                }
                let response = Response::Value {
                    version_max: self.version().as_u64(),
                    value: winner,
                };
                self.end(call, response);
            }
            Ok(Err(OnceError::Refused(_) | OnceError::Interrupted | OnceError::NetworkDown))
            | Err(_) => {}
            Ok(Err(error)) => panic!("an exclusive initializer: {error}"),
        }
    }

    async fn read(&self, key: u32, request: Request) {
        let call = self.begin(key, request);
        let as_of = match request {
            Request::ReadLinearizable { .. } => AsOf::Now,
            _ => AsOf::AtLeast(self.version()),
        };
        if let Ok(record) = self.slots.read(slot(key), as_of).await {
            self.end(
                call,
                record.as_deref().map_or(Response::Absent, to_response),
            );
        }
    }

    async fn wait(&self, key: u32, request: Request) {
        let call = self.begin(key, request);
        let watch_key = WatchKey::new(self.group(), slot(key));
        let subscription = Subscription::new(self.subscription.network(), watch_key);
        if let Ok(Ok(record)) = timeout(WAIT_TIMEOUT, self.slots.wait(&subscription)).await {
            self.end(call, to_response(&record));
            self.count("expiring waits ended");
        }
    }

    /// Makes one random call. An observer's clock may be wrong at any time.
    async fn call(&self, rng: &mut StdRng, is_observer: bool) {
        let oldest = (self.now_ms() / KEY_INTERVAL_MS) as u32;
        let first = if rng.random_bool(0.9) { oldest } else { 0 };
        let key = rng.random_range(first..oldest + 2);
        let has_correct_clock = !is_observer;
        match rng.random_range(0..16) {
            0..6 => _ = self.claim(key, rng.random_range(1..=CLAIMS_MAX)).await,
            6 => {
                let cancel_after = Duration::from_millis(rng.random_range(0..100));
                let _ = timeout(cancel_after, self.claim(key, 1)).await;
            }
            7..9 => {
                let last = lock_state(&self.state).expiring.last_claim(key);
                if let Some(claim) = last {
                    self.send_late_copy(claim).await;
                }
            }
            9 => self.init_exclusive(key).await,
            10 => self.wait(key, Request::Read { has_correct_clock }).await,
            11..14 => self.read(key, Request::Read { has_correct_clock }).await,
            _ => {
                let request = Request::ReadLinearizable { has_correct_clock };
                self.read(key, request).await;
            }
        }
    }
}

pub(super) struct ExpiringClient {
    pub(super) state: SharedState,
    pub(super) network: Network,
    pub(super) rng: StdRng,
    pub(super) started_at: Instant,
    pub(super) think_ms: u64,
    pub(super) is_observer: bool,
}

impl ExpiringClient {
    /// Issues calls until the run ends or the process dies.
    pub(super) async fn run(mut self) {
        loop {
            let ttl_ms = TTLS_MS[self.rng.random_range(0..TTLS_MS.len())];
            let handle = ExpiringHandle::open(&self.state, &self.network, self.started_at, ttl_ms);
            for _ in 0..self.rng.random_range(1..12) {
                let ms = self.rng.random_range(1..=self.think_ms);
                sleep(Duration::from_millis(ms)).await;
                if lock_state(&self.state).stopped {
                    return;
                }
                handle.call(&mut self.rng, self.is_observer).await;
            }
        }
    }
}
