//! The clock faults of a run with an expiring map: clocks jump forward and backward, by anything
//! from a fraction of a TTL to days.

use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use super::plan::VoterClocks;
use super::world::World;
use crate::engine::server::STEP_TIMEOUT;

const DAY_MS: i64 = 24 * 3_600_000;

/// The limits from which a skew is drawn. A voter notices a jump of its own clock by itself only if
/// it exceeds a minute.
const SKEWS_MS_MAX: [i64; 4] = [2_000, 20_000, 120_000, 2 * DAY_MS];

/// How long all clocks are correct before another one goes wrong. It exceeds one comparison of the
/// clocks, which could otherwise read two wrong ones.
const HANDOVER_DELAY: Duration = STEP_TIMEOUT.saturating_add(Duration::from_millis(10));

impl World {
    /// Makes a clock jump, as far as the plan permits.
    pub(super) fn disturb_clocks(&mut self, clocks: VoterClocks) {
        let limit = SKEWS_MS_MAX[self.rng.random_range(0..SKEWS_MS_MAX.len())];
        let skew_ms = self.rng.random_range(-limit..=limit);
        if clocks == VoterClocks::Correct || self.with_probability(0.2) {
            self.clock_faults.observers.set_ms(skew_ms);
            return;
        }
        let leader = self.leader();
        let mut n = match leader {
            Some(leader) if self.with_probability(0.6) => leader,
            _ => self.rng.random_range(0..self.voters.len()),
        };
        if clocks == VoterClocks::OneWrong {
            let corrected_at = self.clock_faults.corrected_at;
            let wrong = self.clock_faults.wrong;
            match wrong {
                Some(_) if self.with_probability(0.4) => return self.correct_clocks(),
                Some(wrong) => n = wrong,
                None if corrected_at.is_some_and(|at| at.elapsed() < HANDOVER_DELAY) => return,
                None => self.clock_faults.wrong = Some(n),
            }
        }
        tracing::info!(target: "simulation", n, skew_ms, "clock set");
        self.voters[n].clock.set_ms(skew_ms);
        self.clock_faults.first_at.get_or_insert_with(Instant::now);
        self.count(match (leader == Some(n), skew_ms > 0) {
            (true, true) => "leader's clock ahead",
            (true, false) => "leader's clock behind",
            (false, _) => "other voter's clock wrong",
        });
    }

    /// Returns a machine that regards itself as the Raft leader.
    fn leader(&self) -> Option<usize> {
        self.voters.iter().position(|voter| {
            voter.incarnation.as_ref().is_some_and(|incarnation| {
                incarnation.network.status().leader == Some(incarnation.network.node_id())
            })
        })
    }

    pub(super) fn correct_clocks(&mut self) {
        tracing::info!(target: "simulation", "clocks corrected");
        self.set_all_clocks(0);
        self.clock_faults.wrong = None;
        self.clock_faults.corrected_at = Some(Instant::now());
    }

    /// Advances all clocks together, beyond any deadline that a wrong clock has set.
    pub(super) fn skip_past_all_deadlines(&self) {
        self.set_all_clocks(3 * DAY_MS);
    }

    fn set_all_clocks(&self, skew_ms: i64) {
        self.clock_faults.observers.set_ms(skew_ms);
        for voter in &self.voters {
            voter.clock.set_ms(skew_ms);
        }
    }
}
