//! Snapshot transfer to a lagging follower, over unreliable connections.

use super::*;

fn start(disk: &SimDisk, retained_versions_max: u64) -> VoterState {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        retained_versions_max,
        batch_rows: 3,
        ..StateConfig::default()
    };
    VoterState::open(&disk, config).unwrap()
}

/// Opens a state with the default settings.
fn start_with_memory(disk: &SimDisk) -> VoterState {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    VoterState::open(&disk, StateConfig::default()).unwrap()
}

/// Returns a durable state that has applied the log up to `upto`.
fn at_entry(history: &History, rng: &mut StdRng, upto: u64) -> (SimDisk, VoterState) {
    let disk = SimDisk::new(rng.random());
    let state = start(&disk, RETAINED_VERSIONS_MAX);
    history.apply(rng, &state, upto).unwrap();
    state.persist().unwrap();
    (disk, state)
}

/// Transfers all pages without faults, and returns them.
fn send(from: &VoterState, to: &VoterState, bytes_max: usize) -> Vec<StatePage> {
    let reader = from.read_stored().unwrap();
    let (mut request, mut pages) = (to.next_page_request().unwrap(), vec![]);
    while let Some(page) = reader.next_page(&request, bytes_max).unwrap() {
        request = to.stage_page(&page).unwrap();
        pages.push(page);
    }
    pages
}

fn install(from: &VoterState, to: &VoterState) -> Result<(), StorageError> {
    let applied = from.applied().unwrap();
    to.install(applied.at.unwrap(), &applied.membership)
}

#[test]
fn many_changes_are_sent_in_full_except_after_a_transfer_or_without_disk_space() {
    use super::super::pages::{CHEAP_CHANGES, changes_max};

    let disk = SimDisk::new(1);
    let leader = start_with_memory(&disk);
    let at = |index| LogPosition { term: 1, index };
    for (index, count) in [(1, 1), (2, 1), (3, CHEAP_CHANGES)] {
        let mut rows = leader.write().unwrap();
        for key in 0..count {
            rows.put([index, key].map(u64::to_be_bytes).concat(), vec![7]);
        }
        rows.commit(at(index), None).unwrap();
        leader.flush().unwrap();
    }
    let is_full = |applied| {
        let request = PageRequest {
            applied: Some(applied),
            transfer: None,
        };
        let page = leader.read_stored().unwrap().next_page(&request, 200);
        page.unwrap().unwrap().snapshot.is_full
    };
    assert!(is_full(1) && !is_full(2));
    disk.set_free_bytes(2 * leader.file_bytes());
    assert!(!is_full(1));
    disk.set_free_bytes(3 * leader.file_bytes());
    leader.retain_changes_since(at(3));
    assert!(is_full(1));
    leader.retain_changes_since(at(1));
    assert!(!is_full(1));

    // Many rows, or a few large ones, make a full snapshot expensive.
    assert_eq!(changes_max(4_000_000, 1 << 30), 1_000_000);
    assert_eq!(changes_max(100_000, 1 << 32), 1 << 20);
}

#[test]
fn snapshot_replaces_unflushed_changes() {
    let mut rng = StdRng::seed_from_u64(2);
    let history = History::new(&mut rng, 100);
    let (_, leader) = at_entry(&history, &mut rng, 100);
    let follower = start_with_memory(&SimDisk::new(2));
    history.apply(&mut rng, &follower, 60).unwrap();
    send(&leader, &follower, 200);
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 100);
}

/// The follower advances between a request and its page. A crash may then preserve the staged pages
/// but lose later commits.
#[test]
fn staged_pages_stay_valid_after_crash() {
    let mut rng = StdRng::seed_from_u64(4);
    let history = History::new(&mut rng, 300);
    let (_, leader) = at_entry(&history, &mut rng, 300);
    let disk = SimDisk::new(4);
    let follower = start_with_memory(&disk);
    history.apply(&mut rng, &follower, 100).unwrap();
    let request = follower.next_page_request().unwrap();
    history.apply(&mut rng, &follower, 200).unwrap();
    let reader = leader.read_stored().unwrap();
    let page = reader.next_page(&request, 200);
    follower.stage_page(&page.unwrap().unwrap()).unwrap();
    follower.persist().unwrap();
    history.apply(&mut rng, &follower, 250).unwrap();
    drop(follower);
    let follower = start_with_memory(&disk.kill());
    assert_eq!(history.check(&follower), 200);
    while let Some(page) = reader
        .next_page(&follower.next_page_request().unwrap(), 200)
        .unwrap()
    {
        follower.stage_page(&page).unwrap();
    }
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 300);
}

