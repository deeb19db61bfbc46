//! Tests of the automatic replacement of a voter that starts with an empty disk and `rejoin`.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::super::{Network, NetworkBuilder, ReadinessError};
use super::machines::{SimCluster, addr_of, raft, settings};
use crate::EmptyDisk::{self, Bootstrap, Rejoin, Wait};
use crate::engine::peer::hosts;
use crate::engine::storage::SimDisk;
use crate::id::NodeId;
use crate::once::Once;

const MINUTE: Duration = Duration::from_secs(60);

/// How long a replacement may take, from the start of the empty voter or of a new leader.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(70);

/// Bootstraps these voters, decides the cell `first`, and restarts them with `setting`.
async fn cluster_with(names: &str, setting: EmptyDisk) -> SimCluster {
    let mut cluster = SimCluster::voters(1, names).await;
    let delay = Duration::from_millis(2);
    cluster.net.set_delay(delay, delay);
    cluster.write('a', "first", 1).await;

    for name in names.chars() {
        cluster.kill(name);
        cluster.start_as(name, names, setting).await;
    }
    for name in names.chars() {
        cluster.ready(name).await;
    }
    cluster
}

impl SimCluster {
    /// Restarts one of the voters `abc` with an empty disk and `rejoin`. Returns its old disk.
    async fn empty(&mut self, name: char) -> SimDisk {
        let disk = self.lose_disk(name);
        self.start_as(name, "abc", Rejoin).await;
        disk
    }

    /// Starts a process under a voter's name beside the machine of that voter.
    async fn start_twin(&self, name: char, settings: NetworkBuilder, seed: u64) -> Network {
        let disk = SimDisk::new(seed);
        let builder = settings.name(name).on_disk(&disk).empty_disk(Rejoin);
        builder.simulated(&self.net).start().await.unwrap()
    }

    async fn votes(&self, id: NodeId) -> bool {
        self.members().await.target_voters().any(|it| it.id == id)
    }

    /// Waits until the process that runs under this name is a voter and is ready.
    async fn wait_until_replaced(&self, name: char) {
        let node = self.node(name);
        let replaced = async {
            while node.check_readiness().await.is_err() {
                sleep(Duration::from_millis(100)).await;
            }
        };

        let result = timeout(REJOIN_TIMEOUT, replaced).await;
        assert!(result.is_ok(), "{:?}", node.check_readiness().await);
        assert!(self.votes(node.node_id()).await);
        assert_eq!(self.write(name, "first", 2).await, 1);
    }

    /// Waits until an empty voter has accepted its invitation, and stops its disk. It then stays a
    /// learner in the middle of its copy.
    async fn hold_copy(&self, name: char) {
        let mut identity = self.node(name).node.links.local.identity();
        let joined = identity.wait_for(|identity| identity.network.is_some());
        timeout(REJOIN_TIMEOUT, joined).await.unwrap().unwrap();
        self.disks[&name].hold_syncs();
    }

    async fn restart(&mut self, name: char) {
        self.kill(name);
        self.start_as(name, "abc", Rejoin).await;
    }

    /// Returns what `once members` shows for the first member of this name.
    async fn error_of(&self, name: char) -> String {
        let members = self.node(self.leader().await).members().await.unwrap();
        let mut members = members.into_iter();
        let member = members.find(|member| member.name == name.to_string());
        member.unwrap().error.unwrap()
    }
}

fn replacements(node: &Network) -> u64 {
    node.node.metrics.automatic_replacements.get()
}

