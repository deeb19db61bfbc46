//! Leases: the leader hears from the sessions that hold them, and ends those that are silent.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Failed, Leader};
use crate::engine::protocol::{LeasesAnswer, LeasesQuery, Response};
use crate::engine::raft::Payload;
use crate::engine::server::{QUORUM_TIMEOUT, RunningVoter, Server};
use crate::engine::state_machine::lease::{self, Acquire, LeaseStanding, LeaseStep, SessionId};
use crate::engine::state_machine::{self, Command, Op};
use crate::id::{GroupId, Version};

/// How often the leader looks for silent sessions.
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(crate) struct LeaseLeader<'a>(pub(crate) &'a Leader);

impl LeaseLeader<'_> {
    pub(crate) async fn commit(
        &self,
        group: GroupId,
        command: lease::LeaseCommand,
    ) -> Result<Response, Failed> {
        let session = command.session;
        if let LeaseStep::Acquire(ask) = &command.step {
            let ask = ask.clone();
            let answer = self.acquire(group, session, ask, command).await;
            return answer.map(Response::Leases);
        }
        let op = Op::Lease(command);
        let reply = self.0.write(Command { group, op }).await?;
        Ok(self.0.committed(reply))
    }

    /// Nothing is written for a lease that is not free: those who wait for it ask often.
    async fn acquire(
        &self,
        group: GroupId,
        session: SessionId,
        ask: Acquire,
        command: lease::LeaseCommand,
    ) -> Result<LeasesAnswer, Failed> {
        // Renew before the write, because the holder counts its ttl from before it asked.
        let is_heard = || self.0.heard.renew_session(self.0.term(), group, session);
        if !is_heard() {
            // The session may have told a newer leader all the time.
            self.0.confirm().await?;
            if !is_heard() {
                return Ok(LeasesAnswer::Renewed(false));
            }
        }
        let mut answer = self.look(group, session, &ask)?;
        if has_standing(&answer, LeaseStanding::Changed) {
            // The asker looks again, with the version of the answer.
            return Ok(answer);
        }
        if !has_standing(&answer, LeaseStanding::Free) {
            // This voter may not lead any more, or may not have applied yet what an earlier leader
            // has answered.
            self.0.confirm().await?;
            answer = self.look(group, session, &ask)?;
        }
        if has_standing(&answer, LeaseStanding::Free) {
            let op = Op::Lease(command);
            self.0.write(Command { group, op }).await?;
            answer = self.look(group, session, &ask)?;
        }
        Ok(answer)
    }

    fn look(
        &self,
        group: GroupId,
        session: SessionId,
        ask: &Acquire,
    ) -> Result<LeasesAnswer, Failed> {
        let rows = self.0.rows()?;
        let lease = lease::get(&rows, group, &ask.name)?;
        Ok(LeasesAnswer::Asked {
            version: state_machine::version(&rows, group)?,
            standing: lease.standing(&session, ask),
        })
    }

    pub(crate) async fn answer(
        &self,
        group: GroupId,
        query: LeasesQuery,
    ) -> Result<LeasesAnswer, Failed> {
        let LeasesQuery::Renew(session) = query;
        // Any later leader is elected after this, and then gives the session its full time.
        self.0.confirm().await?;
        // In this order: a session that ends now is called silent first, and its row goes later.
        let is_heard = self.0.heard.renew_session(self.0.term(), group, session);
        let has_leases = lease::has_session(&self.0.rows()?, group, session)?;
        Ok(LeasesAnswer::Renewed(is_heard && has_leases))
    }

    /// Ends the sessions that are silent. Those that are still there at the next look are ended
    /// again.
    async fn end_silent(&self) -> Result<(), Failed> {
        let term = self.0.term();
        let all = lease::sessions(&self.0.rows()?)?;
        let silent = self.0.heard.silent_sessions(term, all);
        if silent.is_empty() {
            return Ok(());
        }
        // Without a majority nothing is appended, or the log would grow at each look.
        self.0.confirm().await?;
        for (group, session) in silent {
            let step = LeaseStep::End;
            let op = Op::Lease(lease::LeaseCommand { session, step });
            tracing::info!(?group, node = %session.node, "a silent session loses its leases");
            let command = Payload(Command { group, op }.encode());
            // Only in this term: sessions may have told another leader since.
            self.0.raft.append_in_term(term, command).await;
        }
        Ok(())
    }
}

fn has_standing(answer: &LeasesAnswer, so: LeaseStanding) -> bool {
    matches!(answer, LeasesAnswer::Asked { standing, .. } if *standing == so)
}

/// Notes when this voter leads and when a majority answers it, and ends silent sessions, for as long
/// as the voter runs.
pub(crate) async fn keep(server: Weak<Server>) {
    let status = server
        .upgrade()
        .and_then(|server| Some(server.raft()?.status()));
    let Some(mut status) = status else {
        return;
    };
    loop {
        let term = status.borrow_and_update().term;
        let Some(server) = server.upgrade() else {
            return;
        };
        if let Some(RunningVoter { leader, raft, .. }) = server.voter.get() {
            leader.heard.begin(term);
            // A state that cannot be read stops this voter.
            if raft.leads()
                && let Ok(applied) = server.state.applied()
            {
                let applied = Version::new(applied.at.map_or(0, |at| at.index));
                leader.heard.lead(term, applied);
                if let Some(at) = raft.answered_at() {
                    leader.heard.note_majority(at);
                }
                // It is looked at again soon.
                let _ = timeout(QUORUM_TIMEOUT, LeaseLeader(leader).end_silent()).await;
            }
        }
        drop(server);
        tokio::select! {
            () = sleep(LOOK_EVERY) => {}
            changed = status.changed() => if changed.is_err() { return },
        }
    }
}

#[cfg(test)]
mod tests;
