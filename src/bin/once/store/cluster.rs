//! The tasks of a cluster, as an observer that lives as long as one command.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_once::internal::node;
use raft_once::internal::task::steps::{Steps, TaskClaim};
use raft_once::task::{ClaimId, TaskError, Tasks};
use raft_once::{Network, Ticket};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::dial_permit::DialTurn;
use crate::args::Common;
use crate::error::{Problem, UNAVAILABLE};
use crate::output::console;
use crate::task_steps::new_id;

/// The pause before something that failed is tried again.
pub(crate) const AGAIN: Duration = Duration::from_millis(200);

/// When it is time to say who does not answer.
const SAY_AFTER: Duration = Duration::from_millis(900);

/// How often in a row nobody answers before a command that waits for long says so.
const OUTAGE_LOOKS: u32 = 5;

/// For how long a claim in doubt is asked about.
const DOUBT: Duration = Duration::from_secs(30);

/// How long a process that ends may take to release what it holds.
const LEAVE_WITHIN: Duration = Duration::from_secs(2);

/// How long voters may then take to confirm that their links are closed. One that is up does so
/// within a round trip. Nobody waits for one that is down.
const CONFIRM_WITHIN: Duration = Duration::from_millis(50);

/// Joins the cluster of a ticket. A ticket that the voters refuse is an error at once.
pub(crate) async fn join(ticket: Ticket, common: &Common) -> Result<Network, Problem> {
    let within = common.answer_within;
    let turn = DialTurn::take(within).await;
    let network = node::join::briefly(&ticket, within, common.relay.clone()).await?;
    // If the voters do not say so soon, the first question has time to wait for them.
    let answer = timeout(SAY_AFTER, network.refusal()).await;
    turn.end(answer.is_ok());
    let Ok(Some(why)) = answer else {
        return Ok(network);
    };
    leave(&network).await;
    Err(Problem::new(UNAVAILABLE, why))
}

/// Leaves a cluster, since this process ends.
pub(crate) async fn leave(network: &Network) {
    let released = async {
        network.stopped().await;
        sleep(CONFIRM_WITHIN).await;
    };
    let left = async {
        tokio::select! {
            () = network.shutdown() => {}
            () = released => {}
        }
    };
    // What is not released by then is lost soon enough.
    let _ = timeout(LEAVE_WITHIN, left).await;
}

/// Asks again for as long as `--answer-within` says, while the answer is `offline`. Only for what
/// is safe to repeat.
pub(crate) async fn ask_again<T, E: PartialEq, F>(
    answer_within: Duration,
    offline: E,
    mut ask: impl FnMut() -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let until = Instant::now() + answer_within;
    loop {
        match ask().await {
            Err(error) if error == offline && Instant::now() < until => sleep(AGAIN).await,
            answer => return answer,
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) network: Network,
    pub(crate) tasks: Tasks,
    pub(crate) namespace: String,
    /// Which one it is: two may have one name.
    pub(crate) id: String,
    /// For how long it asks again.
    pub(crate) answer_within: Duration,
    pub(crate) json: bool,
    /// It has said whom it asks.
    pub(crate) has_said: AtomicBool,
}

impl Cluster {
    /// Says whom it asks, once, if there is no answer soon.
    pub(crate) async fn saying<T>(&self, work: impl Future<Output = T>) -> T {
        let slowly = async {
            sleep(SAY_AFTER).await;
            if !self.has_said.swap(true, Ordering::Relaxed) {
                let why = self.network.status().reason();
                console::note(self.json, &format!("no answer yet, trying again: {why}"));
            }
            std::future::pending().await
        };
        tokio::select! {
            done = work => done,
            never = slowly => never,
        }
    }

    /// Says why nothing is heard, once in each outage. It ends when the voters refuse the ticket.
    pub(crate) async fn say_outages(&self) -> Problem {
        tokio::select! {
            never = self.say_all_outages() => match never {},
            why = self.refusal() => Problem::new(UNAVAILABLE, why),
        }
    }

    async fn say_all_outages(&self) -> Infallible {
        let (mut silent, mut has_said) = (0, false);
        loop {
            sleep(SAY_AFTER).await;
            silent = if self.network.can_write() {
                0
            } else {
                silent + 1
            };
            if silent == 0 {
                has_said = false;
            } else if silent >= OUTAGE_LOOKS && !has_said {
                has_said = true;
                let why = self.network.status().reason();
                console::note(
                    self.json,
                    &format!("no majority answers, still waiting: {why}"),
                );
            }
        }
    }

    /// As [`ask_again`].
    pub(crate) async fn ask<T, F>(&self, ask: impl FnMut() -> F) -> Result<T, Problem>
    where
        F: Future<Output = Result<T, TaskError>>,
    {
        let asking = ask_again(self.answer_within, TaskError::Offline, ask);
        Ok(self.unless_refused(self.saying(asking)).await??)
    }

    /// Ends the work when the voters refuse the ticket: somebody may revoke it at any time.
    pub(crate) async fn unless_refused<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, Problem> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            why = self.refusal() => Err(Problem::new(UNAVAILABLE, why)),
        }
    }

    /// Returns when the voters refuse the ticket.
    async fn refusal(&self) -> String {
        loop {
            match self.network.refusal().await {
                Some(why) => return why,
                // A voter is linked.
                None => sleep(AGAIN).await,
            }
        }
    }

    /// Says no more that there is no answer yet.
    pub(crate) fn be_quiet(&self) {
        self.has_said.store(true, Ordering::Relaxed);
    }

    /// One claim, asked for by one id until it is known what became of it.
    pub(crate) async fn claim(
        &self,
        task: &Steps,
        id: ClaimId,
        stop: &CancellationToken,
    ) -> Result<TaskClaim, Problem> {
        self.saying(self.claim_by(task, id, stop)).await
    }

    async fn claim_by(
        &self,
        task: &Steps,
        mut id: ClaimId,
        stop: &CancellationToken,
    ) -> Result<TaskClaim, Problem> {
        let until = Instant::now() + self.answer_within;
        let mut doubtful_since = None;
        loop {
            match task.claim(id).await {
                Ok(claim) => return Ok(claim),
                Err(TaskError::InDoubt(_)) => {
                    doubtful_since.get_or_insert_with(Instant::now);
                }
                // It held, nobody was told, and it has expired.
                Err(TaskError::Superseded) => {
                    id = new_id();
                    continue;
                }
                Err(TaskError::Offline) if doubtful_since.is_some() => {}
                Err(TaskError::Offline) if Instant::now() < until && !stop.is_cancelled() => {}
                Err(error) => return Err(error.into()),
            }
            if doubtful_since.is_some_and(|since| since.elapsed() >= DOUBT) {
                return Err(TaskError::InDoubt(id).into());
            }
            sleep(AGAIN).await;
        }
    }
}