/// The leader read the page for the state that the follower had before its crash.
#[test]
fn page_for_state_lost_in_crash_is_ignored() {
    let mut rng = StdRng::seed_from_u64(5);
    let history = History::new(&mut rng, 300);
    let (_, leader) = at_entry(&history, &mut rng, 300);
    let (disk, follower) = at_entry(&history, &mut rng, 100);
    history.apply(&mut rng, &follower, 200).unwrap();
    let request = follower.next_page_request().unwrap();
    drop(follower);
    let follower = start(&disk.kill(), RETAINED_VERSIONS_MAX);
    assert_eq!(history.check(&follower), 100);
    let page = leader.read_stored().unwrap().next_page(&request, 200);
    let next_request = follower.stage_page(&page.unwrap().unwrap()).unwrap();
    assert!(
        next_request == follower.next_page_request().unwrap() && next_request.transfer.is_none()
    );
    send(&leader, &follower, 200);
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 300);
}

#[test]
fn incremental_snapshot_sends_each_row_once() {
    let mut rng = StdRng::seed_from_u64(1);
    let history = History::new(&mut rng, 300);
    let (_, leader) = at_entry(&history, &mut rng, 300);
    for behind in [1, 20, 100] {
        let (_, follower) = at_entry(&history, &mut rng, 300 - behind);
        let pages = send(&leader, &follower, 200);
        assert!(
            pages.len() > behind as usize / 20 && pages.iter().all(|page| !page.snapshot.is_full)
        );
        let rows = pages.iter().flat_map(|page| &page.rows);
        let mut live_rows: Vec<_> = rows.filter(|(_, stored)| !stored.is_empty()).collect();
        let count = live_rows.len();
        live_rows.sort();
        live_rows.dedup_by_key(|(key, _)| key);
        assert_eq!(live_rows.len(), count);
        assert_eq!(
            history.check(&follower),
            300 - behind,
            "nothing changes before the install"
        );
        install(&leader, &follower).unwrap();
        assert_eq!(history.check(&follower), 300);
    }
}

#[test]
fn new_or_far_behind_follower_gets_full_snapshot() {
    let mut rng = StdRng::seed_from_u64(2);
    let history = History::new(&mut rng, 300);
    let leader = start(&SimDisk::new(1), 50);
    history.apply(&mut rng, &leader, 300).unwrap();
    leader.persist().unwrap();
    for (at, is_full) in [(0, true), (200, true), (240, true), (290, false)] {
        let (_, follower) = at_entry(&history, &mut rng, at);
        let pages = send(&leader, &follower, 5_000);
        assert!(
            pages.iter().all(|page| page.snapshot.is_full == is_full),
            "{at}"
        );
        install(&leader, &follower).unwrap();
        assert_eq!(history.check(&follower), 300);
        // An installed snapshot has no change index, so this voter can only send a full one.
        let (_, next) = at_entry(&history, &mut rng, 299);
        assert!(send(&follower, &next, 5_000)[0].snapshot.is_full);
        install(&follower, &next).unwrap();
        assert_eq!(history.check(&next), 300);
    }
}

/// Otherwise a busy leader would send full snapshots repeatedly.
#[test]
fn changes_since_sent_snapshot_are_retained() {
    let mut rng = StdRng::seed_from_u64(6);
    let history = History::new(&mut rng, 300);
    let leader = start(&SimDisk::new(1), 50);
    history.apply(&mut rng, &leader, 100).unwrap();
    leader.persist().unwrap();
    let (_, follower) = at_entry(&history, &mut rng, 0);
    let reader = leader.read_stored().unwrap();
    leader.retain_changes_since(reader.applied().at.unwrap());
    let page = reader.next_page(&follower.next_page_request().unwrap(), usize::MAX);
    let page = page.unwrap().unwrap();
    assert!(page.snapshot.is_full);
    follower.stage_page(&page).unwrap();
    // Meanwhile the leader advances.
    history.apply(&mut rng, &leader, 300).unwrap();
    leader.persist().unwrap();
    let sent = reader.applied();
    let installed = follower.install(sent.at.unwrap(), &sent.membership);
    installed.unwrap();
    assert!(
        send(&leader, &follower, 5_000)
            .iter()
            .all(|page| !page.snapshot.is_full)
    );
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 300);
}

