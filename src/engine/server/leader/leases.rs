//! The leader's handling of leases: it grants them, records session heartbeats, and ends sessions
//! whose TTL has expired.
//!
//! Invariant: the leader starts a TTL no earlier than the holder does, so the holder stops relying
//! on a lease before it can be granted again.

use tokio::time::timeout;

use super::{Leader, LeaderError};
use crate::engine::protocol::{ClaimHint, LeasesQuery, LeasesResponse, Response};
use crate::engine::raft::Payload;
use crate::engine::server::QUORUM_TIMEOUT;
use crate::engine::state_machine::lease::{
    self, Acquire, LeaseCommand, LeaseState, LeaseStep, SessionId,
};
use crate::engine::state_machine::{self, Command, Op};
use crate::id::{GroupId, Version};

/// Handles lease commands and renewals on the leader.
pub(crate) struct LeaseLeader<'a>(pub(crate) &'a Leader);

impl LeaseLeader<'_> {
    /// Commits a lease command. Only an acquisition is checked first.
    pub(crate) async fn commit(
        &self,
        group: GroupId,
        command: LeaseCommand,
    ) -> Result<Response, LeaderError> {
        if let LeaseStep::Acquire(request) = &command.step {
            let response = self.acquire(group, command.session, request).await;
            return response.map(Response::Leases);
        }

        let op = Op::Lease(command);
        let reply = self.0.write(Command { group, op }).await?;
        Ok(self.0.committed(reply))
    }

    /// Tries to acquire a lease. Nothing is logged unless the lease is free, because waiters poll
    /// frequently.
    async fn acquire(
        &self,
        group: GroupId,
        session: SessionId,
        request: &Acquire,
    ) -> Result<LeasesResponse, LeaderError> {
        // Renew before the write, because the holder counts its TTL from before it sent the
        // request.
        let renew = || self.0.liveness.renew_session(self.0.term(), group, session);
        if !renew() {
            // The session may have been renewing with a newer leader, so only a confirmed leader
            // may declare it expired.
            self.0.confirm_leadership().await?;
            if !renew() {
                return Ok(LeasesResponse::Renewed(false));
            }
        }

        let turns = &self.0.lease_turns;
        let key = (group, request.name.clone());
        let evaluate = || self.evaluate(group, session, request);
        let (mut version, mut state) = evaluate()?;

        // Leave a free lease to the nodes that have waited longer. One of them may take it
        // meanwhile, so evaluate the request again after the wait.
        let mut turn = None;
        if state == LeaseState::Free {
            turn = turns.wait_for_turn(&key, session.node).await;
        }
        if turn.is_some() {
            (version, state) = evaluate()?;
        }

        // A response that the lease is held or acquired is final, and so needs a current state.
        // `Free` is decided by the log below, and after `Changed` the client retries with the
        // version in the response.
        if matches!(state, LeaseState::Held | LeaseState::Acquired(_)) {
            // This voter may have been deposed, or may not have applied everything that its
            // predecessor acknowledged.
            self.0.confirm_leadership().await?;
            (version, state) = evaluate()?;
        }

        if state == LeaseState::Free {
            self.propose_acquisition(group, session, request).await?;
            (version, state) = evaluate()?;
        }

        let has_acquired = matches!(state, LeaseState::Acquired(_));

        // End the turn here, which lets the other nodes' requests continue.
        if let Some(mut ended) = turn {
            ended.has_acquired = has_acquired;
        }

        if !has_acquired && ClaimHint::of(request.claim) == ClaimHint::Waits {
            turns.record_waiter(key.clone(), session.node, request.claim);
        }
        Ok(LeasesResponse::Acquire { version, state })
    }

    /// Logs an acquisition unless it is a reservation for which there is no room. The lease then
    /// stays free, as it does in a full namespace.
    async fn propose_acquisition(
        &self,
        group: GroupId,
        session: SessionId,
        request: &Acquire,
    ) -> Result<(), LeaderError> {
        // The charge is held until the write has ended, after which the lease counts as held.
        let _charge = match ClaimHint::of(request.claim) {
            ClaimHint::Reserves(reserver) => {
                let quota = &self.0.reservation_quota;
                let charge = quota.charge(&self.0.rows()?, group, &request.name, reserver)?;
                if charge.is_none() {
                    return Ok(());
                }
                charge
            }
            ClaimHint::None | ClaimHint::Waits => None,
        };

        let step = LeaseStep::Acquire(request.clone());
        let op = Op::Lease(LeaseCommand { session, step });
        self.0.write(Command { group, op }).await?;
        Ok(())
    }

    /// Returns the namespace's version and the state of the lease for `request`, according to this
    /// voter's applied state.
    fn evaluate(
        &self,
        group: GroupId,
        session: SessionId,
        request: &Acquire,
    ) -> Result<(Version, LeaseState), LeaderError> {
        let rows = self.0.rows()?;
        let state = lease::get(&rows, group, &request.name)?.state_for(&session, request);
        Ok((state_machine::version(&rows, group)?, state))
    }

    /// Renews a session, and responds with whether it still holds its leases.
    pub(crate) async fn handle_query(
        &self,
        group: GroupId,
        query: LeasesQuery,
    ) -> Result<LeasesResponse, LeaderError> {
        let LeasesQuery::Renew(session) = query;

        // Any later leader is elected after this confirmation, and then grants the session a full
        // TTL. `dispatch_in_term` discards the response if the term has changed by then.
        self.0.confirm_term().await?;

        // The order matters: an ending session is marked expired first, and its row is deleted
        // later.
        let is_alive = self.0.liveness.renew_session(self.0.term(), group, session);
        let has_leases = lease::has_session(&self.0.rows()?, group, session)?;
        Ok(LeasesResponse::Renewed(is_alive && has_leases))
    }

    /// Proposes to end every expired session. One that still exists at the next check is proposed
    /// again.
    pub(super) async fn end_expired_sessions(&self) -> Result<(), LeaderError> {
        let term = self.0.term();
        let expired = self.find_expired_sessions(term).await?;
        if expired.is_empty() {
            return Ok(());
        }

        // Append nothing without a quorum, or the log would grow with every check.
        let confirmed = timeout(QUORUM_TIMEOUT, self.0.confirm_leadership()).await;
        confirmed.unwrap_or(Err(LeaderError::NotLeader))?;

        for (group, session) in expired {
            let step = LeaseStep::End;
            let op = Op::Lease(LeaseCommand { session, step });
            tracing::info!(?group, node = %session.node, "session expired; releasing its leases");
            let command = Payload(Command { group, op }.encode());

            // Append only in this term: the session may since have renewed with another leader.
            let appended = timeout(QUORUM_TIMEOUT, self.0.raft.append_in_term(term, command));
            appended.await.map_err(|_| LeaderError::Indeterminate)?;
        }
        Ok(())
    }

    /// Checks the stored sessions one page at a time, and lets Raft run in between.
    async fn find_expired_sessions(
        &self,
        term: u64,
    ) -> Result<Vec<(GroupId, SessionId)>, LeaderError> {
        let mut expired = Vec::new();
        let mut cursor = Vec::new();
        loop {
            let (sessions, next) = lease::sessions(&self.0.rows()?, cursor)?;
            expired.extend(self.0.liveness.check_sessions(term, sessions));
            let Some(next) = next else { break };
            cursor = next;
            tokio::task::yield_now().await;
        }

        self.0.liveness.forget_unchecked_sessions(term);
        Ok(expired)
    }
}

#[cfg(test)]
mod tests;
