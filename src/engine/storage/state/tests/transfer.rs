//! A follower that is far behind gets the state of another voter, over links that break.

use super::*;

fn start(disk: &SimDisk, changes_kept_max: u64) -> VoterState {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        changes_kept_max,
        batch_rows: 3,
        ..StateConfig::default()
    };
    VoterState::open(&disk, config, None).unwrap()
}

/// A state whose changes wait in memory.
fn start_with_memory(disk: &SimDisk) -> VoterState {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    VoterState::open(&disk, StateConfig::default(), None).unwrap()
}

/// A state that has applied the log up to `upto`, and is durable.
fn at_entry(history: &History, chance: &mut StdRng, upto: u64) -> (SimDisk, VoterState) {
    let disk = SimDisk::new(chance.random());
    let state = start(&disk, CHANGES_KEPT_MAX);
    history.apply(chance, &state, upto).unwrap();
    state.persist().unwrap();
    (disk, state)
}

/// All pages between two states that have nothing but time.
fn send(from: &VoterState, to: &VoterState, bytes_max: usize) -> Vec<StatePage> {
    let reader = from.read_stored().unwrap();
    let (mut wanted, mut pages) = (to.wanted().unwrap(), vec![]);
    while let Some(page) = reader.next_page(&wanted, bytes_max).unwrap() {
        wanted = to.put_page(&page).unwrap();
        pages.push(page);
    }
    pages
}

fn install(from: &VoterState, to: &VoterState) -> Result<(), StorageFailed> {
    let applied = from.applied().unwrap();
    to.install(applied.at.unwrap(), &applied.membership)
}

#[test]
fn a_new_state_takes_the_place_of_changes_that_wait_in_memory() {
    let mut chance = StdRng::seed_from_u64(2);
    let history = History::new(&mut chance, 100);
    let (_, leader) = at_entry(&history, &mut chance, 100);
    let follower = start_with_memory(&SimDisk::new(2));
    history.apply(&mut chance, &follower, 60).unwrap();
    send(&leader, &follower, 200);
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 100);
}

/// The state goes on between a question and its page. A crash may leave the pages, and take what
/// came later.
#[test]
fn pages_fit_the_state_after_a_crash() {
    let mut chance = StdRng::seed_from_u64(4);
    let history = History::new(&mut chance, 300);
    let (_, leader) = at_entry(&history, &mut chance, 300);
    let disk = SimDisk::new(4);
    let follower = start_with_memory(&disk);
    history.apply(&mut chance, &follower, 100).unwrap();
    let wanted = follower.wanted().unwrap();
    history.apply(&mut chance, &follower, 200).unwrap();
    let reader = leader.read_stored().unwrap();
    let page = reader.next_page(&wanted, 200);
    follower.put_page(&page.unwrap().unwrap()).unwrap();
    follower.persist().unwrap();
    history.apply(&mut chance, &follower, 250).unwrap();
    drop(follower);
    let follower = start_with_memory(&disk.kill());
    assert_eq!(history.check(&follower), 200);
    while let Some(page) = reader.next_page(&follower.wanted().unwrap(), 200).unwrap() {
        follower.put_page(&page).unwrap();
    }
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 300);
}

/// The leader made the page for what the follower had before its crash.
#[test]
fn page_for_a_state_that_a_crash_has_taken_back_is_refused() {
    let mut chance = StdRng::seed_from_u64(5);
    let history = History::new(&mut chance, 300);
    let (_, leader) = at_entry(&history, &mut chance, 300);
    let (disk, follower) = at_entry(&history, &mut chance, 100);
    history.apply(&mut chance, &follower, 200).unwrap();
    let wanted = follower.wanted().unwrap();
    drop(follower);
    let follower = start(&disk.kill(), CHANGES_KEPT_MAX);
    assert_eq!(history.check(&follower), 100);
    let page = leader.read_stored().unwrap().next_page(&wanted, 200);
    let now = follower.put_page(&page.unwrap().unwrap()).unwrap();
    assert!(now == follower.wanted().unwrap() && now.transfer.is_none());
    send(&leader, &follower, 200);
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 300);
}

#[test]
fn a_follower_gets_what_changed_and_each_row_once() {
    let mut chance = StdRng::seed_from_u64(1);
    let history = History::new(&mut chance, 300);
    let (_, leader) = at_entry(&history, &mut chance, 300);
    for behind in [1, 20, 100] {
        let (_, follower) = at_entry(&history, &mut chance, 300 - behind);
        let pages = send(&leader, &follower, 200);
        assert!(pages.len() > behind as usize / 20 && pages.iter().all(|page| !page.of.is_whole));
        let rows = pages.iter().flat_map(|page| &page.rows);
        let mut there: Vec<_> = rows.filter(|(_, stored)| !stored.is_empty()).collect();
        let count = there.len();
        there.sort();
        there.dedup_by_key(|(key, _)| key);
        assert_eq!(there.len(), count);
        assert_eq!(history.check(&follower), 300 - behind, "not before all");
        install(&leader, &follower).unwrap();
        assert_eq!(history.check(&follower), 300);
    }
}

