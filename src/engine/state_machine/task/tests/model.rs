//! Model-based test: random task histories against a naive reference model.

use super::super::fixture::*;
use super::super::*;
use crate::engine::state_machine::generate::Lcg;

/// A reference model of one task.
#[derive(Default)]
struct Model {
    /// The task's policy, or `None` if it does not exist.
    policy: Option<Policy>,
    /// The claims of this generation, each with its result.
    claims: Vec<(ClaimId, Option<&'static str>)>,
    ended_at_ms: u64,
    /// Every attempt ever started, as generation, claim and attempt number.
    started: Vec<(u64, ClaimId, u32)>,
    generation: u64,
    /// The claim that created this generation, if a claim did.
    creator: Option<ClaimId>,
}

impl Model {
    fn can_start_attempt(&self) -> bool {
        let retries = match self.policy {
            Some(Policy::AtLeastOnce { retries_max, .. }) => retries_max as usize,
            _ => 0,
        };
        match self.claims.last() {
            None => true,
            Some((_, Some("failed" | "expired"))) => self.claims.len() <= retries,
            Some(_) => false,
        }
    }

    fn remove_if_expired(&mut self, now_ms: u64) {
        let ended =
            self.claims.last().is_some_and(|last| last.1.is_some()) && !self.can_start_attempt();
        if ended && now_ms >= self.ended_at_ms + 100 {
            self.policy = None;
            self.claims.clear();
        }
    }

    /// Applies the command and returns whether it was accepted.
    #[expect(clippy::too_many_lines, reason = "one case after the other")]
    fn apply(&mut self, command: &TaskCommand, is_up_to_date: bool, version: u64) -> bool {
        self.remove_if_expired(command.at_ms);
        let last = self.claims.last().copied();
        let is_last = last.is_some_and(|(claim, _)| claim == command.id);
        match &command.step {
            TaskStep::Claim(spec) => {
                if is_last && last.is_some_and(|(_, end)| end.is_none()) {
                    return true;
                }
                if !is_up_to_date || is_last || !self.can_start_attempt() {
                    return false;
                }
                if self.policy.is_none() {
                    (self.policy, self.generation) = (Some(spec.policy), version);
                    self.creator = Some(command.id);
                }
                self.claims.push((command.id, None));
                let number = self.claims.len() as u32;
                self.started.push((self.generation, command.id, number));
                true
            }
            TaskStep::Finish(outcome) if is_last => {
                let result = if outcome.is_success() {
                    "well"
                } else {
                    "failed"
                };
                let is_allowed = match last.and_then(|(_, end)| end) {
                    None => true,
                    Some("well" | "failed") => return true,
                    Some("expired") => self.can_start_attempt(),
                    Some(_) => false,
                };
                if is_allowed {
                    self.end(result, command.at_ms);
                }
                is_allowed
            }
            TaskStep::Expire if is_last => {
                let is_running = last.is_some_and(|(_, end)| end.is_none());
                if is_running && self.policy == Some(Policy::AtMostOnce) {
                    return false;
                }
                if is_running {
                    self.end("expired", command.at_ms);
                }
                true
            }
            TaskStep::Release(_) => {
                let is_running = last.is_some_and(|(_, end)| end.is_none());
                if is_last && is_running {
                    self.claims.pop();
                    // The released claim started nothing, so it does not count as an attempt.
                    self.started.pop();
                    match self.claims.last_mut() {
                        // The previous attempt's result was overwritten.
                        Some(before) => *before = (command.id, Some("expired")),
                        None if self.creator == Some(command.id) => self.policy = None,
                        None => {}
                    }
                }
                true
            }
            TaskStep::Resolve(_) => {
                let is_running = last.is_some_and(|(_, end)| end.is_none());
                if is_running && is_up_to_date {
                    self.end("resolved", command.at_ms);
                }
                is_running && is_up_to_date
            }
            TaskStep::Reset => {
                let is_allowed = self.policy.is_some() && is_up_to_date;
                if is_allowed {
                    self.claims.clear();
                    self.generation = version;
                    self.creator = None;
                }
                is_allowed
            }
            TaskStep::Delete => {
                let is_allowed = self.policy.is_none() || is_up_to_date;
                if is_allowed {
                    self.policy = None;
                    self.claims.clear();
                }
                is_allowed
            }
            TaskStep::RemoveIfExpired => true,
            _ => false,
        }
    }