#[tokio::test(start_paused = true)]
async fn each_voter_in_turn_rejoins_after_a_minute() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    let total = |cluster: &SimCluster| cluster.nodes.values().map(replacements).sum::<u64>();

    for name in "abc".chars() {
        let started_at = Instant::now();
        cluster.empty(name).await;

        sleep(MINUTE / 2).await;
        let error = cluster.error_of(name).await;
        assert!(error.contains("waits to rejoin"), "{error}");
        let leader = cluster.node(cluster.leader().await).clone();
        let (counted, counted_by_all) = (replacements(&leader), total(&cluster));

        cluster.wait_until_replaced(name).await;
        assert!(started_at.elapsed() >= MINUTE);
        assert_eq!(cluster.members().await.nodes.len(), 3);

        sleep(Duration::from_secs(5)).await;
        assert_eq!(replacements(&leader), counted + 1);
        assert_eq!(total(&cluster), counted_by_all + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_setting_of_the_empty_voter_counts() {
    for (others, own) in [(Rejoin, Wait), (Rejoin, Bootstrap), (Wait, Rejoin)] {
        let mut cluster = cluster_with("abc", others).await;
        cluster.lose_disk('c');
        let empty = cluster.start_as('c', "abc", own).await;

        sleep(2 * MINUTE).await;
        assert_eq!(cluster.votes(empty.node_id()).await, own == Rejoin);

        cluster.node('a').replace_voter("c").await.unwrap();
        cluster.wait_until_replaced('c').await;
    }
}

#[tokio::test(start_paused = true)]
async fn voter_that_is_merely_down_stays() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    let before = cluster.members().await;
    cluster.kill('c');
    sleep(5 * MINUTE).await;

    cluster.start_as('c', "abc", Rejoin).await;
    cluster.wait_until_replaced('c').await;
    assert_eq!(cluster.members().await, before);
}

#[tokio::test(start_paused = true)]
async fn two_empty_voters_of_three_leave_the_survivor_unchanged() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    let survivor = cluster.leader().await;
    sleep(Duration::from_secs(5)).await;
    let log = cluster.node(survivor).voter_log();
    let last_entry = log.last();

    for name in "abc".chars().filter(|name| *name != survivor) {
        cluster.empty(name).await;
    }
    sleep(3 * MINUTE).await;

    assert_eq!(log.last(), last_entry);
    let cell = Once::<u64>::writer(cluster.node(survivor), "second");
    assert!(cell.write(1).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn old_disk_that_returns_stays_although_the_learner_has_caught_up() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    let old = cluster.node('c').node_id();
    cluster.kill('c');

    // The operator's command adds a learner, and is then interrupted.
    let learner = cluster.start_twin('c', settings("abc"), 100).await;
    let mut identity = learner.node.links.local.identity();
    let operator = cluster.node('a').clone();
    cluster
        .net
        .set_delay(Duration::from_millis(200), Duration::from_millis(200));
    tokio::select! {
        result = operator.replace_voter("c") => panic!("{result:?}"),
        _ = identity.wait_for(|identity| identity.network.is_some()) => {}
    }
    cluster.net.isolate(addr_of('c'));
    sleep(Duration::from_secs(3)).await;
    cluster.net.heal_all();
    cluster.net.set_delay(Duration::ZERO, Duration::ZERO);
    sleep(Duration::from_secs(20)).await;

    // It is up to date, but not ready.
    assert!(learner.ready().await);
    let readiness = learner.check_readiness().await;
    let Err(ReadinessError::Behind { cause }) = readiness else {
        panic!("{readiness:?}");
    };
    assert!(cause.contains("`once members replace c`"), "{cause}");
    assert_eq!(learner.node.metrics.is_learner.get(), 1);

    // The learner answers at the voter's address, so the old disk needs another socket.
    let settings_of = |name| match name {
        'c' => settings("abc").empty_disk(Rejoin).bind(addr_of('x')),
        _ => settings("abc").empty_disk(Rejoin),
    };
    cluster.start_with('c', settings_of('c')).await.unwrap();
    for name in "cabc".chars() {
        sleep(MINUTE + MINUTE / 2).await;
        cluster.kill(name);
        sleep(MINUTE / 2).await;
        cluster.start_with(name, settings_of(name)).await.unwrap();
    }

    cluster.wait_until_replaced('c').await;
    assert!(cluster.votes(old).await);
    assert!(!cluster.votes(learner.node_id()).await);
}

#[tokio::test(start_paused = true)]
async fn learner_with_a_new_name_names_the_command_that_adds_voters() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    let learner = cluster.start_as('d', "abd", Rejoin).await;
    let delay = Duration::from_millis(200);
    cluster.net.set_delay(delay, delay);

    // The operator's command adds it, and is then interrupted.
    let mut identity = learner.node.links.local.identity();
    tokio::select! {
        result = cluster.set_voters("abd") => panic!("{result:?}"),
        _ = identity.wait_for(|identity| identity.network.is_some()) => {}
    }
    cluster.net.isolate(addr_of('d'));
    sleep(MINUTE).await;
    cluster.net.heal_all();
    sleep(MINUTE).await;

    let cause = learner.check_readiness().await.unwrap_err().to_string();
    assert!(cause.contains("`once members set`"), "{cause}");
}

#[derive(Debug, Clone, Copy)]
enum Moment {
    LearnerAdded,
    DuringCopy,
    JointConfiguration,
}

