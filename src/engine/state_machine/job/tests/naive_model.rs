//! Any history of a job, compared with a naive model.

use std::collections::{BTreeMap, BTreeSet};

use super::super::*;
use super::model::{Story, at_least_once, miss, slot, spec, tick};
use crate::engine::state_machine::generate::Chance;
use crate::engine::state_machine::task::Policy;

/// One job, as plainly as it can be told: all executions there ever were.
struct Model {
    retries: usize,
    is_at_least_once: bool,
    is_recurring: bool,
    is_paused: bool,
    passed: u64,
    /// Of each tick: its attempts, and how each ended.
    ticks: BTreeMap<u64, Vec<(u64, Option<&'static str>)>>,
    /// All that were ever started: no two of one attempt.
    started: BTreeSet<(u64, usize)>,
}

impl Model {
    fn is_open(&self, attempts: &[(u64, Option<&'static str>)]) -> bool {
        match attempts.last() {
            Some((_, None)) => true,
            Some((_, Some("failed" | "expired"))) => attempts.len() <= self.retries,
            _ => false,
        }
    }

    fn may_begin(&self, tick: u64) -> bool {
        let last = self.ticks.last_key_value().map_or(0, |(tick, _)| *tick);
        let is_over = !self.is_recurring && !self.ticks.is_empty();
        let is_busy = self.is_at_least_once && self.ticks.values().any(|t| self.is_open(t));
        tick > last.max(self.passed) && !is_over && !is_busy && !self.is_paused
    }

    fn claim(&mut self, n: u64, tick: u64, attempt: u32) -> bool {
        let attempts = self.ticks.get(&tick).cloned().unwrap_or_default();
        if attempts.last() == Some(&(n, None)) {
            return true;
        }
        let may = match attempts.last() {
            None => self.may_begin(tick),
            Some((claim, Some(_))) => self.is_open(&attempts) && *claim != n && !self.is_paused,
            Some((_, None)) => false,
        };
        let may = may && attempt as usize == attempts.len() + 1;
        if may {
            self.ticks.entry(tick).or_default().push((n, None));
            assert!(self.started.insert((tick, attempts.len())), "started twice");
        }
        may
    }

    fn end(&mut self, n: u64, tick: u64, how: &'static str) -> bool {
        let attempts = self.ticks.get(&tick).cloned().unwrap_or_default();
        let Some((_, end)) = attempts.last().filter(|(claim, _)| *claim == n) else {
            return false;
        };
        let may = match (how, end) {
            ("expired", None) => self.is_at_least_once,
            ("expired", Some(_)) => return true,
            (_, None) => true,
            (_, Some("well" | "failed")) => return true,
            (_, Some("expired")) => self.is_open(&attempts),
            _ => false,
        };
        if may && let Some(last) = self.ticks.get_mut(&tick).and_then(|t| t.last_mut()) {
            last.1 = Some(how);
        }
        may
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "one case after the other")]
fn any_history_agrees_with_the_naive_model() {
    for seed in 0_u64..600 {
        let mut rng = Chance::new(seed);
        let retries = rng.below(4) as u32;
        let is_at_least_once = seed % 2 == 0;
        let is_recurring = seed % 3 != 0;
        let policy = if is_at_least_once {
            at_least_once(retries)
        } else {
            Policy::AtMostOnce
        };
        let mut story = Story::with(spec(policy, is_recurring));
        let mut model = Model {
            retries: if is_at_least_once {
                retries as usize
            } else {
                0
            },
            is_at_least_once,
            is_recurring,
            is_paused: false,
            passed: 0,
            ticks: BTreeMap::new(),
            started: BTreeSet::new(),
        };
        let mut now = 1;
        for _ in 0..60 {
            now += rng.below(3) / 2;
            // Few enough that all of them are remembered.
            if now > 9 {
                break;
            }
            let (n, tick_of) = (rng.below(5), now - rng.below(2).min(now - 1));
            let attempt = 1 + rng.below(3) as u32;
            let (accepted, expected) = match rng.below(10) {
                0..5 => {
                    let refused = story.claim(n, slot(tick_of), attempt);
                    (refused.is_none(), model.claim(n, tick_of, attempt))
                }
                5..7 => {
                    let success = rng.below(2) == 0;
                    let how = if success { "well" } else { "failed" };
                    let refused = story.finish(n, slot(tick_of), success);
                    (refused.is_none(), model.end(n, tick_of, how))
                }
                7 => {
                    let expire = JobStep::Expire {
                        slot: slot(tick_of),
                    };
                    let refused = story.ask(n, expire).refused;
                    (refused.is_none(), model.end(n, tick_of, "expired"))
                }
                8 if rng.below(3) == 0 => {
                    let id = 100 + story.version;
                    let (step, is_paused) = match rng.below(3) {
                        0 => (JobStep::Pause, true),
                        _ => (JobStep::ResumeFrom { after: tick(now) }, false),
                    };
                    if model.is_paused && !is_paused {
                        model.passed = model.passed.max(now);
                    }
                    model.is_paused = is_paused;
                    (story.ask(id, step).refused.is_none(), true)
                }
                9 if rng.below(3) == 0 => {
                    let id = 100 + story.version;
                    let may = model.may_begin(tick_of);
                    if may {
                        model.ticks.insert(tick_of, vec![(id, Some("missed"))]);
                    }
                    (story.ask(id, miss(tick_of)).refused.is_none(), may)
                }
                _ => continue,
            };
            assert_eq!(accepted, expected, "seed {seed}: {:?}", story.job());
            for (tick, attempts) in &model.ticks {
                let job = story.job();
                let execution = job.execution(slot(*tick)).unwrap();
                let told = match execution.end.as_ref().map(|end| &end.how) {
                    None => None,
                    Some(ExecutionResult::Skipped { .. }) => Some("missed"),
                    Some(ExecutionResult::Expired) => Some("expired"),
                    Some(ExecutionResult::Ended(outcome)) if outcome.is_success() => Some("well"),
                    Some(ExecutionResult::Ended(_)) => Some("failed"),
                    other => panic!("{other:?}"),
                };
                assert_eq!(
                    Some(&(told)),
                    attempts.last().map(|(_, end)| end),
                    "seed {seed}"
                );
            }
            assert_eq!(story.job().executions.len(), model.ticks.len());
        }
    }
}
