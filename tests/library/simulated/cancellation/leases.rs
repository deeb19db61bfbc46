//! An interrupted call leaves no lease, queue entry or share membership behind.

use tokio::time::sleep;

use super::*;
use raft_once::lease::{Change, Leases};

const CALLS: [&str; 6] = [
    "acquire",
    "try_acquire",
    "acquire in order",
    "try_acquire in order",
    "lead",
    "share",
];

/// Takes the lease "0" in one way, and gives it up again.
async fn use_lease(leases: &Leases, call: &str) {
    let lease = match call {
        "acquire" => leases.acquire("0").await.ok(),
        "try_acquire" => leases.try_acquire("0").await.ok().flatten(),
        "acquire in order" => leases.in_order().acquire("0").await.ok(),
        "try_acquire in order" => leases.in_order().try_acquire("0").await.ok().flatten(),
        "lead" => return drop(leases.lead("0", |_| sleep(ms(10))).await),
        _ => {
            if let Ok(mut share) = leases.share(0..2).await {
                share.next().await;
            }
            return;
        }
    };
    if let Some(lease) = lease {
        let _ = lease.release().await;
    }
}

/// Fails if a leftover lease, queue entry or member delays `node`.
async fn assert_free(node: &Network, namespace: &str, call: &str) {
    // A late commit has had time to arrive.
    sleep(ms(100)).await;
    let leases = Leases::new(node, namespace);
    let acquiring = async {
        if call != "share" {
            return drop(leases.in_order().acquire("0").await.unwrap());
        }
        // A leftover member would be assigned one of the slots.
        let mut share = leases.share(0..2).await.unwrap();
        for _ in 0..2 {
            assert!(matches!(share.next().await, Some(Change::Gained(..))));
        }
    };
    within(namespace, PROMPTLY, acquiring).await;
}

#[tokio::test(start_paused = true)]
async fn lease_is_free_wherever_a_call_is_dropped() {
    for caller in CALLERS {
        let fixture = Fixture::start(1, caller).await;
        for call in CALLS {
            for_each_point(async |point| {
                let namespace = format!("{caller:?} {call} at {point}");
                let leases = Leases::new(&fixture.node, &namespace);
                // Keeps the session alive, so that its expiry cannot hide a leak.
                let other = leases.acquire("other").await.unwrap();
                let completed = drop_at(point, use_lease(&leases, call)).await.is_some();
                assert_free(&fixture.witness, &namespace, call).await;
                assert!(other.is_held(), "{namespace}");
                completed
            })
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lease_is_free_wherever_a_waiting_call_is_dropped() {
    for caller in CALLERS {
        let fixture = Fixture::start(2, caller).await;
        for call in ["acquire", "acquire in order", "lead"] {
            for_each_point(async |point| {
                let namespace = format!("{caller:?} {call} at {point}");
                let holder = Leases::new(&fixture.witness, &namespace);
                let held = holder.acquire("0").await.unwrap();
                let holding = async {
                    sleep(ms(100)).await;
                    held.release().await.unwrap();
                };
                let holding = tokio::spawn(holding);
                let leases = Leases::new(&fixture.node, &namespace);
                let completed = drop_at(point, use_lease(&leases, call)).await.is_some();
                holding.await.unwrap();
                assert_free(&fixture.witness, &namespace, call).await;
                completed
            })
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lease_is_free_wherever_a_shutdown_begins() {
    for caller in CALLERS {
        for_each_point(async |point| {
            let fixture = Fixture::start(3, caller).await;
            let namespace = format!("{caller:?} at {point}");
            let leases = Leases::new(&fixture.node, &namespace);
            let mut using = Box::pin(use_lease(&leases, "acquire"));
            if advance(using.as_mut(), point).await.is_some() {
                return true;
            }
            tokio::join!(biased; fixture.node.shutdown(), using);
            assert_free(&fixture.witness, &namespace, "acquire").await;
            false
        })
        .await;
    }
}
