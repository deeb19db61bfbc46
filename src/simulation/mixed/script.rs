//! Draws calls and episodes. As in swarm testing, a seed uses only a subset of the kinds of call,
//! so that each pair of them sometimes meets without the noise of the others.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

/// More than twice the requests that an idle node may have in flight.
pub(super) const BURST_CALLS: usize = 300;

const DEPTH_MAX: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Claim,
    Init,
    Exclusive,
    Reserve,
    TryReserve,
    Lock,
    TryLock,
    Task,
    HttpClaim,
    HttpReserve,
    HttpLock,
}

impl Kind {
    const ALL: [Self; 11] = [
        Self::Exclusive,
        Self::Lock,
        Self::Reserve,
        Self::Init,
        Self::Task,
        Self::TryReserve,
        Self::Claim,
        Self::HttpReserve,
        Self::TryLock,
        Self::HttpClaim,
        Self::HttpLock,
    ];

    /// Returns whether the guide says that the call keeps waiting while the cluster responds.
    pub(super) fn keeps_waiting(self) -> bool {
        self.runs_a_closure() || matches!(self, Self::Reserve | Self::Lock)
    }

    pub(super) fn runs_a_closure(self) -> bool {
        matches!(self, Self::Init | Self::Exclusive | Self::Task)
    }

    pub(super) fn is_reservation(self) -> bool {
        matches!(
            self,
            Self::Init | Self::Exclusive | Self::Reserve | Self::TryReserve
        )
    }

    /// Returns how many log entries such calls may cost on average, also if they are canceled.
    pub(super) fn entries_max(self) -> u64 {
        match self {
            Self::Claim | Self::HttpClaim => 1,
            Self::Lock => 6,
            _ => 4,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Store {
    Cell,
    Map,
    ExpiringMap,
}

/// What a call does while it holds something, before its nested call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Sleep(Duration),
    /// Waits for the end of the episode, so that many calls finish together.
    UntilSignal,
}

#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) kind: Kind,
    pub(super) store: Store,
    /// Names the slot, the lock or the task. Shared keys include the depth, which orders all locks.
    pub(super) key: String,
    /// Whether other calls may use the key.
    pub(super) is_shared: bool,
    pub(super) work: Work,
    pub(super) nested: Option<Box<Call>>,
    /// Whether the work fails, which leaves its key empty.
    pub(super) fails: bool,
    pub(super) cancel_after: Option<Duration>,
}

impl Call {
    /// Returns a call that has its key to itself, and succeeds immediately.
    pub(super) fn plain(kind: Kind, store: Store, key: String) -> Self {
        Self {
            kind,
            store,
            key,
            is_shared: false,
            work: Work::Sleep(Duration::ZERO),
            nested: None,
            fails: false,
            cancel_after: None,
        }
    }

    /// Returns the same call on other keys, except where its keys are shared.
    pub(super) fn numbered(&self, number: usize) -> Self {
        let mut call = self.clone();
        if !call.is_shared {
            call.key = format!("{}/{number}", call.key);
        }
        call.nested = (call.nested).map(|nested| Box::new(nested.numbered(number)));
        call
    }
}

/// [`BURST_CALLS`] concurrent copies of one call, and what happens to them.
#[derive(Debug, Clone)]
pub(in crate::simulation) struct Episode {
    pub(super) call: Call,
    pub(super) is_inside_action: bool,
    /// When the burst's runtime stops polling.
    pub(super) stalls_after: Option<Duration>,
    /// Whether the burst is canceled just before that.
    pub(super) is_canceled: bool,
    pub(super) ends_in_shutdown: bool,
    /// Whether all other nodes then shut down too, if the run can restart them.
    pub(super) stops_all_nodes: bool,
    /// How many other voters stop one by one before that, as far as a quorum remains.
    pub(super) early_stops: usize,
    /// How long the other nodes stop before this one, if its burst keeps the voters.
    pub(super) head_start: Duration,
}

impl Episode {
    /// Returns whether the burst's begun work takes turns at one key that stays undecided. Each turn
    /// is two commits, so on slow links all of them outlast a grace period.
    pub(super) fn has_serial_work(&self) -> bool {
        let outer = self.is_inside_action.then_some(&self.call);
        let mut begun = outer.into_iter().chain(self.call.nested.as_deref());
        begun.any(|call| {
            let stays_undecided = call.fails && call.kind.is_reservation();
            call.is_shared && (stays_undecided || call.kind == Kind::Lock)
        })
    }
}

#[derive(Debug, Clone)]
pub(in crate::simulation) struct Mix {
    kinds: Vec<Kind>,
}

impl Mix {
    /// The first kind follows the seed, so that consecutive seeds have a burst of each kind.
    pub(in crate::simulation) fn from_seed(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x313);
        let mut kinds = Kind::ALL.to_vec();
        kinds.swap(0, (seed % Kind::ALL.len() as u64) as usize);
        kinds[1..].shuffle(&mut rng);
        kinds.truncate(rng.random_range(3..7));
        Self { kinds }
    }

