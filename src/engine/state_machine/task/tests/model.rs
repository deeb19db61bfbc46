//! The tasks of a namespace against a naive model.

use super::super::fixture::*;
use super::super::*;
use crate::engine::state_machine::generate::Chance;

/// One task, as plainly as it can be told.
#[derive(Default)]
struct Model {
    /// Whether it is there, and its policy then.
    there: Option<Policy>,
    /// In this generation: claims, and how each ended.
    claims: Vec<(ClaimId, Option<&'static str>)>,
    ended_at_ms: u64,
    /// All claims that were ever started, with what they were told.
    started: Vec<(u64, ClaimId, u32)>,
    generation: u64,
    /// The claim that has made this generation, if it was one.
    made: Option<ClaimId>,
}

impl Model {
    fn may_follow(&self) -> bool {
        let retries = match self.there {
            Some(Policy::AtLeastOnce { retries_max, .. }) => retries_max as usize,
            _ => 0,
        };
        match self.claims.last() {
            None => true,
            Some((_, Some("failed" | "expired"))) => self.claims.len() <= retries,
            Some(_) => false,
        }
    }

    fn forget_if_over(&mut self, now_ms: u64) {
        let ended = self.claims.last().is_some_and(|last| last.1.is_some()) && !self.may_follow();
        if ended && now_ms >= self.ended_at_ms + 100 {
            self.there = None;
            self.claims.clear();
        }
    }

    /// Does what is asked for if it may be done.
    #[expect(clippy::too_many_lines, reason = "one case after the other")]
    fn act(&mut self, command: &TaskCommand, fresh: bool, version: u64) -> bool {
        self.forget_if_over(command.at_ms);
        let last = self.claims.last().copied();
        let is_last = last.is_some_and(|(claim, _)| claim == command.id);
        match &command.step {
            TaskStep::Claim(spec) => {
                if is_last && last.is_some_and(|(_, end)| end.is_none()) {
                    return true;
                }
                if !fresh || is_last || !self.may_follow() {
                    return false;
                }
                if self.there.is_none() {
                    (self.there, self.generation) = (Some(spec.policy), version);
                    self.made = Some(command.id);
                }
                self.claims.push((command.id, None));
                let number = self.claims.len() as u32;
                self.started.push((self.generation, command.id, number));
                true
            }
            TaskStep::Finish(outcome) if is_last => {
                let how = if outcome.is_success() {
                    "well"
                } else {
                    "failed"
                };
                let may = match last.and_then(|(_, end)| end) {
                    None => true,
                    Some("well" | "failed") => return true,
                    Some("expired") => self.may_follow(),
                    Some(_) => false,
                };
                if may {
                    self.end(how, command.at_ms);
                }
                may
            }
            TaskStep::Expire if is_last => {
                let runs = last.is_some_and(|(_, end)| end.is_none());
                if runs && self.there == Some(Policy::AtMostOnce) {
                    return false;
                }
                if runs {
                    self.end("expired", command.at_ms);
                }
                true
            }
            TaskStep::Release(_) => {
                let runs = last.is_some_and(|(_, end)| end.is_none());
                if is_last && runs {
                    self.claims.pop();
                    // It has started nothing, so another one may follow.
                    self.started.pop();
                    match self.claims.last_mut() {
                        // The last failure is not known any more.
                        Some(before) => *before = (command.id, Some("expired")),
                        None if self.made == Some(command.id) => self.there = None,
                        None => {}
                    }
                }
                true
            }
            TaskStep::Resolve(_) => {
                let runs = last.is_some_and(|(_, end)| end.is_none());
                if runs && fresh {
                    self.end("resolved", command.at_ms);
                }
                runs && fresh
            }
            TaskStep::Reset => {
                let may = self.there.is_some() && fresh;
                if may {
                    self.claims.clear();
                    self.generation = version;
                    self.made = None;
                }
                may
            }
            TaskStep::Delete => {
                let may = self.there.is_none() || fresh;
                if may {
                    self.there = None;
                    self.claims.clear();
                }
                may
            }
            TaskStep::Judge => true,
            _ => false,
        }
    }