    fn end(&mut self, result: &'static str, now_ms: u64) {
        if let Some(last) = self.claims.last_mut() {
            last.1 = Some(result);
        }
        self.ended_at_ms = now_ms;
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "one case after the other")]
fn random_histories_match_reference_model() {
    for seed in 0_u64..400 {
        let mut rng = Lcg::new(seed);
        let (mut fixture, mut model) = (TaskFixture::default(), Model::default());
        let at_most_once = seed % 2 == 0;
        let policy = if at_most_once {
            Policy::AtMostOnce
        } else {
            policy(rng.below(4) as u32)
        };
        let (mut last_id, mut operator_ids) = (0, 0);
        for _ in 0..60 {
            fixture.now_ms += rng.choose(&[0, 1, 60, 200]);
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
                _ => TaskStep::RemoveIfExpired,
            };
            // Most steps use the newest claim's ID, and most new requests get a new ID.
            let is_new = !matches!(
                step,
                TaskStep::Finish(_) | TaskStep::Expire | TaskStep::Release(_)
            ) && rng.tenths(8);
            last_id += u8::from(is_new);
            let back = rng.choose(&[0, 0, 0, 1, 2]);
            let n = if is_new {
                last_id
            } else {
                last_id.saturating_sub(back)
            };
            let mut command = fixture.command(n, step);
            // Never reuse an ID for a resolve or reset, because modeling that would duplicate the
            // implementation.
            if matches!(command.step, TaskStep::Resolve(_) | TaskStep::Reset) {
                operator_ids += 1;
                command.id = ClaimId([operator_ids, 0xff].repeat(8).try_into().unwrap());
            }
            let has_expired = {
                let before = fixture.task();
                before.is_some_and(|task| task.is_expired(fixture.now_ms))
            };
            let is_up_to_date = rng.tenths(8);
            if !is_up_to_date {
                command.read_version = Version::ZERO;
            }
            // A removal since the sender's read also counts as a change.
            let removed = removed(&fixture.state) > Version::ZERO;
            let exists = fixture.task().is_some() && !has_expired;
            let is_up_to_date = if exists {
                is_up_to_date
            } else {
                !has_expired && (is_up_to_date || !removed)
            };
            let reply = fixture.apply(&command);
            let accepted = model.apply(&command, is_up_to_date, fixture.version);
            assert_eq!(
                reply.refusal.is_none(),
                accepted,
                "seed {seed}: {command:?} {reply:?}"
            );
            assert_eq!(reply.task.is_some(), model.policy.is_some(), "seed {seed}");
            let claimed = reply.task.as_ref().and_then(|task| task.attempt.as_ref());
            let number = claimed.map_or(0, |last| last.number as usize);
            assert_eq!(number, model.claims.len(), "seed {seed}: {command:?}");
            // A duplicate changes nothing and gets the same reply.
            let before = fixture.state.clone();
            let duplicate_reply = fixture.apply(&command);
            if reply.refusal.is_none() {
                assert_eq!(duplicate_reply, reply, "seed {seed}: {command:?}");
            }
            assert_eq!(fixture.state, before, "seed {seed}: {command:?}");
        }
        for (index, (generation, _, number)) in model.started.iter().enumerate() {
            let earlier_attempts = model.started[..index]
                .iter()
                .filter(|(g, ..)| g == generation);
            let earlier_attempts: Vec<_> = earlier_attempts.collect();
            assert!(!at_most_once || earlier_attempts.is_empty(), "seed {seed}");
            assert!(earlier_attempts.iter().all(|(.., before)| before < number));
        }
    }
}
