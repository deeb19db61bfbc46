use super::*;

#[tokio::test(start_paused = true)]
async fn stop_request_ends_the_retries_to_release_a_claim() {
    // The store is unavailable, because its directory is a file.
    let file = tempfile::NamedTempFile::new().unwrap();
    let store = TaskStore::Local(LocalTasks::open(file.path(), "default", "tests").unwrap());
    let record_timeout = Duration::from_secs(60);
    let stop = CancellationToken::new();
    stop.cancel();
    let start = Instant::now();
    let released =
        store.release_claim("a", new_claim_id(), Outcome::SUCCESS, record_timeout, &stop);
    assert_eq!(released.await.unwrap_err().code, UNAVAILABLE);
    assert!(start.elapsed() < record_timeout);
}

#[tokio::test]
async fn hint_for_an_unconfirmed_change_has_the_namespace_and_quotes_the_task() {
    let dir = tempfile::tempdir().unwrap();
    let store = TaskStore::Local(LocalTasks::open(dir.path(), "shop", "tests").unwrap());
    let change = async { Err::<(), _>(TaskError::NO_RESPONSE.into()) };
    let error = store.change("a b", change).await.unwrap_err();
    assert!(
        error.message.contains("`once -n shop get 'a b'`"),
        "{error:?}"
    );
}