    fn end(&mut self, how: &'static str, now_ms: u64) {
        if let Some(last) = self.claims.last_mut() {
            last.1 = Some(how);
        }
        self.ended_at_ms = now_ms;
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "one case after the other")]
fn any_history_agrees_with_the_naive_model() {
    for seed in 0_u64..400 {
        let mut rng = Chance::new(seed);
        let (mut story, mut model) = (Story::default(), Model::default());
        let at_most_once = seed % 2 == 0;
        let policy = if at_most_once {
            Policy::AtMostOnce
        } else {
            policy(rng.below(4) as u32)
        };
        let (mut ids, mut others) = (0, 0);
        for _ in 0..60 {
            story.now_ms += rng.of(&[0, 1, 60, 200]);
            let spec = TaskSpec {
                policy,
                ttl_ms: Some(100),
            };
            let step = match rng.below(13) {
                12 => TaskStep::Release(outcome(false)),
                0..5 => TaskStep::Claim(spec),
                5..8 => TaskStep::Finish(outcome(rng.tenths(4))),
                8 => TaskStep::Expire,
                9 if rng.tenths(3) => TaskStep::Reset,
                10 if rng.tenths(3) => TaskStep::Delete,
                11 if rng.tenths(3) => TaskStep::Resolve(outcome(true)),
                _ => TaskStep::Judge,
            };
            // Mostly of the newest claim, and what is new has a new id.
            let is_new = !matches!(
                step,
                TaskStep::Finish(_) | TaskStep::Expire | TaskStep::Release(_)
            ) && rng.tenths(8);
            ids += u8::from(is_new);
            let back = rng.of(&[0, 0, 0, 1, 2]);
            let n = if is_new {
                ids
            } else {
                ids.saturating_sub(back)
            };
            let mut command = story.command(n, step);
            // A resolution or a new generation is not asked for by the same id twice: a model of
            // that is the code itself.
            if matches!(command.step, TaskStep::Resolve(_) | TaskStep::Reset) {
                others += 1;
                command.id = ClaimId([others, 0xff].repeat(8).try_into().unwrap());
            }
            let was_forgotten = {
                let before = story.task();
                before.is_some_and(|task| task.is_over(story.now_ms))
            };
            let fresh = rng.tenths(8);
            if !fresh {
                command.seen = Version::ZERO;
            }
            // What was removed since it was seen has changed, too.
            let removed = removed(&story.state) > Version::ZERO;
            let there = story.task().is_some() && !was_forgotten;
            let fresh = if there {
                fresh
            } else {
                !was_forgotten && (fresh || !removed)
            };
            let answer = story.put(&command);
            let done = model.act(&command, fresh, story.version);
            assert_eq!(
                answer.refused.is_none(),
                done,
                "seed {seed}: {command:?} {answer:?}"
            );
            assert_eq!(answer.task.is_some(), model.there.is_some(), "seed {seed}");
            let claimed = answer.task.as_ref().and_then(|task| task.attempt.as_ref());
            let number = claimed.map_or(0, |last| last.number as usize);
            assert_eq!(number, model.claims.len(), "seed {seed}: {command:?}");
            // The same once more changes nothing, and says the same.
            let before = story.state.clone();
            let again = story.put(&command);
            if answer.refused.is_none() {
                assert_eq!(again, answer, "seed {seed}: {command:?}");
            }
            assert_eq!(story.state, before, "seed {seed}: {command:?}");
        }
        for (at, (generation, _, number)) in model.started.iter().enumerate() {
            let of_same = model.started[..at].iter().filter(|(g, ..)| g == generation);
            let of_same: Vec<_> = of_same.collect();
            assert!(!at_most_once || of_same.is_empty(), "seed {seed}");
            assert!(of_same.iter().all(|(.., before)| before < number));
        }
    }
}