#[test]
fn pages_of_two_snapshots_are_not_mixed() {
    let mut rng = StdRng::seed_from_u64(3);
    let history = History::new(&mut rng, 200);
    let (_, leader) = at_entry(&history, &mut rng, 100);
    let (_, follower) = at_entry(&history, &mut rng, 0);
    let first = leader.read_stored().unwrap();
    let mut request = follower.next_page_request().unwrap();
    for _ in 0..3 {
        let page = first.next_page(&request, 1_000).unwrap().unwrap();
        request = follower.stage_page(&page).unwrap();
    }
    let late_page = first.next_page(&request, usize::MAX).unwrap().unwrap();
    history.apply(&mut rng, &leader, 200).unwrap();
    let second = leader.read_stored().unwrap();
    let page = second.next_page(&request, 1_000).unwrap().unwrap();
    assert!(page.is_first, "another snapshot restarts the transfer");
    let request = follower.stage_page(&page).unwrap();
    // A delayed page of the first snapshot is ignored.
    assert_eq!(follower.stage_page(&late_page).unwrap(), request);
    assert!(install(&leader, &follower).is_err());
    send(&leader, &follower, 1_000);
    assert!(follower.install(at(100), b"").is_err());
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 200);
    // A snapshot is not installed twice, and the state never regresses.
    assert!(install(&leader, &follower).is_err());
}

/// Pages are lost or duplicated, both sides crash, and the leader advances meanwhile.
#[test]
fn install_is_atomic_under_faults() {
    let (mut resumed, mut installed) = (0, 0);
    for seed in 0..60 {
        let mut rng = StdRng::seed_from_u64(seed);
        let history = History::new(&mut rng, 400);
        let retained_versions = [30, 1_000][rng.random_range(0..2)];
        let mut leader_disk = SimDisk::new(seed);
        let mut leader = start(&leader_disk, retained_versions);
        history.apply(&mut rng, &leader, 200).unwrap();
        leader.persist().unwrap();
        let behind = rng.random_range(0..200);
        let (mut disk, mut follower) = at_entry(&history, &mut rng, behind);
        let mut reader = leader.read_stored().unwrap();
        let mut old = behind;
        for _ in 0..100 {
            match rng.random_range(0..40) {
                0 => {
                    let upto = (history.check(&leader) + 20).min(400);
                    history.apply(&mut rng, &leader, upto).unwrap();
                    reader = leader.read_stored().unwrap();
                }
                1 => {
                    leader.persist().unwrap();
                    drop((reader, leader));
                    leader_disk = leader_disk.cut_power();
                    leader = start(&leader_disk, retained_versions);
                    reader = leader.read_stored().unwrap();
                }
                2 | 3 => {
                    if rng.random() {
                        follower.persist().unwrap();
                    }
                    drop(follower);
                    disk = if rng.random() {
                        disk.kill()
                    } else {
                        disk.cut_power()
                    };
                    follower = start(&disk, retained_versions);
                }
                _ => {}
            }
            assert_eq!(history.check(&follower), old);
            let request = follower.next_page_request().unwrap();
            resumed += u64::from(request.transfer.is_some());
            if let Some(page) = reader.next_page(&request, 12_000).unwrap() {
                let page = StatePage::decode(&page.encode()).unwrap();
                for _ in 0..rng.random_range(0..3) {
                    follower.stage_page(&page).unwrap();
                }
                continue;
            }
            let applied = reader.applied();
            let new = applied.at.unwrap();
            if new.index <= old {
                break;
            }
            // The power may fail at any point of the install.
            disk.fail_after_changes(rng.random_range(0..150));
            let is_acknowledged = follower.install(new, &applied.membership).is_ok();
            drop(follower);
            disk = disk.cut_power();
            follower = start(&disk, retained_versions);
            let recovered = history.check(&follower);
            assert!(
                recovered == new.index || recovered == old && !is_acknowledged,
                "seed {seed}"
            );
            installed += u64::from(recovered > old);
            old = recovered;
        }
    }
    println!("{resumed} pages of a transfer that had begun, {installed} states taken over");
    assert!(resumed > 500 && installed > 40);
}

/// Returns a state in which entry `n` has written row `n`, which takes 20 bytes in a page.
fn with_rows(count: u8, retained_versions_max: u64) -> VoterState {
    let state = start(&SimDisk::new(count.into()), retained_versions_max);
    for n in 1..=count {
        put(&state, n, &[n; 11]);
        state.flush().unwrap();
    }
    state
}

