//! Several networks behind one list of voters, and a network that was replaced by another one.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::super::{MembersError, Network};
use super::machines::{Machines, addr_of, raft};
use crate::engine::peer::Ticket;
use crate::once::{Error, Once};

/// For applications, with these voters.
fn ticket(names: &str) -> Ticket {
    let list = names.chars();
    let list = list.map(|name| (name, addr_of(name).to_string()));
    let builder = Network::builder("test").voters(list);
    builder.secret("a secret of the tests").ticket().unwrap()
}

async fn join(machines: &Machines, names: &str) -> Network {
    let joined = Network::join_simulated(ticket(names), &machines.net);
    joined.await.unwrap()
}

/// Each voter has begun a network of its own, since its list named nobody else.
async fn began_alone(seed: u64, names: &str) -> Machines {
    let mut machines = Machines::new(seed);
    for name in names.chars() {
        machines.start(name, &name.to_string()).await;
        machines.ready(name).await;
    }
    machines
}

async fn has_stopped(node: &Network) -> String {
    let stopped = timeout(Duration::from_secs(30), node.stopped()).await;
    assert!(stopped.is_ok(), "{:#?}", node.status());
    node.status().failure.unwrap()
}

/// The lists of the voters are too short to tell. Only the ticket names all of them.
#[tokio::test(start_paused = true)]
async fn observer_of_voters_that_began_alone_does_nothing() {
    for seed in 0..20 {
        let machines = began_alone(seed, "abc").await;
        let delay = Duration::from_millis(seed);
        machines.net.set_delay(delay, 10 * delay);
        let observer = join(&machines, "abc").await;
        let reader = Once::<u64>::reader(&observer, "read");
        for name in "abc".chars() {
            machines.write(name, "read", name as u64).await;
        }
        let written = Once::<u64>::writer(&observer, "cell").write(1).await;
        assert!(matches!(written, Err(Error::NetworkDown)), "{written:?}");
        let failure = has_stopped(&observer).await;
        assert!(failure.contains("belong to different"), "{failure}");
        assert_eq!(reader.read(), None);
        for node in machines.nodes.values() {
            let cell = Once::<u64>::reader(node, "cell");
            assert_eq!(cell.read_linearizable().await, Ok(None), "seed {seed}");
        }
    }
}

