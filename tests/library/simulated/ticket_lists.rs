//! Listings of more tickets than one page holds.

use futures::future::try_join_all;
use raft_once::{Network, TicketScope};

use crate::support::simulated::*;

/// A ticket's use and its revocation are separate rows, here on different pages of 1,024 rows.
#[tokio::test(start_paused = true)]
async fn ticket_is_listed_once_with_its_use_and_its_revocation() {
    let cluster = Cluster::start(1, 1).await;
    let voter = &cluster.voters[0];
    let names: Vec<String> = (0..1_100).map(|n| format!("ticket-{n:04}")).collect();
    let ticket = voter.ticket_for(TicketScope::run().name(&names[0]));
    let _user = Network::join_simulated(ticket.unwrap(), &cluster.net).await;
    let recorded = async {
        while voter.tickets().await.unwrap().is_empty() {
            tokio::time::sleep(ms(10)).await;
        }
    };
    within("the use is recorded", STEP_TIMEOUT, recorded).await;
    let revoked = try_join_all(names.iter().map(|name| voter.revoke_ticket(name)));
    revoked.await.unwrap();

    let tickets = voter.tickets().await.unwrap();
    assert!(tickets.iter().map(|ticket| &ticket.name).eq(&names));
    assert!(tickets.iter().all(|ticket| ticket.revoked_at.is_some()));
    assert!(tickets[0].used_at.is_some() && tickets[1].used_at.is_none());
}