#[test]
fn a_new_follower_and_one_that_is_too_far_behind_get_everything() {
    let mut chance = StdRng::seed_from_u64(2);
    let history = History::new(&mut chance, 300);
    let leader = start(&SimDisk::new(1), 50);
    history.apply(&mut chance, &leader, 300).unwrap();
    leader.persist().unwrap();
    for (at, is_whole) in [(0, true), (200, true), (240, true), (290, false)] {
        let (_, follower) = at_entry(&history, &mut chance, at);
        let pages = send(&leader, &follower, 5_000);
        assert!(
            pages.iter().all(|page| page.of.is_whole == is_whole),
            "{at}"
        );
        install(&leader, &follower).unwrap();
        assert_eq!(history.check(&follower), 300);
        // It does not know what changed before, and says so by sending everything.
        let (_, next) = at_entry(&history, &mut chance, 299);
        assert!(send(&follower, &next, 5_000)[0].of.is_whole);
        install(&follower, &next).unwrap();
        assert_eq!(history.check(&next), 300);
    }
}

/// Else the follower of a busy leader would get all rows again and again.
#[test]
fn changes_since_a_state_that_was_sent_stay_known() {
    let mut chance = StdRng::seed_from_u64(6);
    let history = History::new(&mut chance, 300);
    let leader = start(&SimDisk::new(1), 50);
    history.apply(&mut chance, &leader, 100).unwrap();
    leader.persist().unwrap();
    let (_, follower) = at_entry(&history, &mut chance, 0);
    let reader = leader.read_stored().unwrap();
    leader.keep_changes_since(reader.applied().at.unwrap());
    let page = reader.next_page(&follower.wanted().unwrap(), usize::MAX);
    let page = page.unwrap().unwrap();
    assert!(page.of.is_whole);
    follower.put_page(&page).unwrap();
    // Meanwhile the leader goes on.
    history.apply(&mut chance, &leader, 300).unwrap();
    leader.persist().unwrap();
    let sent = reader.applied();
    let installed = follower.install(sent.at.unwrap(), &sent.membership);
    installed.unwrap();
    assert!(
        send(&leader, &follower, 5_000)
            .iter()
            .all(|page| !page.of.is_whole)
    );
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 300);
}

#[test]
fn pages_of_two_moments_are_not_mixed() {
    let mut chance = StdRng::seed_from_u64(3);
    let history = History::new(&mut chance, 200);
    let (_, leader) = at_entry(&history, &mut chance, 100);
    let (_, follower) = at_entry(&history, &mut chance, 0);
    let first = leader.read_stored().unwrap();
    let mut wanted = follower.wanted().unwrap();
    for _ in 0..3 {
        let page = first.next_page(&wanted, 1_000).unwrap().unwrap();
        wanted = follower.put_page(&page).unwrap();
    }
    let rest = first.next_page(&wanted, usize::MAX).unwrap().unwrap();
    history.apply(&mut chance, &leader, 200).unwrap();
    let second = leader.read_stored().unwrap();
    let page = second.next_page(&wanted, 1_000).unwrap().unwrap();
    assert!(page.is_first, "another moment begins anew");
    let wanted = follower.put_page(&page).unwrap();
    // What was on its way of the first one is too late.
    assert_eq!(follower.put_page(&rest).unwrap(), wanted);
    assert!(install(&leader, &follower).is_err());
    send(&leader, &follower, 1_000);
    assert!(follower.install(at(100), b"").is_err());
    install(&leader, &follower).unwrap();
    assert_eq!(history.check(&follower), 200);
    // Nothing is installed twice, and no state goes back.
    assert!(install(&leader, &follower).is_err());
}