/// Empties `c`, and returns the leader once the replacement has reached `moment`.
async fn replace_until(cluster: &mut SimCluster, moment: Moment) -> char {
    cluster.empty('c').await;
    sleep(MINUTE / 2).await;
    let leader = cluster.leader().await;
    let mut status = raft(cluster.node(leader)).unwrap().status();

    match moment {
        Moment::LearnerAdded => {
            let added = status.wait_for(|status| status.members.nodes.len() == 4);
            timeout(MINUTE, added).await.unwrap().unwrap();
        }
        Moment::DuringCopy => {
            cluster.hold_copy('c').await;
            sleep(Duration::from_secs(3)).await;
            cluster.disks[&'c'].release_syncs();
        }
        Moment::JointConfiguration => {
            let joint = status.wait_for(|status| status.members.voters.len() == 2);
            timeout(MINUTE, joint).await.unwrap().unwrap();
        }
    }
    leader
}

const MOMENTS: [Moment; 3] = [
    Moment::LearnerAdded,
    Moment::DuringCopy,
    Moment::JointConfiguration,
];

#[tokio::test(start_paused = true)]
async fn replacement_completes_after_a_crash_of_the_leader() {
    for moment in MOMENTS {
        let mut cluster = cluster_with("abc", Rejoin).await;
        let leader = replace_until(&mut cluster, moment).await;

        cluster.restart(leader).await;
        cluster.wait_until_replaced('c').await;
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_completes_after_a_restart_of_the_empty_voter() {
    for moment in MOMENTS {
        let mut cluster = cluster_with("abc", Rejoin).await;
        replace_until(&mut cluster, moment).await;

        cluster.restart('c').await;
        cluster.wait_until_replaced('c').await;
    }
}

#[tokio::test(start_paused = true)]
async fn learner_without_rejoin_is_not_promoted() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    replace_until(&mut cluster, Moment::DuringCopy).await;
    cluster.kill('c');
    let learner = cluster.start_as('c', "abc", Wait).await;

    sleep(2 * MINUTE).await;
    assert!(!cluster.votes(learner.node_id()).await);
    assert!(learner.check_readiness().await.is_err());

    cluster.node('a').replace_voter("c").await.unwrap();
    cluster.wait_until_replaced('c').await;
    assert_eq!(learner.node.metrics.is_learner.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn two_empty_processes_with_one_name_replace_nothing() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    let before = cluster.members().await;
    cluster.empty('c').await;
    let elsewhere = settings("abc").bind(addr_of('x'));
    let _twin = cluster.start_twin('c', elsewhere, 100).await;

    sleep(5 * MINUTE).await;
    assert_eq!(cluster.members().await, before);
    let error = cluster.error_of('c').await;
    assert!(error.contains("several processes"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn empty_process_at_another_address_replaces_nothing() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    let before = cluster.members().await;
    cluster.kill('c');
    let list = [('a', 'a'), ('b', 'b'), ('c', 'x')];
    let list = list.map(|(name, machine)| (name, addr_of(machine).to_string()));
    let _mistyped = cluster
        .start_twin('c', settings("").voters(list), 100)
        .await;

    sleep(5 * MINUTE).await;
    assert_eq!(cluster.members().await, before);
    let error = cluster.error_of('c').await;
    let address = format!("has the address {}", addr_of('x'));
    assert!(error.contains(&address), "{error}");
}

#[tokio::test(start_paused = true)]
async fn empty_twin_does_not_retire_a_partitioned_voter() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    let before = cluster.members().await;
    let elsewhere = settings("abc").bind(addr_of('x'));
    let _twin = cluster.start_twin('c', elsewhere, 100).await;
    sleep(MINUTE / 2).await;

    cluster.net.isolate(addr_of('c'));
    sleep(5 * MINUTE).await;
    assert_eq!(cluster.members().await, before);
    let error = cluster.error_of('c').await;
    let obstacle = format!("does not reach the empty voter at {}", addr_of('c'));
    assert!(error.contains(&obstacle), "{error}");

    // The real voter is needed for the quorum.
    cluster.net.heal_all();
    cluster.kill('a');
    assert_eq!(cluster.write('c', "second", 2).await, 2);
}

#[tokio::test(start_paused = true)]
async fn voter_rejoins_on_another_machine_once_its_host_name_leads_there() {
    let host = |name| format!("{name}.test:7400");
    let on_machine = |machine| {
        let list = ['a', 'b', 'c'].map(|name| (name, host(name)));
        settings("").voters(list).bind(addr_of(machine))
    };

    let mut cluster = SimCluster::new(1);
    for name in "abc".chars() {
        hosts::set(&host(name), addr_of(name));
    }
    for name in "abc".chars() {
        let settings = on_machine(name).empty_disk(Bootstrap);
        cluster.start_with(name, settings).await.unwrap();
    }
    cluster.write('c', "first", 1).await;

    // As in Kubernetes, caches keep the old record for 30 s, which must not delay the replacement.
    cluster.lose_disk('c');
    let moved = on_machine('x').empty_disk(Rejoin);
    cluster.start_with('c', moved).await.unwrap();
    let started_at = Instant::now();
    sleep(MINUTE / 2).await;
    let error = cluster.error_of('c').await;
    assert!(error.contains("does not reach the empty voter"), "{error}");

    hosts::set(&host('c'), addr_of('x'));
    cluster.wait_until_replaced('c').await;
    assert!(started_at.elapsed() < REJOIN_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn voter_in_memory_does_not_rejoin() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    let before = cluster.members().await;
    cluster.kill('c');
    let builder = settings("abc").name('c').in_memory().empty_disk(Rejoin);
    let empty = builder.simulated(&cluster.net).start().await.unwrap();

    sleep(2 * MINUTE).await;
    assert_eq!(cluster.members().await, before);
    let reason = empty.status().waiting_for;
    assert!(reason.contains("a persistent volume"), "{reason}");
    assert!(reason.contains("`once members replace c`"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn disks_that_keep_dying_during_the_copy_leave_one_learner() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    for _ in 0..10 {
        cluster.empty('c').await;
        cluster.hold_copy('c').await;
        assert_eq!(cluster.members().await.nodes.len(), 4);
    }

    cluster.empty('c').await;
    cluster.wait_until_replaced('c').await;
    assert_eq!(cluster.members().await.nodes.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn stuck_learner_does_not_delay_another_replacement() {
    let mut cluster = cluster_with("abcde", Rejoin).await;
    for name in "de".chars() {
        cluster.lose_disk(name);
        cluster.start_as(name, "abcde", Rejoin).await;
        sleep(Duration::from_secs(10)).await;
    }

    cluster.hold_copy('d').await;
    let stuck = cluster.node('d').node_id();

    // Neither adding nor promoting `e` may remove the learner of another name.
    let leader = cluster.leader().await;
    let mut status = raft(cluster.node(leader)).unwrap().status();
    tokio::select! {
        () = cluster.wait_until_replaced('e') => {}
        _ = status.wait_for(|it| !it.members.nodes.contains_key(&stuck)) => panic!("d is removed"),
    }
    assert!(!cluster.votes(stuck).await);
}

#[tokio::test(start_paused = true)]
async fn operator_replaces_the_voter_during_an_automatic_copy() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    cluster.empty('c').await;
    cluster.hold_copy('c').await;

    let operator = cluster.node('a').clone();
    let replacing = tokio::spawn(async move { operator.replace_voter("c").await });
    sleep(Duration::from_secs(20)).await;
    cluster.disks[&'c'].release_syncs();

    replacing.await.unwrap().unwrap();
    cluster.wait_until_replaced('c').await;
}

#[tokio::test(start_paused = true)]
async fn operator_removes_the_voter_during_an_automatic_copy() {
    let mut cluster = cluster_with("abc", Rejoin).await;
    cluster.empty('c').await;
    cluster.hold_copy('c').await;

    cluster.start_as('d', "abd", Rejoin).await;
    cluster.set_voters("abd").await.unwrap();
    cluster.disks[&'c'].release_syncs();
    sleep(2 * MINUTE).await;

    let members = cluster.members().await;
    let mut names: Vec<_> = members.nodes.values().map(|it| &*it.name).collect();
    names.sort_unstable();
    assert_eq!(names, ["a", "b", "d"]);
}

#[tokio::test(start_paused = true)]
async fn empty_voter_that_reaches_two_clusters_joins_neither() {
    // Two clusters with one secret have had their voter `c` at the same address.
    let mut cluster = SimCluster::new(1);
    for names in ["abc", "cde"] {
        for name in names.chars() {
            cluster.start(name, names).await;
        }
        cluster.write('c', "first", 1).await;
        cluster.lose_disk('c');
    }

    let empty = cluster.start_as('c', "abc", Rejoin).await;
    sleep(5 * MINUTE).await;

    assert!(raft(&empty).is_none());
    let reason = empty.status().waiting_for;
    assert!(reason.contains("different clusters"), "{reason}");
}
