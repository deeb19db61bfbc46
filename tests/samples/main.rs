//! The samples of the README and of docs/library.md do what their text says, also after a restart.
//! They are files here, so that tests can call them; the pages have the same text. So do
//! `examples/service.rs`, `examples/idempotency.rs` and the tutorial.

#[path = "../support/mod.rs"]
mod support;

mod idempotency;
mod production;
mod replica;
mod service;
mod tutorial;
mod web;

use std::path::Path;

use raft_once::{Network, NetworkError};
use replica::Replica;

const PAGES: [&str; 2] = [
    include_str!("../../README.md"),
    include_str!("../../docs/library.md"),
];

#[test]
fn pages_show_the_samples_that_are_tested() {
    for sample in [
        include_str!("first.rs"),
        include_str!("payment.rs"),
        include_str!("shards.rs"),
        include_str!("tasks.rs"),
    ] {
        let is_shown = PAGES.iter().any(|page| page.contains(sample));
        assert!(is_shown, "on no page:\n{sample}");
    }
}

/// The same voter each time, with its data on disk.
async fn start(dir: &Path) -> Result<Network, NetworkError> {
    Network::builder("demo")
        .voters([("a", "127.0.0.1:0")])
        .name("a")
        .data_dir(dir)
        .start()
        .await
}

mod first {
    use super::*;

    mod sample {
        include!("first.rs");

        pub fn run() {
            main().unwrap();
        }
    }

    #[test]
    fn seed_is_the_same_after_a_restart() {
        if replica::is_child() {
            return sample::run();
        }
        let dir = replica::temp_dir();
        let voters = replica::voters(&["a"]);
        let mut seeds = (0..2).map(|_| {
            let program = Replica::start("a", &voters, dir.path());
            program.wait_for_line("the seed is ")
        });
        let first = seeds.next().unwrap();
        assert!(first.parse::<u64>().is_ok(), "{first}");
        assert_eq!(seeds.next(), Some(first));
    }
}

mod payment {
    include!("payment.rs");

    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use raft_once::testing::Cluster;
    use tokio::time::{sleep, timeout};

    const WORK_TIME: Duration = Duration::from_millis(800);

    /// Has its effect immediately, and returns the number of charges so far after `WORK_TIME`.
    async fn charge(charges: Arc<AtomicU32>) -> Result<String, Error> {
        let number = charges.fetch_add(1, Ordering::Relaxed) + 1;
        sleep(WORK_TIME).await;
        Ok(format!("charge {number}"))
    }

    #[tokio::test(start_paused = true)]
    async fn retry_does_not_charge_again_after_the_handler_was_dropped() {
        let cluster = Cluster::start(3).await.unwrap();
        let charges = Arc::new(AtomicU32::new(0));
        let request = |replica| {
            let ttl = Duration::from_secs(3_600);
            let receipts = OnceMap::expiring(cluster.voter(replica), "receipts", ttl);
            let charges = charges.clone();
            pay(receipts, "order-7".into(), charge(charges))
        };

        assert!(timeout(WORK_TIME / 2, request(0)).await.is_err());
        assert_eq!(charges.load(Ordering::Relaxed), 1);

        for replica in [1, 0] {
            assert_eq!(request(replica).await.unwrap(), "charge 1");
        }
        assert_eq!(charges.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn request_fails_without_a_quorum_and_charges_nothing() {
        let mut cluster = Cluster::start(3).await.unwrap();
        let ttl = Duration::from_secs(3_600);
        let receipts = OnceMap::expiring(cluster.voter(0), "receipts", ttl);
        cluster.kill(1);
        cluster.kill(2);

        let charges = Arc::new(AtomicU32::new(0));
        let counted = charges.clone();
        let request = pay(receipts, "order-7".into(), charge(counted));

        assert!(timeout(ttl, request).await.unwrap().is_err());
        assert_eq!(charges.load(Ordering::Relaxed), 0);
    }
}

mod shards {
    include!("shards.rs");

    #[tokio::test]
    async fn all_shards_are_worked_on_until_the_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let network = super::start(dir.path()).await.unwrap();
            let leases = Leases::new(&network, "shards");
            let shut_down = async {
                while leases.holders().await.map_or(0, |held| held.len()) < 64 {
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
                network.shutdown().await;
            };
            let (worked, ()) = tokio::join!(work(&network), shut_down);
            worked.unwrap();
        }
    }
}

mod tasks {
    include!("tasks.rs");

    use raft_once::task::{Ran, State};

    #[tokio::test]
    async fn replica_serves_after_a_migration_that_has_succeeded() {
        let dir = tempfile::tempdir().unwrap();
        let mut attempts = Vec::new();
        for _ in 0..2 {
            let network = super::start(dir.path()).await.unwrap();
            migrate_once(&network).await.unwrap();
            let task = Tasks::new(&network, "orders").task("migrate to 7");
            let status = task.status().await.unwrap().unwrap();
            assert_eq!(status.state, State::Succeeded);
            attempts.push(status.claimed);
            network.shutdown().await;
        }
        assert_eq!(attempts[0], attempts[1], "it ran again");
    }

    #[tokio::test(start_paused = true)]
    async fn no_replica_serves_after_a_migration_that_was_abandoned_or_has_failed() {
        for (dies, state) in [(true, "stopped reporting"), (false, "has failed")] {
            let network = Network::new("demo").await.unwrap();
            let task = Tasks::new(&network, "orders").task("migrate to 7");
            if dies {
                // A dead replica leaves behind a claim without heartbeats.
                task.claim().await.unwrap();
            } else {
                let ran = task.run(|_| async { Err::<(), _>("no disk") }).await;
                assert!(matches!(ran, Ok(Ran::Here(_))));
            }
            let error = migrate_once(&network).await.unwrap_err();
            assert!(error.to_string().contains(state), "{error}");
            network.shutdown().await;
        }
    }
}
