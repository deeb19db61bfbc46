//! What a seed stands for: who takes part, and how the network and the disks behave.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub(super) const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The longest round trip and the longest fsync.
const SLOW_MS_MAX: u64 = 400;

/// How many steps a run takes before it heals: messages, syncs, calls of clients, faults.
pub(super) const STEPS: u64 = 3_000;

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) voters: usize,
    /// Observers that there may be at once.
    pub(super) observers: usize,
    pub(super) clients_per_node: u32,
    /// Cells are opened for the first time one after another, and never all at once.
    pub(super) cells: u32,
    pub(super) write_timeout_ms: u64,
    /// What the voters' election timeouts are made for. Delays may be longer.
    pub(super) round_trip_ms: u64,
    /// The longest pause of a client between two calls.
    pub(super) think_ms: u64,
    pub(super) delay: (Duration, Duration),
    pub(super) sync_ms: (u64, u64),
    /// The longest pause between two faults; short ones are likelier.
    pub(super) calm_ms: u64,
    /// Faults happen during the first start of the network, too.
    pub(super) rough_start: bool,
    pub(super) segment_bytes: u64,
    pub(super) steps: u64,
    /// Operators add, remove and replace voters. There are five machines then.
    pub(super) changes_members: bool,
    /// Programs hold leases, too.
    pub(super) has_leases: bool,
    /// Workers run a job, too. No seed sets it, so that a seed means the same under all features.
    #[cfg(feature = "jobs")]
    pub(super) has_jobs: bool,
    /// Links and disks that are slow from the start until after the faults have ended.
    pub(super) slow: Option<Slowness>,
}

impl Plan {
    pub(super) fn of(seed: u64) -> Self {
        // The plan has a generator of its own: a change here does not change what follows.
        let mut chance = StdRng::seed_from_u64(seed ^ 0x7A5);
        let voters = [3, 3, 3, 3, 3, 3, 5, 5, 1][chance.random_range(0..9)];
        let changes_members = StdRng::seed_from_u64(seed ^ 0xADD).random_bool(0.3);
        let has_leases = StdRng::seed_from_u64(seed ^ 0x1EA5).random_bool(0.4);
        let least = chance.random_range(0..3);
        let mut plan = Self {
            seed,
            voters,
            observers: chance.random_range(0..3),
            clients_per_node: chance.random_range(1..4),
            cells: chance.random_range(4..60),
            write_timeout_ms: chance.random_range(1_000..5_001),
            round_trip_ms: [25, 100, 100][chance.random_range(0..3)],
            think_ms: [5, 40, 200][chance.random_range(0..3)],
            delay: (
                Duration::from_millis(least),
                Duration::from_millis(least + [0, 2, 10, 40][chance.random_range(0..4)]),
            ),
            sync_ms: [(0, 0), (0, 2), (1, 10), (0, 40)][chance.random_range(0..4)],
            calm_ms: [200, 1_000, 4_000][chance.random_range(0..3)],
            rough_start: chance.random_bool(0.2),
            segment_bytes: [2_000, 16_000, 128_000, 16 << 20][chance.random_range(0..4)],
            // A change takes a while, and something is to happen after it.
            steps: if changes_members { 2 * STEPS } else { STEPS },
            changes_members,
            has_leases,
            #[cfg(feature = "jobs")]
            has_jobs: false,
            slow: None,
        };
        let mut chance = StdRng::seed_from_u64(seed ^ 0x510);
        if chance.random_bool(0.3) {
            plan.slow = Some(Slowness::draw(&mut chance, plan.delay.1));
            // The defaults must do.
            (plan.round_trip_ms, plan.write_timeout_ms) = (25, 5_000);
            // Heartbeats use up steps while everything else waits.
            plan.steps += STEPS;
        }
        if has_leases {
            // Leases take their time: other programs do less meanwhile.
            Self {
                clients_per_node: 1,
                think_ms: 1_000,
                ..plan
            }
        } else {
            plan
        }
    }
}

pub(super) const MACHINES: usize = NAMES.len();

/// What is slow in one run. The last row and column of `latency_ms` are for all observers.
#[derive(Debug, Clone)]
pub(super) struct Slowness {
    pub(super) latency_ms: [[u64; MACHINES + 1]; MACHINES + 1],
    pub(super) sync_ms: [u64; MACHINES],
}

impl Slowness {
    /// `delay` is what each message takes anyway.
    pub(super) fn draw(chance: &mut StdRng, delay: Duration) -> Self {
        let mut limit = || [0, 130, SLOW_MS_MAX, SLOW_MS_MAX][chance.random_range(0..4)];
        let (round_trip_max, sync_max) = (limit(), limit());
        let round_trip_max = round_trip_max.saturating_sub(2 * delay.as_millis() as u64);
        // Either everything is at the limit, or each link and disk is somewhere below it.
        let is_uniform = chance.random_bool(0.4);
        let up_to = |chance: &mut StdRng, most| {
            chance.random_range(if is_uniform { most } else { 0 }..=most)
        };
        let mut latency_ms = [[0; MACHINES + 1]; MACHINES + 1];
        for (a, b) in (0..=MACHINES).flat_map(|a| (0..a).map(move |b| (a, b))) {
            let round_trip = up_to(chance, round_trip_max);
            latency_ms[a][b] = chance.random_range(0..=round_trip);
            latency_ms[b][a] = round_trip - latency_ms[a][b];
        }
        let sync_ms = std::array::from_fn(|_| up_to(chance, sync_max));
        Self {
            latency_ms,
            sync_ms,
        }
    }
}
