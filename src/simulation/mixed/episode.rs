//! Plays one episode on one node:
//!
//! 1. The burst starts, possibly inside an action. Its runtime may cancel it and stop polling.
//! 2. Meanwhile, other calls of the node must be served.
//! 3. The burst's calls finish their work together, possibly just after a shutdown of this node or
//!    of all nodes has begun: see `stops`.
//! 4. All of it must have cost a bounded number of log entries per call.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::caller::{Caller, Signal, Site};
use super::ledger::{open_cell, subscriptions};
use super::script::{BURST_CALLS, Call, Episode, Kind, Store, Work};
use super::stops::shut_down;
use crate::Network;
use crate::engine::state_machine::lease::{self, SessionId};

/// Several times what the slowest burst needs.
const STUCK_TIMEOUT: Duration = Duration::from_secs(120);

/// How long the burst may take to reach its work. Calls that have a timeout may never do so.
const GATHER_TIMEOUT: Duration = Duration::from_secs(12);

/// A shutdown that takes this long has waited for work that did not end.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// How long the manual tells a supervisor to wait.
const SHUTDOWN_MAX: Duration = Duration::from_secs(60);

/// The entries of earlier calls, of the episode's own calls, and of the leader's housekeeping.
const OTHER_ENTRIES_MAX: u64 = 80;

/// `nodes` are all running nodes. `stoppable` has the callers of all of them if the episode may
/// shut them down together, and is otherwise empty. With `has_own_thread`, the burst gets a runtime
/// of its own.
pub(in crate::simulation) async fn play(
    episode: Episode,
    caller: Arc<Caller>,
    nodes: Vec<Network>,
    stoppable: Vec<Arc<Caller>>,
    has_own_thread: bool,
) {
    let ledger = &caller.ledger;
    let witness = nodes
        .iter()
        .find(|it| it.node_id() != caller.network.node_id());
    let before = measure(&caller, witness, &nodes).await;
    let burst = Arc::new(Burst {
        caller: caller.clone(),
        episode: episode.clone(),
        signal: Signal::default(),
        resume: CancellationToken::new(),
        has_own_thread,
    });
    let _resume = burst.resume.clone().drop_guard();
    let mut running = burst.clone().spawn();
    sleep(Duration::from_millis(100)).await;
    probe(&burst).await;
    burst.resume.cancel();
    gather(&burst, &nodes).await;
    if episode.ends_in_shutdown {
        shut_down(&episode, &caller, &burst.signal, stoppable).await;

        // The burst's work cannot end before its own node stops, which may be seconds after others.
        let began_at = caller.shutdown_began_at.get().expect("it has stopped");
        let time_max = if episode.has_serial_work() {
            SHUTDOWN_MAX
        } else {
            GRACE_PERIOD
        };
        if !has_own_thread && began_at.elapsed() >= time_max {
            ledger.report("a shutdown is too slow", &episode);
        }
    }
    burst.signal.token.cancel();
    if timeout(STUCK_TIMEOUT, running.join_next()).await.is_err() && ledger.is_calm {
        ledger.report("a burst is stuck", &episode);
    }

    if let (Some(before), Some(after)) = (before, measure(&caller, witness, &nodes).await) {
        // The sessions of earlier HTTP clients outlast their calls, and take an entry each to end.
        let ended = before.sessions.difference(&after.sessions).count() as u64;
        let entries = (after.entries - before.entries).saturating_sub(ended);
        let entries_max = after.entries_max - before.entries_max;
        if entries > entries_max + OTHER_ENTRIES_MAX {
            ledger.report(
                "calls cost too many log entries",
                (entries, entries_max, &episode),
            );
        }
    }
}

/// What a run has cost up to some moment.
struct Costs {
    entries: u64,
    /// How many log entries the calls may have cost.
    entries_max: u64,
    /// The sessions that have yet to end.
    sessions: BTreeSet<SessionId>,
}

/// Returns the costs so far, unless faults add retries.
async fn measure(caller: &Caller, witness: Option<&Network>, nodes: &[Network]) -> Option<Costs> {
    let cell = open_cell(witness.filter(|_| caller.ledger.is_calm)?, "log length");
    let version = cell.write(0).await.ok()?;

    Some(Costs {
        entries: version.as_u64(),
        entries_max: caller.ledger.records().entries_max,
        sessions: stored_sessions(nodes),
    })
}

/// Reads the running voters' states directly, because a request would wait behind the load.
fn stored_sessions(nodes: &[Network]) -> BTreeSet<SessionId> {
    let running = nodes.iter().filter(|it| !it.stop_token().is_cancelled());
    let mut sessions = BTreeSet::new();
    for server in running.filter_map(|it| it.server()) {
        let rows = server.state.read().expect("no fault was injected");
        let mut cursor = Some(Vec::new());
        while let Some(from) = cursor {
            let (page, next) = lease::sessions(&rows, from).expect("no fault was injected");
            sessions.extend(page.into_iter().map(|(_, session, _)| session));
            cursor = next;
        }
    }
    sessions
}

