//! The ticket registry: records which tickets have been used and which are revoked. Both facts are
//! write-once slots of an internal map.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{QUORUM_TIMEOUT, Server};
use crate::engine::peer::TicketScope;
use crate::engine::protocol::{RequestBody, Response};
use crate::engine::state_machine::{Command, Op, Proposal, SlotKey, slots};
use crate::engine::storage::{StorageError, VoterState};
use crate::id::{GroupId, ProposalId};

/// The maximum number of recorded tickets. Further tickets work, but are listed only once they are
/// revoked.
const TICKETS_MAX: u64 = 10_000;

/// The maximum number of first uses that are being recorded concurrently.
pub(super) const CONCURRENT_RECORDINGS_MAX: usize = 16;

/// A voter that fails to record a first use tries again after this long, up to `ATTEMPTS_MAX`
/// times.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: u32 = 60;

/// Slot key prefixes. The ticket name follows.
const USED: u8 = b'u';
const REVOKED: u8 = b'r';

/// Returns the group ID of the ticket map.
pub(crate) fn group() -> GroupId {
    // Every applied command and every request of a ticket holder is compared with it.
    static GROUP: LazyLock<GroupId> =
        LazyLock::new(|| GroupId::of_map("raft-once/tickets", "ticket"));
    *GROUP
}

/// Returns the slot that records a ticket's first use. Its value is the ticket's scope.
pub(crate) fn used_slot(ticket: &str) -> SlotKey {
    [&[USED], ticket.as_bytes()].concat()
}

/// Returns the slot that, once decided, revokes a ticket permanently.
pub(crate) fn revoked_slot(ticket: &str) -> SlotKey {
    [&[REVOKED], ticket.as_bytes()].concat()
}

/// Parses a slot key into the ticket name and whether it is a revocation.
pub(crate) fn parse_slot(slot: &[u8]) -> Option<(String, bool)> {
    let (&prefix, name) = slot.split_first()?;
    let name = String::from_utf8(name.into()).ok()?;
    Some((name, prefix == REVOKED))
}

fn has_slot(state: &VoterState, slot: &SlotKey) -> Result<bool, StorageError> {
    Ok(slots::record(&state.read()?, group(), slot)?.is_some())
}

/// Returns whether a ticket is revoked. An error means that this voter is stopping and cannot read
/// its state, so it must neither accept the ticket nor refuse it permanently.
pub(super) fn is_revoked(state: &VoterState, ticket: &str) -> Result<bool, StorageError> {
    has_slot(state, &revoked_slot(ticket))
}

/// Records the first use of a ticket, so that operators find it.
///
/// Each voter that sees the ticket proposes the record, because a short command may never reach
/// the leader. Duplicates are harmless: the slot keeps the first.
pub(super) fn record_first_use(server: &Arc<Server>, scope: &TicketScope) {
    // A voter that cannot read its state is stopping, and records nothing.
    if has_slot(&server.state, &used_slot(scope.ticket_name())).unwrap_or(true) {
        return;
    }

    // Without a quorum these tasks would pile up. A skipped ticket is recorded at its next use.
    let Ok(permit) = server.ticket_record_permits.clone().try_acquire_owned() else {
        return;
    };

    let this = server.clone();
    let scope = scope.clone();
    server.links.context.spawn(async move {
        for _ in 0..ATTEMPTS_MAX {
            let reader = this.state.read();
            let count = reader.and_then(|rows| slots::count(&rows, group()));
            let is_recorded = has_slot(&this.state, &used_slot(scope.ticket_name()));
            let has_room = matches!(count, Ok(..TICKETS_MAX));
            if is_recorded.unwrap_or(true) || !has_room {
                break;
            }

            if commit_use(&this, &scope).await {
                break;
            }
            sleep(RETRY_BACKOFF).await;
        }
        drop(permit);
    });
}

/// Proposes the record of a ticket's first use. Returns whether it has committed.
async fn commit_use(server: &Server, scope: &TicketScope) -> bool {
    let value = scope.encode();
    let random = server.links.context.random();
    let op = Op::Set {
        slot: used_slot(scope.ticket_name()),
        proposal: Proposal {
            id: ProposalId::new(random, server.local_id, random, &value),
            value: value.into(),
            proposed_at_ms: server.clock.now_ms(),
        },
        name: None,
    };

    let command = Command { group: group(), op };
    let body = RequestBody::Commit(command.encode());
    let response = server.handle(body, Instant::now() + QUORUM_TIMEOUT).await;
    matches!(response, Response::Committed { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::tuned::TunedCluster;

    async fn listed(voters: &TunedCluster) -> Vec<String> {
        let tickets = voters.node('a').tickets().await.unwrap();
        tickets.into_iter().map(|ticket| ticket.name).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn ticket_seen_by_all_voters_is_listed_once_and_costs_no_later_entry() {
        let voters = TunedCluster::voters("abc").await;
        let use_everywhere = || {
            for name in "abc".chars() {
                record_first_use(voters.server(name), &TicketScope::run().name("web"));
            }
        };

        use_everywhere();
        sleep(RETRY_BACKOFF / 2).await;
        assert_eq!(listed(&voters).await, ["web"]);

        let recorded = voters.committed('a').await;
        use_everywhere();
        sleep(RETRY_BACKOFF * ATTEMPTS_MAX).await;
        assert_eq!(voters.committed('a').await, recorded);
    }

    #[tokio::test(start_paused = true)]
    async fn ticket_that_only_a_follower_sees_is_recorded_immediately() {
        let voters = TunedCluster::voters("abc").await;
        let (_, others) = voters.roles().await;
        let delay = Duration::from_millis(5);
        voters.set_delay(delay);

        record_first_use(voters.server(others[0]), &TicketScope::run().name("web"));
        sleep(10 * delay).await;
        assert_eq!(listed(&voters).await, ["web"]);
    }
}
