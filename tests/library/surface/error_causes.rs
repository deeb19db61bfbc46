//! The cause of a failure is part of the returned error.

use std::io;

use anyhow::Context;
use raft_once::task::{EnsureError, Tasks};
use raft_once::{InitError, Network, Once, OnceError};

use super::network;

async fn load_key() -> anyhow::Result<u32> {
    Err(io::Error::other("the disk is gone")).context("loading key")
}

#[derive(Debug, thiserror::Error)]
#[error("loading key")]
struct KeyError(#[source] io::Error);

async fn load_typed_key() -> Result<u32, KeyError> {
    Err(KeyError(io::Error::other("the disk is gone")))
}

fn assert_names_the_cause(error: impl Into<anyhow::Error>) {
    let report = format!("{:#}", error.into());
    assert!(report.contains("loading key: the disk is gone"), "{report}");
}

#[tokio::test]
async fn initializer_errors_keep_their_chain() {
    let network = network().await;
    let cell = Once::<u32>::writer(&network, "key");
    assert_names_the_cause(cell.get_or_try_init(load_key).await.unwrap_err());
    let typed = cell.get_or_try_init(load_typed_key).await;
    let typed = typed
        .map_err(InitError::flatten::<anyhow::Error>)
        .unwrap_err();
    assert!(typed.is::<KeyError>());
    assert_names_the_cause(typed);

    assert_names_the_cause(cell.get_or_try_init_exclusive(load_key).await.unwrap_err());
    let typed = cell
        .get_or_try_init_exclusive(load_typed_key)
        .await
        .map_err(OnceError::from)
        .unwrap_err();
    assert_eq!(typed, typed.clone());
    assert!(format!("{typed:?}").ends_with("loading key: the disk is gone"));
    assert!(std::error::Error::source(&typed).unwrap().is::<KeyError>());
    network.shutdown().await;
}

#[tokio::test]
async fn action_errors_keep_their_chain_also_for_other_replicas() {
    let network = network().await;
    let tasks = Tasks::new(&network, "shop");
    for _here_then_elsewhere in 0..2 {
        let failed = tasks.task("anyhow").ensure(|_| load_key()).await;
        assert_names_the_cause(failed.unwrap_err());
    }
    let typed = tasks.task("typed").ensure(|_| load_typed_key()).await;
    assert_names_the_cause(
        typed
            .map_err(EnsureError::flatten::<anyhow::Error>)
            .unwrap_err(),
    );
    network.shutdown().await;
}

#[tokio::test]
async fn chain_of_an_exclusive_initializer_names_each_cause_once() {
    let network = network().await;
    let cell = Once::<u32>::writer(&network, "key");
    let error = cell.get_or_try_init_exclusive(load_key).await.unwrap_err();
    let expected = "the initializer failed: loading key: the disk is gone";
    assert_eq!(format!("{:#}", anyhow::Error::from(error)), expected);

    let error = cell.get_or_try_init_exclusive(load_key).await.unwrap_err();
    let error = OnceError::from(error);
    assert_eq!(format!("{error:?}"), expected);
    assert_eq!(format!("{:#}", anyhow::Error::from(error)), expected);
    network.shutdown().await;
}

#[test]
fn error_for_a_ticket_without_a_secret_mentions_tickets() {
    let builder = Network::builder("shop").voters([("a", "127.0.0.1:7400")]);
    let message = builder.ticket().unwrap_err().to_string();
    assert!(
        message.starts_with("tickets ") && !message.contains("0.0.0.0"),
        "{message}"
    );
}
