//! The file of tasks, when it is made, and when the disk is full.

use super::*;

#[test]
fn full_disk_changes_nothing_at_all() {
    let folder = tempfile::tempdir().unwrap();
    let folder = Folder::make(folder.path()).unwrap();
    let database = Database::open_to_write(&folder, &CancellationToken::new()).unwrap();
    let never = CancellationToken::new();
    database.write(&never, |_| Ok(())).unwrap();
    let is_full = "PRAGMA max_page_count = 1";
    let limited = database.connection.query_row(is_full, [], |_| Ok(()));
    limited.unwrap();
    let refused = database.write(&never, |mut table| {
        table.put(b"large".into(), vec![0; 100_000]);
        table.put(b"small".into(), vec![0]);
        Ok(())
    });
    let problem = refused.unwrap_err();
    assert!(problem.message.contains("full"), "{}", problem.message);
    let small = database.read(&never, |table| Ok(table.get(b"small").unwrap()));
    assert_eq!(small.unwrap(), None);
}

#[test]
fn of_many_who_make_the_file_all_use_the_same_one() {
    let folder = tempfile::tempdir().unwrap();
    let folder = Folder::make(folder.path()).unwrap();
    let never = CancellationToken::new();
    std::thread::scope(|scope| {
        for key in 0..16_u8 {
            let (folder, never) = (&folder, &never);
            scope.spawn(move || {
                let database = Database::open_to_write(folder, &CancellationToken::new()).unwrap();
                let put = |mut table: Table| {
                    table.put(vec![key], vec![key]);
                    Ok(())
                };
                database.write(never, put).unwrap();
            });
        }
    });
    let database = Database::open_to_read(&folder, &CancellationToken::new())
        .unwrap()
        .unwrap();
    for key in 0..16 {
        let value = database.read(&never, |table| Ok(table.get(&[key]).unwrap()));
        assert_eq!(value.unwrap(), Some(vec![key]));
    }
    let mut left = fs::read_dir(folder.path()).unwrap();
    assert!(left.all(|entry| {
        [FILE, JOURNAL]
            .map(Into::into)
            .contains(&entry.unwrap().file_name())
    }));
}

#[test]
fn file_that_version_0_1_0_is_making_is_waited_for() {
    let folder = tempfile::tempdir().unwrap();
    let folder = Folder::make(folder.path()).unwrap();
    let path = folder.path().join(FILE);
    fs::write(&path, "").unwrap();
    std::thread::scope(|scope| {
        let read = scope.spawn(|| {
            Database::open_to_read(&folder, &CancellationToken::new()).map(|found| found.is_some())
        });
        let write = scope
            .spawn(|| Database::open_to_write(&folder, &CancellationToken::new()).map(|_| true));
        let old = Database::open(path).unwrap();
        let never = CancellationToken::new();
        let begin = || old.connection.execute_batch("BEGIN IMMEDIATE");
        old.patiently(&never, begin).unwrap();
        let table = TABLE.split_once("BEGIN IMMEDIATE;").unwrap().1;
        let fill = table.replace("COMMIT;", "");
        old.connection.execute_batch(&fill).unwrap();
        old.patiently(&never, || old.connection.execute_batch("COMMIT"))
            .unwrap();
        assert_eq!(read.join().unwrap(), Ok(true));
        assert_eq!(write.join().unwrap(), Ok(true));
    });
}

#[test]
fn journal_of_a_lost_file_changes_no_new_one() {
    let folder = tempfile::tempdir().unwrap();
    let folder = Folder::make(folder.path()).unwrap();
    let journal = folder.path().join(JOURNAL);
    fs::write(&journal, "of the lost file").unwrap();
    let refused = Database::open_to_write(&folder, &CancellationToken::new())
        .err()
        .unwrap();
    assert!(refused.message.contains("delete"), "{}", refused.message);
    fs::remove_file(journal).unwrap();
    Database::open_to_write(&folder, &CancellationToken::new()).unwrap();
}

#[test]
fn stop_request_ends_the_wait_to_open_a_locked_file() {
    let folder = tempfile::tempdir().unwrap();
    let folder = Folder::make(folder.path()).unwrap();
    let stop = CancellationToken::new();
    let holder = Database::open_to_write(&folder, &stop).unwrap();
    holder.connection.execute_batch("BEGIN EXCLUSIVE").unwrap();
    stop.cancel();
    let read = Database::open_to_read(&folder, &stop).err().unwrap();
    let write = Database::open_to_write(&folder, &stop).err().unwrap();
    for problem in [read, write] {
        assert!(problem.message.contains("to stop"), "{}", problem.message);
    }
}
