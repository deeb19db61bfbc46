//! Model-based test: random job histories against a naive reference model.

use std::collections::{BTreeMap, BTreeSet};

use super::super::*;
use super::model::{JobFixture, at_least_once, miss, slot, spec, tick};
use crate::engine::state_machine::generate::Lcg;
use crate::engine::state_machine::task::Policy;

/// A reference model of one job that keeps every execution.
struct Model {
    retries: usize,
    is_at_least_once: bool,
    is_recurring: bool,
    is_paused: bool,
    resumed_after: u64,
    /// Each tick's attempts, as claim and result.
    ticks: BTreeMap<u64, Vec<(u64, Option<&'static str>)>>,
    /// Every attempt ever started, to detect one that starts twice.
    started: BTreeSet<(u64, usize)>,
}

impl Model {
    fn is_active(&self, attempts: &[(u64, Option<&'static str>)]) -> bool {
        match attempts.last() {
            Some((_, None)) => true,
            Some((_, Some("failed" | "expired"))) => attempts.len() <= self.retries,
            _ => false,
        }
    }

    fn can_start(&self, tick: u64) -> bool {
        let last = self.ticks.last_key_value().map_or(0, |(tick, _)| *tick);
        let is_exhausted = !self.is_recurring && !self.ticks.is_empty();
        let is_busy = self.is_at_least_once && self.ticks.values().any(|t| self.is_active(t));
        tick > last.max(self.resumed_after) && !is_exhausted && !is_busy && !self.is_paused
    }

    fn claim(&mut self, n: u64, tick: u64, attempt: u32) -> bool {
        let attempts = self.ticks.get(&tick).cloned().unwrap_or_default();
        if attempts.last() == Some(&(n, None)) {
            return true;
        }
        let is_allowed = match attempts.last() {
            None => self.can_start(tick),
            Some((claim, Some(_))) => self.is_active(&attempts) && *claim != n && !self.is_paused,
            Some((_, None)) => false,
        };
        let is_allowed = is_allowed && attempt as usize == attempts.len() + 1;
        if is_allowed {
            self.ticks.entry(tick).or_default().push((n, None));
            assert!(self.started.insert((tick, attempts.len())), "started twice");
        }
        is_allowed
    }

    fn end(&mut self, n: u64, tick: u64, result: &'static str) -> bool {
        let attempts = self.ticks.get(&tick).cloned().unwrap_or_default();
        let Some((_, end)) = attempts.last().filter(|(claim, _)| *claim == n) else {
            return false;
        };
        let is_allowed = match (result, end) {
            ("expired", None) => self.is_at_least_once,
            ("expired", Some(_)) => return true,
            (_, None) => true,
            (_, Some("well" | "failed")) => return true,
            (_, Some("expired")) => self.is_active(&attempts),
            _ => false,
        };
        if is_allowed && let Some(last) = self.ticks.get_mut(&tick).and_then(|t| t.last_mut()) {
            last.1 = Some(result);
        }
        is_allowed
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "one case after the other")]
fn random_histories_match_reference_model() {
    for seed in 0_u64..600 {
        let mut rng = Lcg::new(seed);
        let retries = rng.below(4) as u32;
        let is_at_least_once = seed % 2 == 0;
        let is_recurring = seed % 3 != 0;
        let policy = if is_at_least_once {
            at_least_once(retries)
        } else {
            Policy::AtMostOnce
        };
        let mut fixture = JobFixture::with_job(spec(policy, is_recurring));
        let mut model = Model {
            retries: if is_at_least_once {
                retries as usize
            } else {
                0
            },
            is_at_least_once,
            is_recurring,
            is_paused: false,
            resumed_after: 0,
            ticks: BTreeMap::new(),
            started: BTreeSet::new(),
        };
        let mut now = 1;
        for _ in 0..60 {
            now += rng.below(3) / 2;
            // Stop early enough that no execution is evicted from the row.
            if now > 9 {
                break;
            }
            let (n, tick_number) = (rng.below(5), now - rng.below(2).min(now - 1));
            let attempt = 1 + rng.below(3) as u32;
            let (accepted, expected) = match rng.below(10) {
                0..5 => {
                    let refusal = fixture.claim(n, slot(tick_number), attempt);
                    (refusal.is_none(), model.claim(n, tick_number, attempt))
                }
                5..7 => {
                    let success = rng.below(2) == 0;
                    let result = if success { "well" } else { "failed" };
                    let refusal = fixture.finish(n, slot(tick_number), success);
                    (refusal.is_none(), model.end(n, tick_number, result))
                }
                7 => {
                    let expire = JobStep::Expire {
                        slot: slot(tick_number),
                    };
                    let refusal = fixture.submit(n, expire).refusal;
                    (refusal.is_none(), model.end(n, tick_number, "expired"))
                }
                8 if rng.below(3) == 0 => {
                    let id = 100 + fixture.version;
                    let (step, is_paused) = match rng.below(3) {
                        0 => (JobStep::Pause, true),
                        _ => (JobStep::ResumeFrom { after: tick(now) }, false),
                    };
                    if model.is_paused && !is_paused {
                        model.resumed_after = model.resumed_after.max(now);
                    }
                    model.is_paused = is_paused;
                    (fixture.submit(id, step).refusal.is_none(), true)
                }
                9 if rng.below(3) == 0 => {
                    let id = 100 + fixture.version;
                    let is_allowed = model.can_start(tick_number);
                    if is_allowed {
                        model.ticks.insert(tick_number, vec![(id, Some("missed"))]);
                    }
                    (
                        fixture.submit(id, miss(tick_number)).refusal.is_none(),
                        is_allowed,
                    )
                }
                _ => continue,
            };
            assert_eq!(accepted, expected, "seed {seed}: {:?}", fixture.job());
            for (tick, attempts) in &model.ticks {
                let job = fixture.job();
                let execution = job.execution(slot(*tick)).unwrap();
                let actual = match execution.end.as_ref().map(|end| &end.result) {
                    None => None,
                    Some(ExecutionResult::Skipped { .. }) => Some("missed"),
                    Some(ExecutionResult::Expired) => Some("expired"),
                    Some(ExecutionResult::Ended(outcome)) if outcome.is_success() => Some("well"),
                    Some(ExecutionResult::Ended(_)) => Some("failed"),
                    other => panic!("{other:?}"),
                };
                assert_eq!(
                    Some(&(actual)),
                    attempts.last().map(|(_, end)| end),
                    "seed {seed}"
                );
            }
            assert_eq!(fixture.job().executions.len(), model.ticks.len());
        }
    }
}
