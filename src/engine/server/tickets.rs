//! The tickets of a cluster: which were used, and which were revoked. Both are slots of a map of
//! their own, so that they are written once, as everything else.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{QUORUM_TIMEOUT, Server};
use crate::engine::peer::TicketScope;
use crate::engine::protocol::{Ask, Response};
use crate::engine::state_machine::{Command, Op, Proposal, SlotKey, slots};
use crate::engine::storage::{StorageFailed, VoterState};
use crate::id::{GroupId, ProposalId};

/// How many tickets are recorded. Later ones work, but are not listed until they are revoked.
const TICKETS_MAX: u64 = 10_000;

/// How many first uses are recorded at a time.
pub(super) const RECORDS_MAX: usize = 16;

/// How often a voter looks whether a ticket is recorded, and how many times. The leader records it at
/// once, and the other voters if it did not after so many looks.
const CHECK_AGAIN: Duration = Duration::from_secs(1);
const CHECKS_MAX: u32 = 60;
const LEADER_CHECKS: u32 = 5;

/// What a slot says about the ticket whose name follows.
const USED: u8 = b'u';
const REVOKED: u8 = b'r';

/// The map of the tickets.
pub(crate) fn group() -> GroupId {
    GroupId::of_map("raft-once/tickets", "ticket")
}

/// Its record has the scope of the ticket.
pub(crate) fn used(ticket: &str) -> SlotKey {
    [&[USED], ticket.as_bytes()].concat()
}

/// A ticket with such a record is refused for good.
pub(crate) fn revoked(ticket: &str) -> SlotKey {
    [&[REVOKED], ticket.as_bytes()].concat()
}

/// The name of a ticket in this map, and whether the slot says that it was revoked.
pub(crate) fn ticket_of(slot: &[u8]) -> Option<(String, bool)> {
    let (&what, name) = slot.split_first()?;
    let name = String::from_utf8(name.into()).ok()?;
    Some((name, what == REVOKED))
}

fn has_slot(state: &VoterState, slot: &SlotKey) -> Result<bool, StorageFailed> {
    Ok(slots::record(&state.read()?, group(), slot)?.is_some())
}

/// A voter that cannot read its disk is about to stop.
pub(super) fn is_revoked(state: &VoterState, ticket: &str) -> bool {
    has_slot(state, &revoked(ticket)).unwrap_or(true)
}

/// Records the first use of a ticket, so that operators find it.
pub(super) fn note_use(server: &Arc<Server>, scope: &TicketScope) {
    if has_slot(&server.state, &used(scope.ticket_name())).unwrap_or(true) {
        return;
    }
    // Without a majority they would pile up. It is recorded at the next use then.
    let Ok(permit) = server.ticket_records.clone().try_acquire_owned() else {
        return;
    };
    let (this, scope) = (server.clone(), scope.clone());
    server.links.spawn(async move {
        // An observer links all voters at once, and one record is enough.
        for check in 0..CHECKS_MAX {
            let count = this.state.read();
            let count = count.and_then(|rows| slots::count(&rows, group()));
            let is_known = has_slot(&this.state, &used(scope.ticket_name()));
            if is_known.unwrap_or(true) || !matches!(count, Ok(..TICKETS_MAX)) {
                break;
            }
            let leads = this.touch.borrow().leader == Some(this.me);
            if (leads || check >= LEADER_CHECKS) && record_use(&this, &scope).await {
                break;
            }
            sleep(CHECK_AGAIN).await;
        }
        drop(permit);
    });
}

async fn record_use(server: &Server, scope: &TicketScope) -> bool {
    let (value, random) = (scope.encode(), server.links.random());
    let op = Op::Set {
        slot: used(scope.ticket_name()),
        proposal: Proposal {
            id: ProposalId::new(random, server.me, random, &value),
            value: value.into(),
            proposed_at_ms: server.clock.now_ms(),
        },
        name: None,
    };
    let command = Command { group: group(), op };
    let ask = Ask::Commit(command.encode());
    let answer = server.ask(ask, Instant::now() + QUORUM_TIMEOUT).await;
    matches!(answer, Response::Committed { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::tuned::Tuned;

    const ALL_HAVE_LOOKED: Duration = CHECK_AGAIN.saturating_mul(2 * LEADER_CHECKS);

    async fn listed(voters: &Tuned) -> Vec<String> {
        let tickets = voters.node('a').tickets().await.unwrap();
        tickets.into_iter().map(|ticket| ticket.name).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn ticket_that_all_voters_see_is_recorded_at_once_and_by_one_entry() {
        let voters = Tuned::voters("abc").await;
        let before = voters.committed('a').await;
        for name in "abc".chars() {
            note_use(voters.server(name), &TicketScope::run().name("web"));
        }
        sleep(CHECK_AGAIN / 2).await;
        assert_eq!(listed(&voters).await, ["web"]);
        sleep(ALL_HAVE_LOOKED).await;
        assert_eq!(voters.committed('a').await, before + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn ticket_that_the_leader_does_not_see_is_recorded_by_another_voter() {
        let voters = Tuned::voters("abc").await;
        let (_, others) = voters.roles().await;
        voters.set_delay(Duration::from_millis(5));
        note_use(voters.server(others[0]), &TicketScope::run().name("web"));
        sleep(ALL_HAVE_LOOKED).await;
        assert_eq!(listed(&voters).await, ["web"]);
    }
}
