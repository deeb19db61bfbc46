//! A disk that was restored from a time when its voter was the only one, and so is its own quorum.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::machines::{SimCluster, addr_of, raft, settings};
use super::members::one_voter_and_two_unjoined;
use crate::engine::peer::{Identity, VoterStore};
use crate::engine::raft::{applied_members_index, stored_members};
use crate::engine::storage::LogConfig;
use crate::node::voter_store::{DataLocation, Store};
use crate::{Network, Once};

/// It is its own quorum, and would decide every cell a second time.
#[tokio::test(start_paused = true)]
async fn rolled_back_sole_voter_does_not_lead_beside_grown_cluster() {
    let mut cluster = grow_and_roll_back().await;
    // If each start wrote a few records, the disk would eventually look current.
    for _ in 0..30 {
        let restored = cluster.start('a', "abc").await;
        let cell = Once::<u64>::writer(&restored, "0");
        let result = timeout(Duration::from_secs(20), cell.write(7)).await;
        assert!(result.unwrap().is_err());
        let failure = restored.status().failure.unwrap();
        assert!(failure.contains("was rolled back"), "{failure}");
        cluster.kill('a');
    }
    assert_eq!(cluster.write('c', "0", 9).await, 0);
}

/// Grows a cluster from `a` to three voters, and then kills `a` and rolls its disk back.
async fn grow_and_roll_back() -> SimCluster {
    let (mut cluster, copy) = one_voter_and_two_unjoined().await;
    cluster.set_voters("abc").await.unwrap();
    cluster.ready('b').await;
    for value in 0..20 {
        cluster.write('b', &value.to_string(), value).await;
    }
    sleep(Duration::from_secs(2)).await;
    cluster.kill('a');
    cluster.disks.insert('a', copy);
    cluster
}

async fn assert_refused_before_raft_starts(restored: &Network) {
    sleep(Duration::from_secs(20)).await;
    assert!(raft(restored).is_none(), "the copy started Raft");
    let failure = restored.status().failure.unwrap();
    assert!(failure.contains("was rolled back"), "{failure}");
}

/// The copy accepts their connections before they, or its own connections, can refuse it.
#[tokio::test(start_paused = true)]
async fn rolled_back_sole_voter_does_not_trust_witnesses_that_dial_it() {
    let mut cluster = grow_and_roll_back().await;
    let delay = Duration::from_millis(50);
    cluster.net.set_delay(delay, delay);
    "bc".chars().for_each(|name| cluster.kill(name));
    for name in "abc".chars() {
        cluster.start(name, "abc").await;
    }
    assert_refused_before_raft_starts(cluster.node('a')).await;
}

#[tokio::test(start_paused = true)]
async fn rolled_back_sole_voter_waits_for_distant_witnesses() {
    let mut cluster = grow_and_roll_back().await;
    let delay = Duration::from_millis(600);
    cluster.net.set_delay(delay, delay);
    let settings = settings("abc").round_trip_ms(1_000);
    assert_refused_before_raft_starts(&cluster.start_with('a', settings).await.unwrap()).await;
}

/// A VM snapshot restores the old list too, so the copy dials no other voter.
#[tokio::test(start_paused = true)]
async fn rolled_back_sole_voter_that_lists_only_itself_stops_when_a_witness_dials_it() {
    let mut cluster = grow_and_roll_back().await;
    let restored = cluster.start('a', "a").await;
    timeout(Duration::from_secs(10), restored.stopped())
        .await
        .unwrap();
    assert_eq!(cluster.write('c', "0", 9).await, 0);

    "abc".chars().for_each(|name| cluster.kill(name));
    assert_refused_before_raft_starts(&cluster.start('a', "a").await).await;
}

/// The copy's state still lists three voters, and only its log makes it the sole voter.
#[tokio::test(start_paused = true)]
async fn copy_taken_right_after_shrinking_does_not_lead_beside_grown_cluster() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.write('a', "first", 1).await;
    let store = cluster.nodes[&'a'].node.store.as_ref().unwrap();
    store.state.persist().unwrap();
    cluster.set_voters("a").await.unwrap();
    let copy = cluster.disks[&'a'].copy();
    for name in "bc".chars() {
        cluster.lose_disk(name);
        cluster.start(name, "abc").await;
    }
    cluster.set_voters("abc").await.unwrap();
    cluster.ready('b').await;
    cluster.write('b', "second", 2).await;
    sleep(Duration::from_secs(2)).await;

    cluster.kill('a');
    cluster.disks.insert('a', copy);
    // Gives an unguarded voter time to start Raft before it is refused.
    let delay = Duration::from_millis(50);
    cluster.net.set_delay(delay, delay);
    assert_refused_before_raft_starts(&cluster.start('a', "abc").await).await;
}