/// The others are a network without it, and go on.
#[tokio::test(start_paused = true)]
async fn voter_that_began_alone_decides_nothing_for_observers() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.lose_disk('c');
    machines.start('c', "c").await;
    machines.ready('c').await;
    let mut done = 0;
    for value in 0..20 {
        let observer = join(&machines, "abc").await;
        let cell = Once::<u64>::writer(&observer, "cell");
        done += u32::from(cell.write(value).await.is_ok());
        observer.shutdown().await;
    }
    assert!((1..20).contains(&done), "{done}");
    let cell = Once::<u64>::reader(&machines.nodes[&'c'], "cell");
    assert_eq!(cell.read_linearizable().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn observer_of_one_voter_works_while_others_of_its_ticket_are_down_or_new() {
    let mut machines = began_alone(1, "a").await;
    let began = Instant::now();
    let observer = join(&machines, "abc").await;
    let cell = Once::<u64>::writer(&observer, "down");
    assert!(cell.write(1).await.is_ok());
    assert!(began.elapsed() < Duration::from_secs(5));
    for name in "bc".chars() {
        machines.start(name, "abc").await;
    }
    let began = Instant::now();
    let observer = join(&machines, "abc").await;
    let cell = Once::<u64>::writer(&observer, "new");
    assert!(cell.write(1).await.is_ok());
    assert!(began.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn call_that_gives_up_does_not_prolong_the_wait_for_others_of_the_ticket() {
    let machines = began_alone(1, "a").await;
    // So the calls wait first, before the node has news to wait with.
    let delay = Duration::from_millis(5);
    machines.net.set_delay(delay, delay);
    let observer = join(&machines, "abc").await;
    let write_within = async |seconds: u64| {
        let cell = Once::<u64>::writer(&observer, "cell");
        let written = timeout(Duration::from_secs(seconds), cell.write(seconds)).await;
        written.is_ok_and(|written| written.is_ok())
    };
    let written = tokio::join!(biased; write_within(2), write_within(4));
    assert_eq!(written, (false, true));
}

/// A backup was restored on each machine, say.
#[tokio::test(start_paused = true)]
async fn voters_of_several_networks_do_not_lead_until_one_network_is_left() {
    let mut machines = began_alone(1, "abc").await;
    for name in "abc".chars() {
        machines.write(name, "cell", name as u64).await;
        machines.kill(name);
    }
    for name in "abc".chars() {
        machines.start(name, "abc").await;
    }
    sleep(Duration::from_secs(30)).await;
    for node in machines.nodes.values() {
        let status = node.status();
        assert!(raft(node).is_none() && !status.is_connected, "{status:#?}");
        let reason = status.reason();
        assert!(reason.contains("belong to another one: "), "{reason}");
    }
    let observer = join(&machines, "abc").await;
    let refusal = timeout(Duration::from_secs(30), observer.refusal()).await;
    let refusal = refusal.unwrap().unwrap();
    assert!(
        refusal.contains("a, b") || refusal.contains(", c"),
        "{refusal}"
    );

    for name in "bc".chars() {
        machines.lose_disk(name);
    }
    // They are down, and may still have their data.
    sleep(Duration::from_secs(30)).await;
    assert!(raft(&machines.nodes[&'a']).is_none());
    for name in "bc".chars() {
        machines.start(name, "abc").await;
    }
    machines.ready('a').await;
    machines.change("abc").await.unwrap();
    machines.ready('c').await;
    assert_eq!(machines.write('c', "cell", 1).await, 'a' as u64);
    assert!(observer.ready().await);
}

/// A backup was restored on one machine, and the others start with their old disks.
#[tokio::test(start_paused = true)]
async fn restored_voter_stops_when_the_old_network_comes_back() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.write('b', "cell", 1).await;
    "abc".chars().for_each(|name| machines.kill(name));
    machines.disks.remove(&'a');
    machines.start('a', "a").await;
    machines.ready('a').await;
    machines.kill('a');
    let restored = machines.start('a', "abc").await;
    machines.ready('a').await;
    // It cannot reach the others, but they reach it.
    machines.start('b', "abc").await;
    let failure = has_stopped(&restored).await;
    assert!(failure.contains("belong to another one: b."), "{failure}");
    machines.start('c', "abc").await;
    machines.kill('a');
    let restored = machines.start('a', "abc").await;
    machines.ready('c').await;
    for value in 2..12 {
        let observer = join(&machines, "abc").await;
        let cell = Once::<u64>::writer(&observer, "cell");
        cell.write(value).await.unwrap();
        assert_eq!(cell.read(), Some(1));
        observer.shutdown().await;
    }
    assert!(raft(&restored).is_none());
}

#[tokio::test(start_paused = true)]
async fn observer_stops_when_its_network_was_replaced() {
    let mut machines = Machines::voters(1, "abc").await;
    let observer = join(&machines, "abc").await;
    assert!(observer.ready().await);
    "abc".chars().for_each(|name| machines.lose_disk(name));
    sleep(Duration::from_secs(60)).await;
    assert_eq!(observer.status().failure, None);
    for name in "abc".chars() {
        machines.start(name, "abc").await;
    }
    let failure = has_stopped(&observer).await;
    assert!(failure.contains("restored or begun anew"), "{failure}");
    assert!(join(&machines, "abc").await.ready().await);
}

#[tokio::test(start_paused = true)]
async fn advice_names_the_backup_when_most_disks_are_lost() {
    let mut machines = Machines::voters(1, "abc").await;
    let observer = join(&machines, "abc").await;
    assert!(observer.ready().await);
    for name in "bc".chars() {
        machines.lose_disk(name);
        machines.start(name, "abc").await;
    }
    sleep(Duration::from_secs(10)).await;
    for node in machines.nodes.values().chain([&observer]) {
        let status = node.status();
        assert!(status.reason().contains("#quorum-loss"), "{status:#?}");
        let mut errors = status
            .voters
            .iter()
            .filter_map(|voter| voter.error.as_ref());
        assert!(!errors.any(|error| error.contains("once members replace")));
    }
    let began = Instant::now();
    let refused = machines.nodes[&'a'].replace_voter("b").await;
    assert_eq!(refused, Err(MembersError::MostLost));
    assert!(began.elapsed() < Duration::from_secs(2));
}
