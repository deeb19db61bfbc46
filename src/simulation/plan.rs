//! Derives a run's parameters from its seed: cluster size, workloads, and network and disk
//! behavior.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::mixed::Mix;
use crate::EmptyDisk;
use crate::engine::storage::StateConfig;

pub(super) const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The longest round trip and the longest fsync in a slow run, in milliseconds.
const SLOW_MS_MAX: u64 = 400;

/// How many steps a run takes before it heals. Messages, disk changes, client calls and faults
/// count as steps.
pub(super) const STEPS: u64 = 3_000;

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) voters: usize,
    /// The maximum number of concurrent observers.
    pub(super) observers: usize,
    pub(super) clients_per_node: u32,
    /// The maximum number of cells. They come into use gradually.
    pub(super) cells: u32,
    pub(super) write_timeout_ms: u64,
    /// The round-trip time from which election timeouts are derived. Actual delays may be longer.
    pub(super) round_trip_ms: u64,
    /// The maximum think time between two calls of a client.
    pub(super) think_ms: u64,
    pub(super) delay: (Duration, Duration),
    pub(super) sync_ms: (u64, u64),
    /// The maximum interval between two faults. Short intervals are more likely.
    pub(super) fault_interval_ms: u64,
    /// Whether faults are also injected during bootstrap.
    pub(super) has_bootstrap_faults: bool,
    pub(super) segment_bytes: u64,
    pub(super) memtable_bytes: usize,
    pub(super) steps: u64,
    /// Whether operators add, remove and replace voters. Such a run has five machines.
    pub(super) changes_members: bool,
    /// Whether disks are rolled back. That can excuse a run, so most runs have none.
    pub(super) has_rollbacks: bool,
    /// Each machine's setting for an empty disk, if any, from its first restart after the bootstrap
    /// on.
    pub(super) empty_disk: [Option<EmptyDisk>; MACHINES],
    /// Whether episodes of lost disks replace the other faults.
    pub(super) loses_disks: bool,
    /// Whether two builds race for store IDs.
    pub(super) renames_types: bool,
    /// Whether rounds in which disks fill replace the other faults.
    pub(super) fills_disks: bool,
    /// Whether the lease workload runs.
    pub(super) has_leases: bool,
    /// Whether the job workload runs. No seed sets it, so that a seed means the same under all
    /// Cargo features.
    #[cfg(feature = "jobs")]
    pub(super) has_jobs: bool,
    /// Links and disks that are slow from the start until after the faults have ended.
    pub(super) slow: Option<Slowness>,
    /// Set if the clients use an expiring map instead of the other workloads.
    pub(super) expiry: Option<VoterClocks>,
    /// Whether the clients use reservations instead of the other workloads.
    pub(super) has_reservations: bool,
    /// Whether the run injects load instead of the other faults.
    pub(super) has_overload: bool,
    /// Whether faults that never end replace the others.
    pub(super) has_lasting_faults: bool,
    /// Set if the mixed workload replaces the others.
    pub(super) mix: Option<Mix>,
    /// Whether the mixed workload runs without faults, and so may lose nothing.
    pub(super) is_calm: bool,
}

/// Which voters' clocks may be wrong in a run with an expiring map. An observer's always may.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VoterClocks {
    /// Entries must expire neither early nor late.
    Correct,
    /// One at a time, in a cluster that never shrinks to one voter. No entry may expire early.
    OneWrong,
    /// Entries may expire at any time, but all other guarantees hold.
    AnyWrong,
}

