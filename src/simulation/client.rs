//! The cell workload: clients open and drop handles, write, claim, read, wait, and cancel calls
//! midway. Every call is recorded in the history.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::handle::{Handle, is_slot, open};
use super::records::{ExpiringRecords, HeldLeases, Reservations, StartedTask, StreamProgress};
use super::states::checked;
use crate::engine::node_state::MaybeOffline;
use crate::sync::lock;
use crate::testing::{Call, History, OpId, Outcome};
use crate::{Claim, Error, Network, OnceError, Pending};

/// The maximum number of attempts for a claim whose outcome is indeterminate.
const CLAIMS_MAX: u32 = 4;

/// How often `run_watcher` checks for new cells, in milliseconds.
const WATCH_INTERVAL_MS: u64 = 200;

/// How long a client waits for a value, in milliseconds.
const WAIT_TIMEOUT_MS: u64 = 8_000;

/// The state shared by all workloads of a run.
#[derive(Default)]
pub(super) struct WorkloadState {
    pub(super) history: History,
    /// The last proposed value. Each value is proposed only once.
    last_value: u64,
    /// The number of handles opened so far.
    pub(super) opened: u32,
    /// The number of cells currently in use.
    pub(super) cells: u32,
    /// Whether workloads should stop starting new operations.
    pub(super) stopped: bool,
    pub(super) canceled_calls: u64,
    /// Handles that stay open for the lifetime of their process, by incarnation and cell.
    pub(super) watched: BTreeMap<(u64, u32), Handle>,
    /// What each incarnation's change stream has seen, if it has one.
    pub(super) streams: BTreeMap<u64, StreamProgress>,
    /// The tasks that were started, by number.
    pub(super) started: BTreeMap<u32, StartedTask>,
    pub(super) leases: HeldLeases,
    pub(super) expiring: ExpiringRecords,
    pub(super) reservations: Reservations,
    #[cfg(feature = "jobs")]
    pub(super) ticks: super::records::Ticks,
    /// Invariant violations that the workloads detected.
    pub(super) violations: Vec<String>,
}

impl WorkloadState {
    /// Allocates a client ID. Each handle is a separate client in the history, because one handle
    /// need not know what another has seen.
    pub(super) fn next_client(&mut self) -> u32 {
        self.opened += 1;
        self.opened
    }

    pub(super) fn next_value(&mut self) -> u64 {
        self.last_value += 1;
        self.last_value
    }
}

pub(super) type SharedState = Arc<Mutex<WorkloadState>>;

pub(super) fn lock_state(state: &SharedState) -> MutexGuard<'_, WorkloadState> {
    lock(state)
}

/// Opens a handle on about half of the cells and keeps it open, like an application that waits for
/// a value.
pub(super) async fn run_watcher(
    state: SharedState,
    incarnation: u64,
    network: Network,
    mut rng: StdRng,
) {
    let mut next = 0;
    while !lock_state(&state).stopped {
        let cells = lock_state(&state).cells;
        for cell in next..cells {
            if rng.random_bool(0.5) && !is_slot(cell) {
                let handle = open(&network, cell);
                lock_state(&state)
                    .watched
                    .insert((incarnation, cell), handle);
            }
        }
        next = cells;
        tokio::time::sleep(Duration::from_millis(WATCH_INTERVAL_MS)).await;
    }
}

pub(super) struct Client {
    /// The current handle's client ID in the history.
    id: u32,
    state: SharedState,
    network: Network,
    rng: StdRng,
    think_ms: u64,
}

impl Client {
    pub(super) fn new(state: &SharedState, network: Network, rng: StdRng, think_ms: u64) -> Self {
        Self {
            id: 0,
            state: state.clone(),
            network,
            rng,
            think_ms,
        }
    }

    /// Issues calls until the run ends or the process dies.
    pub(super) async fn run(mut self) {
        while !lock_state(&self.state).stopped {
            let cell = self.pick();
            let handle = open(&self.network, cell);
            self.id = lock_state(&self.state).next_client();
            for _ in 0..self.rng.random_range(1..6) {
                self.think().await;
                if lock_state(&self.state).stopped {
                    break;
                }
                self.call(&handle, cell).await;
            }
            self.read_cached(&handle, cell).await;
        }
    }

    /// Picks a cell, usually one of the newest.
    fn pick(&mut self) -> u32 {
        let cells = lock_state(&self.state).cells.max(1);
        let newest = cells.saturating_sub(3);
        if self.rng.random_bool(0.7) {
            self.rng.random_range(newest..cells)
        } else {
            self.rng.random_range(0..cells)
        }
    }

