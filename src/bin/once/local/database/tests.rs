//! Tests of database creation, locking and full disks.

use super::*;

#[test]
fn full_disk_rolls_back_the_whole_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let dir = StateDir::create(dir.path()).unwrap();
    let database = Database::open_to_write(&dir, &CancellationToken::new()).unwrap();
    let never_canceled = CancellationToken::new();
    database.write(&never_canceled, |_| Ok(())).unwrap();
    let limit_size = "PRAGMA max_page_count = 1";
    let limited = database.connection.query_row(limit_size, [], |_| Ok(()));
    limited.unwrap();
    let result = database.write(&never_canceled, |mut table| {
        table.put(b"large".into(), vec![0; 100_000]);
        table.put(b"small".into(), vec![0]);
        Ok(())
    });
    let error = result.unwrap_err();
    assert!(error.message.contains("full"), "{}", error.message);
    let small = database.read(&never_canceled, |table| {
        Ok(table.get(b"small").unwrap().map(Vec::from))
    });
    assert_eq!(small.unwrap(), None);
}

#[test]
fn concurrent_creators_share_one_database() {
    let dir = tempfile::tempdir().unwrap();
    let dir = StateDir::create(dir.path()).unwrap();
    let never_canceled = CancellationToken::new();
    std::thread::scope(|scope| {
        for key in 0..16_u8 {
            let (dir, never_canceled) = (&dir, &never_canceled);
            scope.spawn(move || {
                let database = Database::open_to_write(dir, &CancellationToken::new()).unwrap();
                let put = |mut table: Table| {
                    table.put(vec![key], vec![key]);
                    Ok(())
                };
                database.write(never_canceled, put).unwrap();
            });
        }
    });
    let database = Database::open_to_read(&dir, &CancellationToken::new())
        .unwrap()
        .unwrap();
    for key in 0..16 {
        let value = database.read(&never_canceled, |table| {
            Ok(table.get(&[key]).unwrap().map(Vec::from))
        });
        assert_eq!(value.unwrap(), Some(vec![key]));
    }
    let mut entries = fs::read_dir(dir.path()).unwrap();
    assert!(entries.all(|entry| {
        [DATABASE_FILE, JOURNAL_FILE]
            .map(Into::into)
            .contains(&entry.unwrap().file_name())
    }));
}

#[test]
fn open_waits_while_version_0_1_0_creates_the_schema() {
    let dir = tempfile::tempdir().unwrap();
    let dir = StateDir::create(dir.path()).unwrap();
    let path = dir.path().join(DATABASE_FILE);
    fs::write(&path, "").unwrap();
    std::thread::scope(|scope| {
        let read = scope.spawn(|| {
            Database::open_to_read(&dir, &CancellationToken::new())
                .map(|database| database.is_some())
        });
        let write =
            scope.spawn(|| Database::open_to_write(&dir, &CancellationToken::new()).map(|_| true));
        let old = Database::open(path).unwrap();
        let never_canceled = CancellationToken::new();
        let begin = || old.connection.execute_batch("BEGIN IMMEDIATE");
        old.retry_while_busy(&never_canceled, begin).unwrap();
        let table = SCHEMA.split_once("BEGIN IMMEDIATE;").unwrap().1;
        let create_schema = table.replace("COMMIT;", "");
        old.connection.execute_batch(&create_schema).unwrap();
        old.retry_while_busy(&never_canceled, || old.connection.execute_batch("COMMIT"))
            .unwrap();
        assert_eq!(read.join().unwrap(), Ok(true));
        assert_eq!(write.join().unwrap(), Ok(true));
    });
}

#[test]
fn leftover_journal_prevents_creating_a_new_database() {
    let dir = tempfile::tempdir().unwrap();
    let dir = StateDir::create(dir.path()).unwrap();
    let journal = dir.path().join(JOURNAL_FILE);
    fs::write(&journal, "of the lost file").unwrap();
    let error = Database::open_to_write(&dir, &CancellationToken::new())
        .err()
        .unwrap();
    assert!(error.message.contains("move once.db"), "{}", error.message);
    fs::remove_file(journal).unwrap();
    Database::open_to_write(&dir, &CancellationToken::new()).unwrap();
}

#[test]
fn stop_request_ends_the_wait_to_open_a_locked_file() {
    let dir = tempfile::tempdir().unwrap();
    let dir = StateDir::create(dir.path()).unwrap();
    let stop = CancellationToken::new();
    let holder = Database::open_to_write(&dir, &stop).unwrap();
    holder.connection.execute_batch("BEGIN EXCLUSIVE").unwrap();
    stop.cancel();
    let read = Database::open_to_read(&dir, &stop).err().unwrap();
    let write = Database::open_to_write(&dir, &stop).err().unwrap();
    for error in [read, write] {
        assert!(error.message.contains("to stop"), "{}", error.message);
    }
}