struct Burst {
    caller: Arc<Caller>,
    episode: Episode,
    signal: Signal,
    /// Lets a stalled runtime poll again.
    resume: CancellationToken,
    has_own_thread: bool,
}

impl Burst {
    fn spawn(self: Arc<Self>) -> JoinSet<()> {
        let mut running = JoinSet::new();
        if self.has_own_thread {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            running.spawn_blocking(move || {
                let runtime = builder.enable_time().build().expect("a runtime");
                runtime.block_on(self.run());
            });
        } else {
            running.spawn(async move { self.run().await });
        }
        running
    }

    async fn run(&self) {
        let mut calls = Some(self.calls());
        if let (Some(after), Some(polled)) = (self.episode.stalls_after, &mut calls) {
            if timeout(after, polled).await.is_ok() {
                return;
            }
            self.caller.ledger.count("runtimes stalled");
            calls.take_if(|_| self.episode.is_canceled);
            if self.has_own_thread {
                futures::executor::block_on(tokio::task::unconstrained(self.resume.cancelled()));
            }
            self.resume.cancelled().await;
        }
        if let Some(calls) = calls {
            let _ = timeout(2 * STUCK_TIMEOUT, calls).await;
        }
    }

    fn calls(&self) -> BoxFuture<'_, ()> {
        let (signal, is_nested) = (&self.signal, self.episode.is_inside_action);
        let call = move |number| async move {
            let call = self.episode.call.numbered(number);
            self.caller.call(&call, Site { signal, is_nested }).await
        };
        let calls = move || join_all((0..BURST_CALLS).map(call));
        Box::pin(async move {
            if !is_nested {
                return drop(calls().await);
            }
            let task = (self.caller.tasks).task(format!("around {}", self.episode.call.key));
            let action = |_| async {
                calls().await;
                self.caller.record_work();
                Ok::<_, String>(())
            };
            let _ = task.run(action).await;
        })
    }
}

/// Checks that the node serves other calls during the burst, and that a canceled burst has left its
/// keys free although its runtime does not poll.
async fn probe(burst: &Burst) {
    let (caller, episode) = (&burst.caller, &burst.episode);
    // A call that has a timeout competes with others of its kind, and with a busy machine.
    let has_precedence = episode.is_inside_action || episode.call.kind.keeps_waiting();
    let kind = if has_precedence && !burst.has_own_thread {
        Kind::TryReserve
    } else {
        Kind::Reserve
    };
    for number in 0..4 {
        let key = format!("probe {number} of {}", episode.call.key);
        let mut calls = vec![Call::plain(kind, Store::Map, key)];
        if episode.is_canceled {
            let Call {
                kind, store, key, ..
            } = episode.call.numbered(number);
            let kind = if kind.is_reservation() {
                Kind::Reserve
            } else {
                Kind::Lock
            };
            calls.push(Call::plain(kind, store, key));
        }
        for call in calls {
            let (signal, is_nested) = (&burst.signal, false);
            let calling = caller.call(&call, Site { signal, is_nested });
            let result = timeout(STUCK_TIMEOUT / 2, calling).await;
            if result != Ok(Ok(())) {
                if caller.ledger.is_calm {
                    let example = (call.kind, result, episode);
                    (caller.ledger).report("a burst or its runtime blocks other calls", example);
                }
                return;
            }
        }
    }
}

/// Waits until the burst's calls are at their work, and checks what holding costs.
async fn gather(burst: &Burst, nodes: &[Network]) {
    let (ledger, call) = (&burst.caller.ledger, &burst.episode.call);
    let does_no_work = matches!(call.kind, Kind::Claim | Kind::HttpClaim);
    if call.is_shared || does_no_work || burst.episode.is_canceled {
        return;
    }
    let deadline = Instant::now() + GATHER_TIMEOUT;
    while burst.signal.waiters.load(Ordering::Relaxed) < BURST_CALLS {
        if Instant::now() > deadline {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
    // The handle of a cell has its own subscription, which an initializer's caller keeps, and so
    // does a map's `get_or_try_init`.
    let has_handles =
        call.kind == Kind::Init || (call.store, call.kind) == (Store::Cell, Kind::Exclusive);
    if call.kind.is_reservation() && !has_handles && call.work == Work::UntilSignal {
        sleep(Duration::from_secs(1)).await;
        let subscriptions = subscriptions(nodes);
        if subscriptions >= BURST_CALLS as u64 {
            ledger.report("holders use subscriptions", (subscriptions, call));
        }
    }
}
