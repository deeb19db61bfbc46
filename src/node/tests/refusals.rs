//! Requests that the voters refuse permanently.

use std::time::Duration;

use tokio::time::Instant;

use super::start_voters;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::RequestBody;
use crate::engine::transport::sim::SimNet;
use crate::node::Network;
use crate::task::{TaskError, Tasks};

#[tokio::test(start_paused = true)]
async fn refused_request_fails_without_a_delay_and_status_names_cause() {
    let net = SimNet::new(1);
    let mut nodes = start_voters(&net).await;
    let observer = Network::join_simulated(nodes[0].ticket(), &net);
    nodes.push(observer.await.unwrap());
    for node in &nodes {
        assert!(node.ready().await);
        assert_eq!(node.status().last_refusal, None);

        let started_at = Instant::now();
        let malformed = RequestBody::Commit([0xff].into());
        let deadline = started_at + Duration::from_secs(5);
        let response = node.client().request(malformed, deadline).await;
        let refused = RequestError::Refused("the command is malformed".into());
        assert_eq!(response, Err(refused));
        assert!(started_at.elapsed() < Duration::from_millis(100));

        let cause = node.status().last_refusal;
        assert_eq!(cause.as_deref(), Some("the command is malformed"));
    }
}

#[tokio::test(start_paused = true)]
async fn page_from_an_overlong_name_is_invalid_rather_than_offline() {
    let nodes = start_voters(&SimNet::new(1)).await;
    assert!(nodes[0].ready().await);
    let tasks = Tasks::new(&nodes[0], "tests");
    assert_eq!(tasks.page(&"x".repeat(1_024), 1).await, Ok((vec![], None)));
    let page = tasks.page(&"x".repeat(1_025), 1).await;
    assert!(matches!(page, Err(TaskError::Invalid(_))), "{page:?}");
}