impl Plan {
    pub(super) fn from_seed(seed: u64) -> Self {
        // The plan has its own generator, so that a change here does not shift the run's random
        // sequence.
        let mut rng = StdRng::seed_from_u64(seed ^ 0x7A5);
        let voters = [3, 3, 3, 3, 3, 3, 5, 5, 1][rng.random_range(0..9)];
        let changes_members = StdRng::seed_from_u64(seed ^ 0xADD).random_bool(0.3);
        let has_leases = StdRng::seed_from_u64(seed ^ 0x1EA5).random_bool(0.4);
        let min_delay_ms = rng.random_range(0..3);
        let mut plan = Self {
            seed,
            voters,
            observers: rng.random_range(0..3),
            clients_per_node: rng.random_range(1..4),
            cells: rng.random_range(4..60),
            write_timeout_ms: rng.random_range(1_000..5_001),
            round_trip_ms: [25, 100, 100][rng.random_range(0..3)],
            think_ms: [5, 40, 200][rng.random_range(0..3)],
            delay: (
                Duration::from_millis(min_delay_ms),
                Duration::from_millis(min_delay_ms + [0, 2, 10, 40][rng.random_range(0..4)]),
            ),
            sync_ms: [(0, 0), (0, 2), (1, 10), (0, 40)][rng.random_range(0..4)],
            fault_interval_ms: [200, 1_000, 4_000][rng.random_range(0..3)],
            has_bootstrap_faults: rng.random_bool(0.2),
            segment_bytes: [2_000, 16_000, 128_000, 16 << 20][rng.random_range(0..4)],
            memtable_bytes: StateConfig::default().memtable_bytes_max,
            // Membership changes are slow, and the run should continue after them.
            steps: if changes_members { 2 * STEPS } else { STEPS },
            changes_members,
            has_rollbacks: StdRng::seed_from_u64(seed ^ 0x01D).random_bool(0.4),
            // Without membership changes, an empty disk must never join.
            empty_disk: draw_empty_disk(seed, changes_members),
            loses_disks: false,
            renames_types: false,
            fills_disks: false,
            has_leases,
            #[cfg(feature = "jobs")]
            has_jobs: false,
            slow: None,
            expiry: None,
            has_reservations: false,
            has_overload: false,
            has_lasting_faults: false,
            mix: None,
            is_calm: false,
        };
        let mut rng = StdRng::seed_from_u64(seed ^ 0x510);
        if rng.random_bool(0.3) {
            plan.slow = Some(Slowness::draw(&mut rng, plan.delay.1));
            // The default settings must cope with slowness.
            (plan.round_trip_ms, plan.write_timeout_ms) = (25, 5_000);
            // Heartbeats use up steps while everything else waits.
            plan.steps += STEPS;
        }
        if has_leases {
            // Lease scenarios need simulated time, so the other workloads use up fewer steps.
            Self {
                clients_per_node: 1,
                think_ms: 1_000,
                ..plan
            }
        } else {
            plan
        }
    }

    /// Replaces the workloads with clients of an expiring map, which leaves the steps to it. The
    /// other workloads also assume that no clock is behind.
    pub(super) fn with_expiry(self) -> Self {
        let clocks = match self.seed % 8 {
            1 | 5 => VoterClocks::Correct,
            3 => VoterClocks::AnyWrong,
            _ if self.voters == 1 => VoterClocks::Correct,
            _ => VoterClocks::OneWrong,
        };
        Self {
            expiry: Some(clocks),
            clients_per_node: 2,
            cells: 1,
            // Entries need simulated time to expire.
            think_ms: self.think_ms.clamp(200, 600),
            has_leases: false,
            ..self
        }
    }

    /// Replaces the workloads with clients that reserve keys.
    pub(super) fn with_reservations(self) -> Self {
        Self {
            has_reservations: true,
            clients_per_node: 2,
            cells: 1,
            has_leases: false,
            ..self
        }
    }

    /// Replaces the faults with load on three voters. The usual workloads continue at a low rate.
    pub(super) fn with_overload(self) -> Self {
        Self {
            has_overload: true,
            voters: 3,
            clients_per_node: 1,
            think_ms: 2_000,
            write_timeout_ms: 5_000,
            delay: (self.delay.0, self.delay.1.min(Duration::from_millis(5))),
            sync_ms: (self.sync_ms.0, self.sync_ms.1.min(10)),
            segment_bytes: 16 << 20,
            steps: 0,
            has_bootstrap_faults: false,
            changes_members: false,
            has_leases: false,
            slow: None,
            ..self
        }
    }

    /// Replaces the faults with ones that never end, on voters with default timeouts.
    pub(super) fn with_liveness(self) -> Self {
        let voters = if self.seed % 3 == 2 { 5 } else { 3 };
        Self {
            has_lasting_faults: true,
            voters,
            round_trip_ms: 25,
            // A voter whose files are blocked stops only when it needs a segment or a flush.
            segment_bytes: self.segment_bytes.max(16_000),
            memtable_bytes: 24_000,
            has_bootstrap_faults: true,
            has_overload: false,
            has_rollbacks: false,
            ..self.with_overload()
        }
    }