    /// Draws a call. `epoch` selects the shared keys, which must change as they get decided.
    pub(super) fn call(&self, rng: &mut StdRng, epoch: u64) -> Call {
        let kind = *self.kinds.choose(rng).expect("a mix has kinds");
        let mut call = self.call_of(kind, rng, epoch, 0);
        // Short timeouts cancel a call in the middle of its requests.
        let cancel_ms = rng.random_range(0..8_000) >> (2 * rng.random_range(0..6));
        call.cancel_after = Some(Duration::from_millis(cancel_ms));
        call
    }

    fn call_of(&self, kind: Kind, rng: &mut StdRng, epoch: u64, depth: u32) -> Call {
        let stores = [Store::Cell, Store::Map, Store::ExpiringMap];
        let is_shared = rng.random_bool(0.4);
        let nested = (depth < DEPTH_MAX && rng.random_bool(0.5)).then(|| {
            let kind = *self.kinds.choose(rng).expect("a mix has kinds");
            Box::new(self.call_of(kind, rng, epoch, depth + 1))
        });
        Call {
            kind,
            store: stores[rng.random_range(0..stores.len())],
            key: if is_shared {
                format!("shared {depth}.{epoch}")
            } else {
                format!("own {:x}", rng.random::<u64>())
            },
            is_shared,
            work: Work::Sleep(Duration::from_millis(rng.random_range(0..400))),
            nested,
            fails: rng.random_bool(0.3),
            cancel_after: None,
        }
    }

    /// Draws the episode with this number. The first is a burst of the seed's first kind.
    pub(in crate::simulation) fn episode(&self, rng: &mut StdRng, number: usize) -> Episode {
        let epoch = u64::MAX - number as u64;
        let mut call = self.call_of(self.kinds[number % self.kinds.len()], rng, epoch, 1);
        // The calls of a burst take turns at a shared key.
        let brief = Work::Sleep(Duration::from_millis(1));
        call.work = if call.is_shared {
            brief
        } else {
            Work::UntilSignal
        };
        call.nested = call.nested.filter(|_| !call.is_shared);
        if let Some(nested) = &mut call.nested {
            nested.work = brief;
            // The outer call then holds what the nested one has taken, until the signal.
            if !nested.is_shared && nested.kind.keeps_waiting() && rng.random_bool(0.5) {
                std::mem::swap(&mut nested.work, &mut call.work);
            }
        }
        let stalls = rng.random_bool(0.4);
        Episode {
            call,
            is_inside_action: rng.random_bool(0.3),
            stalls_after: stalls.then(|| Duration::from_millis(rng.random_range(1..40))),
            is_canceled: stalls && rng.random_bool(0.5),
            ends_in_shutdown: rng.random_bool(0.6),
            stops_all_nodes: rng.random_bool(0.6),
            early_stops: rng.random_range(0..3),
            head_start: Duration::from_secs([0, 2, 6][rng.random_range(0..3)]),
        }
    }
}
