//! A hook that runs before every task poll. It crashes processes between two polls, and detects
//! livelocks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio::runtime::TaskMeta;
use tokio::time::Instant;

/// This many polls at one instant of simulated time count as a livelock.
const POLLS_PER_INSTANT_MAX: u64 = 1_000_000;

/// How many of a livelock's last polls are reported.
const REPORTED_POLLS: u64 = 1_000;

thread_local! {
    static POLLS: RefCell<Polls> = RefCell::default();
}

#[derive(Default)]
struct Polls {
    seed: u64,
    crashes: Vec<CrashTrigger>,
    /// The time of the last poll, and the number of polls at that time.
    at: Option<(Instant, u64)>,
    /// The number of polls in a suspected livelock, by the task's spawn location.
    looping: BTreeMap<String, u64>,
}

struct CrashTrigger {
    polls_left: u64,
    crash: Weak<ScheduledCrash>,
    kill: Box<dyn FnOnce()>,
}

/// A scheduled process crash. Dropping it cancels the crash.
pub(super) struct ScheduledCrash {
    /// Whether the crash is also a power failure.
    pub(super) cuts_power: bool,
    has_happened: AtomicBool,
}

impl ScheduledCrash {
    /// Schedules `kill` to run between two polls, after `polls` more of them.
    pub(super) fn schedule(
        polls: u64,
        cuts_power: bool,
        kill: impl FnOnce() + 'static,
    ) -> Arc<Self> {
        let crash = Arc::new(Self {
            cuts_power,
            has_happened: AtomicBool::new(false),
        });
        let trigger = CrashTrigger {
            polls_left: polls,
            crash: Arc::downgrade(&crash),
            kill: Box::new(kill),
        };
        POLLS.with_borrow_mut(|state| state.crashes.push(trigger));
        crash
    }

    pub(super) fn has_happened(&self) -> bool {
        self.has_happened.load(Ordering::Relaxed)
    }
}

/// Resets this thread's state for a new run.
pub(super) fn reset(seed: u64) {
    POLLS.set(Polls {
        seed,
        ..Polls::default()
    });
}

/// Called by the runtime before each task poll.
pub(super) fn before_poll(task: &TaskMeta<'_>) {
    let due = POLLS.with_borrow_mut(|polls| {
        let now = Instant::now();
        let count = match polls.at {
            Some((at, polls)) if at == now => polls + 1,
            _ => 1,
        };
        polls.at = Some((now, count));
        if count + REPORTED_POLLS > POLLS_PER_INSTANT_MAX {
            let spawned_at = task.spawned_at().to_string();
            *polls.looping.entry(spawned_at).or_default() += 1;
        }
        assert!(
            count < POLLS_PER_INSTANT_MAX,
            "seed {}: livelock in {:#?}",
            polls.seed,
            polls.looping
        );
        for trigger in &mut polls.crashes {
            trigger.polls_left = trigger.polls_left.saturating_sub(1);
        }
        let is_due = |trigger: &mut CrashTrigger| trigger.polls_left == 0;
        polls.crashes.extract_if(.., is_due).collect::<Vec<_>>()
    });
    for trigger in due {
        if let Some(crash) = trigger.crash.upgrade() {
            crash.has_happened.store(true, Ordering::Relaxed);
            (trigger.kill)();
        }
    }
}
