//! Makes the scripted calls on one node, and checks each result against what the manual promises.

use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::ledger::{ANCHOR, ENTRY_TTL, Ledger, NAME, Validity, config, open_cell, open_map};
use super::script::{Call, Kind, Mix, Store, Work};
use crate::codec::decode_value;
use crate::internal::slots::raw::{RawSlot, RawValue};
use crate::internal::slots::remote::{RemoteReservation, RemoteReserve};
use crate::lease::{Lease, Leases, RemoteHolder};
use crate::map::encode_key;
use crate::simulation::states::{Blames, check_error};
use crate::task::Tasks;
use crate::{Claim, InitError, Network, OnceError, OnceMap, Reserve};

/// For how long after a shutdown has begun running work must be undisturbed: the default grace
/// period, less a margin for the time between a call's result and its check.
const GRACE: Duration = Duration::from_millis(29_900);

/// The TTL of what HTTP clients hold. They do not renew it, nor release it if they are canceled.
const HTTP_TTL: Duration = Duration::from_secs(3);

/// The error with which the work fails if its script says so.
const FAILED: &str = "the work has failed";

type CallResult = Result<(), String>;

fn describe(error: impl Debug) -> String {
    format!("{error:?}")
}

pub(in crate::simulation) struct Caller {
    pub(super) network: Network,
    pub(super) ledger: Arc<Ledger>,
    pub(super) tasks: Tasks,
    leases: Leases,
    /// The permanent and the expiring map.
    maps: [OnceMap<String, u64>; 2],
    pub(super) shutdown_began_at: OnceLock<Instant>,
}

/// What a call's work shares with its episode.
#[derive(Default)]
pub(super) struct Signal {
    pub(super) token: CancellationToken,
    pub(super) waiters: AtomicUsize,
}

/// Where a call is made.
#[derive(Clone, Copy)]
pub(super) struct Site<'a> {
    pub(super) signal: &'a Signal,
    /// Whether that is inside an initializer or an action.
    pub(super) is_nested: bool,
}

impl Caller {
    pub(in crate::simulation) fn new(network: &Network, ledger: &Arc<Ledger>) -> Arc<Self> {
        Arc::new(Self {
            network: network.clone(),
            ledger: ledger.clone(),
            tasks: Tasks::new(network, NAME),
            leases: Leases::new(network, NAME),
            maps: [Store::Map, Store::ExpiringMap].map(|store| open_map(network, store)),
            shutdown_began_at: OnceLock::new(),
        })
    }

    /// Holds this node's anchor lease until the node stops.
    pub(in crate::simulation) async fn hold_anchor(self: Arc<Self>) {
        let name = format!("{ANCHOR} {}", self.network.node_id());
        let _ = (self.leases.lead(name, |_| std::future::pending::<()>())).await;
    }

    /// Makes calls at a low rate until the run ends or the node stops.
    pub(in crate::simulation) async fn run(self: Arc<Self>, mix: Mix, mut rng: StdRng) {
        let signal = &Signal::default();
        while !self.ledger.records().is_stopped && !self.network.stop_token().is_cancelled() {
            sleep(Duration::from_millis(rng.random_range(0..1_500))).await;
            let epoch = self.ledger.records().last_value / 16;
            let is_nested = false;
            let call = mix.call(&mut rng, epoch);
            let _ = self.call(&call, Site { signal, is_nested }).await;
        }
    }

    /// Returns whether neither a fault nor the end of a grace period excuses a loss.
    pub(super) fn is_undisturbed(&self) -> bool {
        let began_at = self.shutdown_began_at.get();
        self.ledger.is_calm && began_at.is_none_or(|at| at.elapsed() < GRACE)
    }