/// Pages and answers get lost or come twice, both sides crash, the leader goes on meanwhile.
#[test]
fn whatever_breaks_the_follower_has_its_old_state_or_the_leaders() {
    let (mut resumed, mut installed) = (0, 0);
    for seed in 0..60 {
        let mut chance = StdRng::seed_from_u64(seed);
        let history = History::new(&mut chance, 400);
        let kept = [30, 1_000][chance.random_range(0..2)];
        let mut leader_disk = SimDisk::new(seed);
        let mut leader = start(&leader_disk, kept);
        history.apply(&mut chance, &leader, 200).unwrap();
        leader.persist().unwrap();
        let behind = chance.random_range(0..200);
        let (mut disk, mut follower) = at_entry(&history, &mut chance, behind);
        let mut reader = leader.read_stored().unwrap();
        let mut old = behind;
        for _ in 0..100 {
            match chance.random_range(0..40) {
                0 => {
                    let upto = (history.check(&leader) + 20).min(400);
                    history.apply(&mut chance, &leader, upto).unwrap();
                    reader = leader.read_stored().unwrap();
                }
                1 => {
                    leader.persist().unwrap();
                    drop((reader, leader));
                    leader_disk = leader_disk.cut_power();
                    leader = start(&leader_disk, kept);
                    reader = leader.read_stored().unwrap();
                }
                2 | 3 => {
                    if chance.random() {
                        follower.persist().unwrap();
                    }
                    drop(follower);
                    disk = if chance.random() {
                        disk.kill()
                    } else {
                        disk.cut_power()
                    };
                    follower = start(&disk, kept);
                }
                _ => {}
            }
            assert_eq!(history.check(&follower), old);
            let wanted = follower.wanted().unwrap();
            resumed += u64::from(wanted.transfer.is_some());
            if let Some(page) = reader.next_page(&wanted, 12_000).unwrap() {
                let page = StatePage::decode(&page.encode()).unwrap();
                for _ in 0..chance.random_range(0..3) {
                    follower.put_page(&page).unwrap();
                }
                continue;
            }
            let applied = reader.applied();
            let new = applied.at.unwrap();
            if new.index <= old {
                break;
            }
            // The power fails somewhere in between, or not.
            disk.fail_after_changes(chance.random_range(0..150));
            let is_told = follower.install(new, &applied.membership).is_ok();
            drop(follower);
            disk = disk.cut_power();
            follower = start(&disk, kept);
            let found = history.check(&follower);
            assert!(
                found == new.index || found == old && !is_told,
                "seed {seed}"
            );
            installed += u64::from(found > old);
            old = found;
        }
    }
    println!("{resumed} pages of a transfer that had begun, {installed} states taken over");
    assert!(resumed > 500 && installed > 40);
}

/// Its entry `n` has made the row `n`, which takes 20 bytes in a page.
fn with_rows(count: u8, changes_kept_max: u64) -> VoterState {
    let state = start(&SimDisk::new(count.into()), changes_kept_max);
    for n in 1..=count {
        put(&state, n, &[n; 11]);
        state.flush().unwrap();
    }
    state
}

#[test]
fn a_page_ends_with_the_row_that_fills_it() {
    let leader = with_rows(9, 100);
    // The first follower gets all rows, the second one what has changed.
    for (has, expected) in [(0, [3, 3, 3]), (2, [3, 3, 1])] {
        let pages = send(&leader, &with_rows(has, 100), 60);
        let rows: Vec<_> = pages.iter().map(|page| page.rows.len()).collect();
        assert_eq!(rows, expected);
    }
}

#[test]
fn a_follower_has_all_of_one_moment_after_its_last_page() {
    let pages = send(&with_rows(4, 100), &with_rows(0, 100), 40);
    let [half, whole] = [0, 1].map(|n| pages[n].following());
    assert!(whole.has_all_of(at(4)));
    assert!(!whole.has_all_of(at(5)));
    assert!(!half.has_all_of(at(4)));
}

#[test]
fn a_page_suits_a_follower_that_has_gone_on_but_none_that_has_gone_back() {
    let [behind, ahead] = [1, 2].map(|has| with_rows(has, 100).wanted().unwrap());
    assert!(behind.takes_page_for(&behind) && ahead.takes_page_for(&behind));
    assert!(!behind.takes_page_for(&ahead));
    let pages = send(&with_rows(4, 100), &with_rows(0, 100), 40);
    assert!(!pages[1].following().takes_page_for(&pages[0].following()));
}

#[test]
fn a_page_behind_a_lost_one_is_refused() {
    let pages = send(&with_rows(3, 100), &with_rows(0, 100), 20);
    let follower = with_rows(0, 100);
    let wanted = follower.put_page(&pages[0]).unwrap();
    assert_eq!(follower.put_page(&pages[2]).unwrap(), wanted);
}

#[test]
fn a_transfer_begins_anew_when_the_leader_has_forgotten_its_changes() {
    let (leader, follower) = (with_rows(9, 2), with_rows(1, 2));
    let page = leader
        .read_stored()
        .unwrap()
        .next_page(&follower.wanted().unwrap(), 20);
    let page = page.unwrap().unwrap();
    assert!(!page.of.is_whole);
    follower.put_page(&page).unwrap();
    leader.persist().unwrap();
    send(&leader, &follower, 20);
    install(&leader, &follower).unwrap();
    assert_eq!(all(&follower.read().unwrap()), all(&leader.read().unwrap()));
}

#[test]
fn a_state_that_the_log_has_reached_meanwhile_is_not_installed() {
    let (leader, follower) = (with_rows(2, 100), with_rows(1, 100));
    send(&leader, &follower, 20);
    put(&follower, 2, &[2; 11]);
    assert!(install(&leader, &follower).is_err());
}

/// The keys that a start learns are those of its own rows only.
#[test]
fn rows_of_pages_that_came_before_a_start_are_found() {
    let (leader, disk) = (with_rows(1, 100), SimDisk::new(2));
    let follower = open(&disk).unwrap();
    send(&leader, &follower, 20);
    follower.persist().unwrap();
    let follower = open(&disk.kill()).unwrap();
    install(&leader, &follower).unwrap();
    assert_eq!(follower.read().unwrap().get(&[1]), Ok(Some(vec![1; 11])));
}