    /// Replaces the faults with episodes of lost disks. In a third of the runs, all voters have
    /// `rejoin`, and in another third none has a setting.
    pub(super) fn with_lost_disks(self) -> Self {
        let empty_disk = match self.seed % 3 {
            0 => [Some(EmptyDisk::Rejoin); MACHINES],
            1 => [None; MACHINES],
            _ => draw_empty_disk(self.seed, true),
        };

        Self {
            empty_disk,
            loses_disks: true,
            voters: if self.seed % 4 == 3 { 5 } else { 3 },
            // The episodes take minutes, so heartbeats are rare.
            round_trip_ms: 100,
            segment_bytes: self.segment_bytes,
            has_overload: false,
            has_rollbacks: false,
            ..self.with_overload()
        }
    }

    /// Adds two builds that name a type differently.
    pub(super) fn with_renamed_types(self) -> Self {
        Self {
            renames_types: true,
            round_trip_ms: 100,
            observers: 2,
            has_overload: false,
            has_rollbacks: false,
            ..self.with_overload()
        }
    }

    /// Adds rounds in which disks fill, beside the reservation workload.
    pub(super) fn with_full_disks(self) -> Self {
        Self {
            fills_disks: true,
            round_trip_ms: 100,
            has_overload: false,
            has_rollbacks: false,
            ..self.with_reservations().with_overload()
        }
    }

    /// Replaces the workloads with the mixed one. Every third run also has faults.
    pub(super) fn with_mix(self) -> Self {
        Self {
            mix: Some(Mix::from_seed(self.seed)),
            is_calm: self.seed % 3 != 2,
            voters: if self.seed % 4 == 3 { 5 } else { 3 },
            has_overload: false,
            has_rollbacks: false,
            observers: 2,
            cells: 1,
            ..self.with_overload()
        }
    }
}

/// Draws each machine's setting for an empty disk.
fn draw_empty_disk(seed: u64, may_rejoin: bool) -> [Option<EmptyDisk>; MACHINES] {
    let settings = [Some(EmptyDisk::Bootstrap), None, Some(EmptyDisk::Rejoin)];
    let count = if may_rejoin { 3 } else { 2 };

    let mut rng = StdRng::seed_from_u64(seed ^ 0xE3D);
    std::array::from_fn(|_| settings[rng.random_range(0..count)])
}

pub(super) const MACHINES: usize = NAMES.len();

/// The link and disk latencies of a slow run. The last row and column of `latency_ms` apply to all
/// observers.
#[derive(Debug, Clone)]
pub(super) struct Slowness {
    pub(super) latency_ms: [[u64; MACHINES + 1]; MACHINES + 1],
    pub(super) sync_ms: [u64; MACHINES],
}

impl Slowness {
    /// Draws random latencies. `delay` is the base delay of every message.
    pub(super) fn draw(rng: &mut StdRng, delay: Duration) -> Self {
        let mut limit = || [0, 130, SLOW_MS_MAX, SLOW_MS_MAX][rng.random_range(0..4)];
        let round_trip_max = limit();
        let sync_max = limit();
        let round_trip_max = round_trip_max.saturating_sub(2 * delay.as_millis() as u64);
        // Either everything is at the limit, or each link and disk is somewhere below it.
        let is_uniform = rng.random_bool(0.4);
        let up_to =
            |rng: &mut StdRng, max| rng.random_range(if is_uniform { max } else { 0 }..=max);
        let mut latency_ms = [[0; MACHINES + 1]; MACHINES + 1];
        for (a, b) in (0..=MACHINES).flat_map(|a| (0..a).map(move |b| (a, b))) {
            let round_trip = up_to(rng, round_trip_max);
            latency_ms[a][b] = rng.random_range(0..=round_trip);
            latency_ms[b][a] = round_trip - latency_ms[a][b];
        }
        let sync_ms = std::array::from_fn(|_| up_to(rng, sync_max));
        Self {
            latency_ms,
            sync_ms,
        }
    }
}