#[test]
fn page_ends_with_row_that_fills_it() {
    let leader = with_rows(9, 100);
    // The first follower gets a full snapshot, and the second an incremental one.
    for (row_count, expected) in [(0, [3, 3, 3]), (2, [3, 3, 1])] {
        let pages = send(&leader, &with_rows(row_count, 100), 60);
        let rows: Vec<_> = pages.iter().map(|page| page.rows.len()).collect();
        assert_eq!(rows, expected);
    }
}

#[test]
fn transfer_is_complete_after_last_page() {
    let pages = send(&with_rows(4, 100), &with_rows(0, 100), 40);
    let [partial, complete] = [0, 1].map(|n| pages[n].next_request());
    assert!(complete.is_complete_for(at(4)));
    assert!(!complete.is_complete_for(at(5)));
    assert!(!partial.is_complete_for(at(4)));
}

#[test]
fn page_is_accepted_after_progress_but_not_after_regression() {
    let [behind, ahead] =
        [1, 2].map(|row_count| with_rows(row_count, 100).next_page_request().unwrap());
    assert!(behind.accepts_page_for(&behind) && ahead.accepts_page_for(&behind));
    assert!(!behind.accepts_page_for(&ahead));
    let pages = send(&with_rows(4, 100), &with_rows(0, 100), 40);
    assert!(
        !pages[1]
            .next_request()
            .accepts_page_for(&pages[0].next_request())
    );
}

#[test]
fn page_after_lost_page_is_ignored() {
    let pages = send(&with_rows(3, 100), &with_rows(0, 100), 20);
    let follower = with_rows(0, 100);
    let request = follower.stage_page(&pages[0]).unwrap();
    assert_eq!(follower.stage_page(&pages[2]).unwrap(), request);
}

#[test]
fn transfer_restarts_when_change_index_is_pruned() {
    let (leader, follower) = (with_rows(9, 2), with_rows(1, 2));
    let page = leader
        .read_stored()
        .unwrap()
        .next_page(&follower.next_page_request().unwrap(), 20);
    let page = page.unwrap().unwrap();
    assert!(!page.snapshot.is_full);
    follower.stage_page(&page).unwrap();
    leader.persist().unwrap();
    send(&leader, &follower, 20);
    install(&leader, &follower).unwrap();
    assert_eq!(
        read_all(&follower.read().unwrap()),
        read_all(&leader.read().unwrap())
    );
}

#[test]
fn stale_snapshot_is_not_installed() {
    let (leader, follower) = (with_rows(2, 100), with_rows(1, 100));
    send(&leader, &follower, 20);
    put(&follower, 2, &[2; 11]);
    assert!(install(&leader, &follower).is_err());
}

/// The Bloom filter that is built at startup must cover the staged rows too.
#[test]
fn rows_staged_before_restart_are_found() {
    let (leader, disk) = (with_rows(1, 100), SimDisk::new(2));
    let follower = open(&disk).unwrap();
    send(&leader, &follower, 20);
    follower.persist().unwrap();
    let follower = open(&disk.kill()).unwrap();
    install(&leader, &follower).unwrap();
    assert_eq!(
        follower.read().unwrap().get(&[1]),
        Ok(Some(vec![1; 11].into()))
    );
}

#[test]
fn transfer_resumes_unless_it_is_incremental_and_all_rows_are_needed() {
    let leader = with_rows(9, 100).read_stored().unwrap();
    for (row_count, is_full) in [(0, true), (2, false)] {
        let follower = with_rows(row_count, 100);
        let page_for = |request: PageRequest| leader.next_page(&request, 20).unwrap().unwrap();
        let first = page_for(follower.next_page_request().unwrap());
        follower.stage_page(&first).unwrap();
        assert!(!page_for(follower.first_page_request(false).unwrap()).is_first);
        let page = page_for(follower.first_page_request(true).unwrap());
        assert!(page.snapshot.is_full);
        assert_eq!(page.is_first, !is_full);
    }
}

#[test]
fn received_bytes_add_up_over_all_pages() {
    let follower = with_rows(0, 100);
    send(&with_rows(9, 100), &follower, 60);
    // With its key and version a row takes 20 bytes.
    assert_eq!(follower.received_bytes(), 180);
}