/// Unjoined voters are not members, so they know nothing that this disk lacks.
#[tokio::test(start_paused = true)]
async fn rolled_back_sole_voter_leads_while_others_are_unjoined() {
    let (mut cluster, copy) = one_voter_and_two_unjoined().await;
    for value in 0..20 {
        cluster.write('a', &value.to_string(), value).await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster.kill('a');
    cluster.disks.insert('a', copy);
    cluster.start('a', "abc").await;
    cluster.ready('a').await;
    assert_eq!(cluster.write('a', "0", 7).await, 7);
}

/// Starts the copy out of reach, and makes it write more records than its witnesses remember.
async fn outrun_witnesses(cluster: &mut SimCluster, listed: &str) {
    cluster.net.isolate(addr_of('a'));
    cluster.start('a', listed).await;
    for cell in 0..100 {
        assert_eq!(cluster.write('a', &cell.to_string(), 777).await, 777);
    }
}

async fn assert_stops_as_diverged(copy: &Network) {
    let stopped = timeout(Duration::from_secs(10), copy.stopped()).await;
    stopped.expect("the copy keeps leading");
    let failure = copy.status().failure.unwrap();
    assert!(failure.contains("has diverged"), "{failure}");
}

/// Its first links can be vetted before Raft has replayed the log.
#[tokio::test(start_paused = true)]
async fn witness_knows_the_membership_as_soon_as_its_disk_is_open() {
    let cluster = SimCluster::voters(1, "abc").await;
    cluster.set_voters("b").await.unwrap();
    // This takes the record of that commit to the disk, but does not flush the state.
    cluster.write('b', "k", 1).await;
    let running = cluster.node('b').node.store.as_ref().unwrap();
    let before = running.members_index();
    let disk = DataLocation::Simulated(cluster.disks[&'b'].copy());

    let (reopened, _) = Store::open(
        &disk,
        crate::EmptyDisk::default(),
        Identity::new("test", "b", [0; 8]),
        LogConfig::default(),
        Default::default(),
    )
    .unwrap();
    assert!(applied_members_index(&reopened.state) < Some(before));
    assert_eq!(reopened.members_index(), before);
}

/// One witness cannot elect a leader with which the copy would compare its log.
#[tokio::test(start_paused = true)]
async fn copy_that_has_outrun_its_witnesses_stops_when_one_returns() {
    for listed in ["a", "abc"] {
        let mut cluster = grow_and_roll_back().await;
        "bc".chars().for_each(|name| cluster.cut_power(name));
        outrun_witnesses(&mut cluster, listed).await;
        cluster.net.heal_all();
        let witness = cluster.start('b', "abc").await;
        assert_stops_as_diverged(cluster.node('a')).await;
        cluster.start('c', "abc").await;
        assert_eq!(cluster.write('c', "0", 9).await, 0);
        assert_eq!(witness.status().metrics.diverged_voters, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn copy_that_has_outrun_its_witnesses_does_not_lead_again_after_a_restart() {
    let mut cluster = grow_and_roll_back().await;
    outrun_witnesses(&mut cluster, "abc").await;
    cluster.cut_power('a');
    cluster.net.heal_all();
    let copy = cluster.start('a', "abc").await;
    assert_stops_as_diverged(&copy).await;
    assert!(raft(&copy).is_none(), "the copy started Raft");
}

/// The leader sends no entries to a former member, so their logs are never compared.
#[tokio::test(start_paused = true)]
async fn copy_that_has_outrun_its_witnesses_stops_although_it_was_replaced() {
    let mut cluster = grow_and_roll_back().await;
    let copy = cluster.disks.remove(&'a').unwrap();
    cluster.start('a', "abc").await;
    sleep(Duration::from_secs(5)).await;
    cluster.node('b').replace_voter("a").await.unwrap();
    cluster.kill('a');
    cluster.disks.insert('a', copy);
    outrun_witnesses(&mut cluster, "a").await;
    cluster.net.heal_all();
    assert_stops_as_diverged(cluster.node('a')).await;
    assert_eq!(cluster.write('c', "0", 9).await, 0);
}

/// The new address gives the copy a membership that is later than the cluster's, and lacks the
/// others. The slow link makes its notice of their removal overtake the vetting.
#[tokio::test(start_paused = true)]
async fn copy_that_has_moved_does_not_remove_its_witnesses() {
    let mut cluster = grow_and_roll_back().await;
    "bc".chars().for_each(|name| cluster.kill(name));
    outrun_witnesses(&mut cluster, "abc").await;
    cluster.kill('a');
    cluster.net.heal_all();
    let moved = [('a', 'd'), ('b', 'b'), ('c', 'c')];
    let moved = moved.map(|(name, machine)| (name, addr_of(machine).to_string()));
    let copy = cluster
        .start_with('a', settings("abc").voters(moved))
        .await
        .unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!(copy.node.store.as_ref().unwrap().members_index() > 100);

    let latency = Duration::from_millis(300);
    cluster.net.set_latency(addr_of('d'), addr_of('b'), latency);
    cluster.start('b', "abc").await;
    assert_stops_as_diverged(&copy).await;
    cluster.start('c', "abc").await;
    assert_eq!(cluster.write('c', "0", 9).await, 0);
}

/// A leader replicates beside its own fsync, so a witness can hold a membership that it has lost.
#[tokio::test(start_paused = true)]
async fn power_cut_while_the_cluster_grows_retires_no_voter() {
    let members = |node: &Network| {
        let store = node.node.store.as_ref().unwrap();
        stored_members(&store.log, &store.state)
    };
    let mut losses = 0;
    for writes in 0..8 {
        let (mut cluster, _) = one_voter_and_two_unjoined().await;
        cluster.disks[&'a'].set_sync_ms(100, 120);
        // Each fsync draws a random number, which varies what the power cut keeps.
        for cell in 0..writes {
            cluster.write('a', &cell.to_string(), cell).await;
        }
        let is_joint = async {
            while members(cluster.node('b')).voters.len() < 2 {
                sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            result = cluster.set_voters("abc") => panic!("too late: {result:?}"),
            () = is_joint => sleep(Duration::from_millis(10)).await,
        }
        "abc".chars().for_each(|name| cluster.cut_power(name));
        for name in "bca".chars() {
            cluster.start(name, "abc").await;
        }
        losses += u32::from(members(cluster.node('a')).at < members(cluster.node('b')).at);
        sleep(Duration::from_secs(3)).await;
        for node in cluster.nodes.values() {
            assert_eq!(node.node.links.local.retirement(), None, "{writes}");
        }
        cluster.write('a', "k", 1).await;
    }
    assert!(losses > 0);
}
