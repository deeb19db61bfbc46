//! A node does not report a permanent refusal while the cause may be temporary.

use std::time::Duration;

use tokio::time::sleep;

use super::machines::{SimCluster, addr_of};
use crate::engine::protocol::{HOPS_MAX, Request, RequestBody, Response};
use crate::engine::raft::Raft;
use crate::node::{Network, TicketRefused};

#[tokio::test(start_paused = true)]
async fn stopping_voter_does_not_call_a_valid_ticket_revoked() {
    let cluster = SimCluster::voters(1, "a").await;
    let voter = &cluster.nodes[&'a'];
    let ticket = voter.ticket();
    let connected = Network::join_simulated(&ticket, &cluster.net);
    let connected = connected.await.unwrap();
    assert!(connected.ready().await);
    assert_eq!(voter.check_ticket(&ticket), Ok(()));

    let server = voter.node.server.as_ref().unwrap();
    assert!(server.raft().is_some_and(|raft| Raft::is_leader(raft)));
    server.state.close();
    assert_eq!(voter.check_ticket(&ticket), Err(TicketRefused::NotAVoter));
    let deadline = tokio::time::Instant::now() + Duration::from_secs(1);
    let request = Request::new(RequestBody::ReadIndex, HOPS_MAX, deadline);
    let response = connected.node.links.call(voter.node_id(), request.encode());
    let response = Response::decode(&response.await.unwrap()).unwrap();
    assert_eq!(response, Response::Redirect { leader: None });

    let joining = Network::join_simulated(&ticket, &cluster.net);
    let joining = joining.await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(joining.permanent_fault(), None, "{:#?}", joining.status());
}

#[tokio::test(start_paused = true)]
async fn observer_waits_while_two_voters_have_exchanged_addresses() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let observer = Network::join_simulated(cluster.nodes[&'a'].ticket(), &cluster.net);
    let observer = observer.await.unwrap();
    assert!(observer.ready().await);
    "abc".chars().for_each(|name| cluster.kill(name));
    let exchanged = [('a', 'b'), ('b', 'a'), ('c', 'c')];
    let exchanged = exchanged.map(|(name, at)| (name, addr_of(at).to_string()));
    let mut moved = Vec::new();
    for name in ['a', 'b'] {
        let voter = Network::builder("test").voters(exchanged.clone());
        let voter = voter.name(name).secret("a secret of the tests");
        let voter = voter.on_disk(&cluster.disks[&name]).simulated(&cluster.net);
        moved.push(voter.start().await.unwrap());
    }
    sleep(Duration::from_secs(20)).await;
    let errors = observer.status().voters.into_iter();
    let mut errors = errors.filter_map(|voter| voter.error);
    assert!(errors.any(|error| error.contains("does not hold this voter's key")));
    assert_eq!(observer.permanent_fault(), None);
}