    /// Makes a call and checks its result.
    pub(super) fn call<'a>(
        self: &'a Arc<Self>,
        call: &'a Call,
        site: Site<'a>,
    ) -> BoxFuture<'a, CallResult> {
        Box::pin(async move {
            self.ledger.records().entries_max += call.kind.entries_max();
            self.ledger.count(if site.is_nested {
                "nested calls"
            } else {
                "mixed calls"
            });
            let cancel_after = call.cancel_after.unwrap_or(Duration::MAX);
            let result = timeout(cancel_after, self.execute(call, site)).await;
            match &result {
                Ok(Err(error)) if self.must_succeed(call, site) => {
                    self.ledger
                        .report("a call has failed", (call, site.is_nested, error));
                }
                Ok(_) => {}
                Err(_) => self.ledger.count("mixed calls canceled"),
            }
            if result.is_err() || call.fails {
                self.check_free(call).await;
            }
            result.unwrap_or(Ok(()))
        })
    }

    fn must_succeed(&self, call: &Call, site: Site<'_>) -> bool {
        if !site.is_nested {
            let is_running = self.shutdown_began_at.get().is_none();
            return self.ledger.is_calm && is_running && call.kind.keeps_waiting();
        }
        let has_no_timeout = matches!(call.kind, Kind::Claim | Kind::TryLock);
        self.is_undisturbed() && (call.kind.keeps_waiting() || has_no_timeout)
    }

    /// Checks that a retry finds a key free after its only caller has failed or was canceled.
    async fn check_free(&self, call: &Call) {
        // A call that was canceled in its commit legitimately keeps the key.
        let may_commit = call.cancel_after.is_some() && !call.fails;
        if call.is_shared || may_commit || !call.kind.is_reservation() || !self.ledger.is_calm {
            return;
        }
        self.ledger.records().entries_max += Kind::TryReserve.entries_max();
        self.ledger.count("retries after a failure");
        if let Ok(None) = self.reserve(call, false).await {
            self.ledger.report("a free key is in progress", call);
        }
    }

    async fn execute(self: &Arc<Self>, call: &Call, site: Site<'_>) -> CallResult {
        match call.kind {
            Kind::Claim => self.claim(call).await,
            Kind::Init | Kind::Exclusive => self.init(call, site).await,
            Kind::Reserve | Kind::TryReserve => self.reserve_and_commit(call, site).await,
            Kind::Lock | Kind::TryLock => self.lock(call, site).await,
            Kind::Task => self.run_task(call, site).await,
            Kind::HttpClaim => self.claim_raw(call, None).await,
            Kind::HttpReserve => self.reserve_remotely(call, site).await,
            Kind::HttpLock => self.lock_remotely(call, site).await,
        }
    }

    /// Does a call's work and its nested call, and returns a new value.
    async fn work(self: &Arc<Self>, call: &Call, site: Site<'_>) -> Result<u64, &'static str> {
        match call.work {
            Work::Sleep(duration) => sleep(duration).await,
            Work::UntilSignal => {
                site.signal.waiters.fetch_add(1, Ordering::Relaxed);
                site.signal.token.cancelled().await;
            }
        }
        if let Some(nested) = &call.nested {
            let is_nested = site.is_nested || call.kind.runs_a_closure();
            let _ = self.call(nested, Site { is_nested, ..site }).await;
        }
        self.record_work();
        if call.fails {
            Err(FAILED)
        } else {
            Ok(self.next_value())
        }
    }

    /// Does the work as the only holder of the call's key.
    async fn work_exclusively(
        self: &Arc<Self>,
        call: &Call,
        site: Site<'_>,
        validity: Arc<Validity>,
    ) -> Result<u64, &'static str> {
        let is_lock = matches!(call.kind, Kind::Lock | Kind::TryLock | Kind::HttpLock);
        let store = (!is_lock).then_some(call.store);
        self.ledger.hold(describe((store, &call.key)), &validity);
        let result = self.work(call, site).await;
        // A shutdown does not wait for a lock unless begun work holds it.
        let is_running = self.shutdown_began_at.get().is_none();
        let is_protected = match call.kind {
            Kind::HttpLock | Kind::HttpReserve => false,
            _ => is_running || site.is_nested || !is_lock,
        };
        if !validity() && is_protected && self.is_undisturbed() {
            self.ledger
                .report("running work has lost what it holds", call);
        }
        result
    }

    /// Notes that an initializer or an action is running, which it should no longer be after the
    /// grace period. A shutdown then leaves this node's tasks and leases to their timeouts.
    pub(super) fn record_work(&self) {
        if !self.is_undisturbed() {
            self.ledger.records().may_need_timeouts = true;
        }
    }

    /// Checks a call's error against the node's state, and describes it.
    fn failure(&self, error: impl Blames) -> String {
        check_error(&self.network, &error);
        describe(error)
    }

    fn next_value(&self) -> u64 {
        let mut records = self.ledger.records();
        records.last_value += 1;
        records.last_value
    }

    fn observe(&self, call: &Call, value: u64) {
        self.ledger.observe((call.store, call.key.clone()), value);
    }

    /// Records that the node now owes the cluster a value for the call's key.
    fn record_computed(&self, call: &Call) {
        if self.shutdown_began_at.get().is_some() {
            self.ledger.count("values computed during a shutdown");
        }
        if self.is_undisturbed() {
            let slot = (call.store, call.key.clone());
            self.ledger.records().computed.insert(slot);
        }
    }

    fn map(&self, call: &Call) -> Option<&OnceMap<String, u64>> {
        match call.store {
            Store::Cell => None,
            Store::Map => Some(&self.maps[0]),
            Store::ExpiringMap => Some(&self.maps[1]),
        }
    }

    async fn claim(&self, call: &Call) -> CallResult {
        let value = self.next_value();
        let claim = match self.map(call) {
            Some(map) => map.claim(call.key.clone(), value).await,
            None => open_cell(&self.network, &call.key).claim(value).await,
        };
        match claim.map_err(|error| self.failure(error))? {
            Claim::Won(_) => self.observe(call, value),
            Claim::Lost { winner, .. } => self.observe(call, winner),
        }
        Ok(())
    }

    async fn init(self: &Arc<Self>, call: &Call, site: Site<'_>) -> CallResult {
        let init = || async {
            let this = self.clone();
            let validity = Arc::new(move || this.is_undisturbed());
            let value = self.work_exclusively(call, site, validity).await?;
            self.record_computed(call);
            Ok::<_, &str>(value)
        };
        let cell = || open_cell(&self.network, &call.key);
        let result = match (self.map(call), call.kind) {
            (Some(map), Kind::Init) => map.get_or_try_init(call.key.clone(), init).await,
            (Some(map), _) => map.get_or_try_init_exclusive(call.key.clone(), init).await,
            (None, Kind::Init) => cell().get_or_try_init(init).await.copied(),
            (None, _) => cell().get_or_try_init_exclusive(init).await.copied(),
        };
        match result {
            Ok(value) => self.observe(call, value),
            Err(InitError::Init(_)) => {}
            Err(error) => return Err(self.failure(error)),
        }
        Ok(())
    }

    async fn reserve(
        &self,
        call: &Call,
        should_wait: bool,
    ) -> Result<Option<Reserve<u64>>, OnceError> {
        let cell = || open_cell(&self.network, &call.key);
        match (self.map(call), should_wait) {
            (Some(map), true) => map.reserve(call.key.clone()).await.map(Some),
            (Some(map), false) => map.try_reserve(call.key.clone()).await,
            (None, true) => cell().reserve().await.map(Some),
            (None, false) => cell().try_reserve().await,
        }
    }

    async fn reserve_and_commit(self: &Arc<Self>, call: &Call, site: Site<'_>) -> CallResult {
        let reserved = self.reserve(call, call.kind == Kind::Reserve).await;
        let reservation = match reserved.map_err(|error| self.failure(error))? {
            Some(Reserve::Granted(reservation)) => Arc::new(reservation),
            Some(Reserve::Decided(value)) => {
                self.observe(call, value);
                return Ok(());
            }
            None => return Ok(()),
        };
        let weak = Arc::downgrade(&reservation);
        let is_held = move || {
            weak.upgrade()
                .is_some_and(|it| it.lost().now_or_never().is_none())
        };
        let result = self.work_exclusively(call, site, Arc::new(is_held)).await;
        if let (Ok(value), Some(reservation)) = (result, Arc::into_inner(reservation)) {
            self.record_computed(call);
            self.observe(
                call,
                reservation
                    .commit(value)
                    .await
                    .map_err(|error| self.failure(error))?,
            );
        }
        Ok(())
    }

    async fn lock(self: &Arc<Self>, call: &Call, site: Site<'_>) -> CallResult {
        let acquired = match call.kind {
            Kind::Lock => self.leases.acquire(&call.key).await.map(Some),
            _ => self.leases.try_acquire(&call.key).await,
        };
        let Some(lease) = acquired.map_err(|error| self.failure(error))?.map(Arc::new) else {
            return Ok(());
        };
        let weak = Arc::downgrade(&lease);
        let is_held = move || weak.upgrade().as_deref().is_some_and(Lease::is_held);
        let in_use = LockInUse(self);
        let result = self.work_exclusively(call, site, Arc::new(is_held)).await;
        drop(in_use);
        match Arc::into_inner(lease).filter(|_| result.is_ok()) {
            Some(lease) => lease.release().await.map_err(|error| self.failure(error)),
            None => Ok(()),
        }
    }

    async fn run_task(self: &Arc<Self>, call: &Call, site: Site<'_>) -> CallResult {
        let action = |_| async {
            let is_first = self.ledger.records().started_tasks.insert(call.key.clone());
            if !is_first {
                self.ledger.report("an action has started twice", call);
            }
            self.work(call, site).await
        };
        let ran = self.tasks.task(&*call.key).run(action).await;
        ran.map(drop).map_err(|error| self.failure(error))
    }

    fn raw_slot(&self, call: &Call) -> RawSlot {
        let (network, key) = (&self.network, encode_key(&call.key).expect("a short key"));
        match call.store {
            Store::Cell => RawSlot::cell(network, (&call.key).into(), "u64"),
            Store::Map => RawSlot::map_key(network, NAME.into(), "u64", key),
            Store::ExpiringMap => {
                RawSlot::expiring_key(network, NAME.into(), "u64", key).ttl(ENTRY_TTL)
            }
        }
    }

    fn observe_raw(&self, call: &Call, value: &RawValue) {
        self.observe(call, decode_value(value.encoded()).expect("a number"));
    }

    async fn claim_raw(&self, call: &Call, client_id: Option<&str>) -> CallResult {
        let encoded = config().encode(&self.next_value()).expect("a small value");
        let claim = self.raw_slot(call).claim(&encoded, client_id).await;
        self.observe_raw(call, &claim.map_err(|error| self.failure(error))?.winner);
        Ok(())
    }

    async fn reserve_remotely(self: &Arc<Self>, call: &Call, site: Site<'_>) -> CallResult {
        let (slot, id) = (self.raw_slot(call), self.next_value().to_string());
        let (reservation, validity) = (RemoteReservation::new(&slot, &id), http_validity());
        match reservation
            .try_reserve(HTTP_TTL)
            .await
            .map_err(|error| self.failure(error))?
        {
            RemoteReserve::Decided(value) => self.observe_raw(call, &value),
            RemoteReserve::Held(_) => {}
            RemoteReserve::Granted(token) => {
                if self.work_exclusively(call, site, validity).await.is_err() {
                    return reservation
                        .release()
                        .await
                        .map_err(|error| self.failure(error));
                }
                self.claim_raw(call, Some(&id)).await?;
                reservation.finish(token);
            }
        }
        Ok(())
    }

    async fn lock_remotely(self: &Arc<Self>, call: &Call, site: Site<'_>) -> CallResult {
        let holder = RemoteHolder::new(&self.leases.ttl(HTTP_TTL), &self.next_value().to_string());
        let validity = http_validity();
        let lease = holder.hold(&call.key).await;
        let lease = lease.map_err(|error| self.failure(error))?;
        if let Some(held) = lease.holder.filter(|_| lease.is_mine) {
            let _ = self.work_exclusively(call, site, validity).await;
            holder
                .release_token(&call.key, held.token)
                .await
                .map_err(|error| self.failure(error))?;
        }
        Ok(())
    }
}

/// Notes a lock that is still in use when a shutdown frees leases, and is therefore left to expire.
struct LockInUse<'a>(&'a Caller);

impl Drop for LockInUse<'_> {
    fn drop(&mut self) {
        let state = self.0.network.state_cell().get();
        if state.is_freeing_leases() || state.has_drained() {
            self.0.ledger.records().may_need_timeouts = true;
        }
    }
}

/// Returns the validity of what an HTTP client requests now.
fn http_validity() -> Arc<Validity> {
    let until = Instant::now() + HTTP_TTL * 4 / 5;
    Arc::new(move || Instant::now() < until)
}
