use super::*;

#[tokio::test(start_paused = true)]
async fn stop_request_ends_the_retries_to_give_back_a_claim() {
    // The store is unavailable, because its directory is a file.
    let file = tempfile::NamedTempFile::new().unwrap();
    let store = TaskStore::Local(LocalTasks::open(file.path(), "default", "tests").unwrap());
    let within = Duration::from_secs(60);
    let stop = CancellationToken::new();
    stop.cancel();
    let start = Instant::now();
    let given_back = store.give_back("a", new_id(), Outcome::SUCCESS, within, &stop);
    assert_eq!(given_back.await.unwrap_err().code, UNAVAILABLE);
    assert!(start.elapsed() < within);
}