    async fn think(&mut self) {
        let ms = self.rng.random_range(0..=self.think_ms);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    async fn read_cached(&self, handle: &Handle, cell: u32) {
        let op = self.begin(cell, Call::Read);
        let outcome = read_outcome(&self.network, handle, handle.read().await);
        self.end(op, outcome);
    }

    fn next_value(&self) -> u64 {
        lock_state(&self.state).next_value()
    }

    fn begin(&self, cell: u32, call: Call) -> OpId {
        lock_state(&self.state).history.invoke(self.id, cell, call)
    }

    fn end(&self, op: OpId, outcome: Outcome) {
        lock_state(&self.state).history.finish(op, outcome);
    }

    async fn call(&mut self, handle: &Handle, cell: u32) {
        let call = match self.rng.random_range(0..12) {
            0..3 => Call::Write(self.next_value()),
            3..6 => Call::Claim(self.next_value()),
            6 => Call::GetOrInit(self.next_value()),
            7..9 => Call::ReadLinearizable,
            9 => Call::Wait,
            _ => return self.read_cached(handle, cell).await,
        };
        let op = self.begin(cell, call);
        let cancel_after = if self.rng.random_bool(0.15) {
            Some(Duration::from_millis(self.rng.random_range(0..200)))
        } else {
            None
        };
        let execution = execute(
            &self.network,
            handle,
            call,
            self.rng.random_range(1..=CLAIMS_MAX),
        );
        let outcome = match cancel_after {
            Some(cancel_after) => timeout(cancel_after, execution).await.unwrap_or_else(|_| {
                lock_state(&self.state).canceled_calls += 1;
                Outcome::Unclear
            }),
            None => execution.await,
        };
        self.end(op, outcome);
    }
}

async fn execute(network: &Network, handle: &Handle, call: Call, claims: u32) -> Outcome {
    match call {
        Call::Write(value) => match checked(network, handle.write(value).await) {
            Ok(version) => Outcome::Acknowledged { version },
            Err(Error::Offline(_) | Error::Refused(..) | Error::NetworkDown) => Outcome::Unclear,
            Err(error) => panic!("a write: {error}"),
        },
        Call::Claim(value) if value % 2 == 0 => {
            claim_impatiently(network, handle, value, claims).await
        }
        Call::Claim(value) => {
            for _ in 0..claims {
                match checked(network, handle.claim(value).await) {
                    Ok(claim) => return claim_outcome(claim),
                    Err(error) if is_unconfirmed(&error) => {}
                    Err(error) => panic!("a claim: {error}"),
                }
            }
            Outcome::Unclear
        }
        Call::GetOrInit(value) => match checked(network, handle.get_or_init(value).await) {
            Ok(value) => handle.observation(Some(value)),
            Err(error) if is_unconfirmed(&error) => Outcome::Unclear,
            Err(OnceError::Interrupted) => Outcome::Unclear,
            Err(error) => panic!("get_or_init: {error}"),
        },
        Call::Read => read_outcome(network, handle, handle.read().await),
        Call::ReadLinearizable => read_outcome(network, handle, handle.read_linearizable().await),
        Call::Wait => {
            let waited = timeout(Duration::from_millis(WAIT_TIMEOUT_MS), handle.wait()).await;
            match waited.map(|result| checked(network, result)) {
                Ok(Ok(value)) => handle.observation(Some(value)),
                Ok(Err(OnceError::NetworkDown | OnceError::Refused(_))) | Err(_) => {
                    Outcome::Unclear
                }
                Ok(Err(error)) => panic!("a wait: {error}"),
            }
        }
    }
}

/// Returns whether a fault of the simulation can make a call end with `error`.
pub(super) fn is_unconfirmed(error: &OnceError) -> bool {
    error.is_offline() || matches!(error, OnceError::Refused(_) | OnceError::NetworkDown)
}

/// Cancels and repeats a claim, for half of the values with a `Pending`. Its timeout starts below a
/// round trip, and grows past any other.
async fn claim_impatiently(network: &Network, handle: &Handle, value: u64, claims: u32) -> Outcome {
    let mut pending = Pending::from(value);
    for attempt in 0..=claims {
        let call_timeout = Duration::from_millis((1 + value % 7) << (3 * attempt));
        let claimed = if value.is_multiple_of(4) {
            timeout(call_timeout, handle.claim_pending(&mut pending)).await
        } else {
            timeout(call_timeout, handle.claim(value)).await
        };
        match claimed.map(|result| checked(network, result)) {
            Ok(Ok(claim)) => return claim_outcome(claim),
            Ok(Err(OnceError::NetworkDown | OnceError::Refused(_))) => break,
            Ok(Err(error)) => assert!(error.is_retryable(), "a claim: {error}"),
            Err(_) => {}
        }
    }
    Outcome::Unclear
}

fn claim_outcome(claim: Claim<u64>) -> Outcome {
    match claim {
        Claim::Won(version) => Outcome::Won {
            version: version.as_u64(),
        },
        Claim::Lost { winner, .. } => Outcome::Lost { winner },
    }
}

fn read_outcome(
    network: &Network,
    handle: &Handle,
    read: Result<Option<u64>, OnceError>,
) -> Outcome {
    match checked(network, read) {
        Ok(value) => handle.observation(value),
        Err(error) if is_unconfirmed(&error) => Outcome::Unclear,
        Err(error) => panic!("a read: {error}"),
    }
}
