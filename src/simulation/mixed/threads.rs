//! Plays the workload in real time, where the nodes, each node's callers and each burst have their
//! own threads and runtimes. The seed selects the calls, but not how the threads interleave.
//!
//! `RAFT_ONCE_THREADS_FIRST` and `RAFT_ONCE_THREADS_SEEDS` select the seeds.

use std::net::UdpSocket;
use std::time::Duration;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use super::caller::Caller;
use super::episode::play;
use super::ledger::Ledger;
use super::script::Mix;
use crate::{Network, NetworkBuilder};

const EPISODES: usize = 2;

/// Far longer than any TTL here, so that only a lease which is still renewed outlasts it.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts three voters, and an observer for each episode.
async fn start_nodes() -> Vec<Network> {
    loop {
        let sockets = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").expect("a free port"));
        let addrs = sockets.map(|socket| socket.local_addr().expect("an address").to_string());
        let builder = Network::builder("mixed").voters(["a", "b", "c"].into_iter().zip(addrs));
        let builder = builder.secret("a secret of the simulator");
        let voters = ["a", "b", "c"].map(|name| builder.clone().name(name).in_memory());
        let observers = (0..EPISODES).map(|_| builder.clone().name("observer"));
        let started = join_all(
            voters
                .into_iter()
                .chain(observers)
                .map(NetworkBuilder::start),
        );
        // Another test may have taken one of the ports meanwhile.
        match started.await.into_iter().collect() {
            Err(crate::NetworkError::Bind { .. }) => {}
            nodes => return nodes.expect("the nodes start"),
        }
    }
}

async fn run(seed: u64) -> Vec<String> {
    let (mix, ledger) = (Mix::from_seed(seed), Ledger::new(true));
    let mut rng = StdRng::seed_from_u64(seed);
    let mut nodes = start_nodes().await;
    let (mut callers, mut anchors, mut clients) = (Vec::new(), JoinSet::new(), JoinSet::new());
    for node in &nodes {
        assert!(node.ready().await);
        let caller = Caller::new(node, &ledger);
        anchors.spawn(caller.clone().hold_anchor());
        let calls = (caller.clone()).run(mix.clone(), StdRng::from_seed(rng.random()));
        let runtime = || Builder::new_current_thread().enable_time().build();
        clients.spawn_blocking(move || runtime().expect("a runtime").block_on(calls));
        callers.push(caller);
    }
    for number in 0..EPISODES {
        let episode = mix.episode(&mut rng, number);
        // A voter without a disk cannot restart, so only observers shut down.
        let first = if episode.ends_in_shutdown { 3 } else { 0 };
        let index = rng.random_range(first..nodes.len());
        let caller = callers[index].clone();
        play(episode.clone(), caller, nodes.clone(), Vec::new(), true).await;
        if episode.ends_in_shutdown {
            nodes.remove(index);
            callers.remove(index);
        }
    }
    ledger.stop();
    clients.join_all().await;
    ledger.check_end(&nodes, LEFTOVER_TIMEOUT).await;
    join_all(nodes.iter().map(Network::shutdown)).await;
    ledger.take_results().0
}

#[tokio::test]
async fn no_mix_of_calls_breaks_on_real_threads() {
    let from_env = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = from_env("RAFT_ONCE_THREADS_FIRST", 0);
    let mut failures = Vec::new();
    for seed in first..first + from_env("RAFT_ONCE_THREADS_SEEDS", 2) {
        let violations = run(seed).await.into_iter();
        failures.extend(violations.map(|violation| format!("seed {seed}: {violation}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
