//! A dropped write may still win, but never blocks the cell or splits its value.

use super::*;
use raft_once::{Once, OnceMap, Pending};

const CALLS: [&str; 3] = ["write", "claim", "get_or_init"];

async fn slow_one() -> u32 {
    tokio::time::sleep(ms(10)).await;
    1
}

#[tokio::test(start_paused = true)]
async fn cell_gets_one_value_wherever_a_call_is_dropped() {
    for caller in CALLERS {
        let fixture = Fixture::start(1, caller).await;
        for call in CALLS {
            for_each_point(async |point| {
                let id = format!("{caller:?} {call} at {point}");
                let cells = writers(&[fixture.node.clone(), fixture.witness.clone()], &id);
                let cell: &Once<u32> = &cells[0];
                let calling = async {
                    match call {
                        "write" => _ = cell.write(1).await.unwrap(),
                        "claim" => _ = cell.claim(1).await.unwrap(),
                        _ => _ = cell.get_or_init(slow_one).await.unwrap(),
                    }
                };
                let completed = drop_at(point, calling).await.is_some();
                let value = within(&id, PROMPTLY, cell.get_or_init(async || 2)).await;
                let value = *value.unwrap();
                assert!(value == 1 || !completed, "{id}");
                assert_eq!(agreed_value(&cells).await, value, "{id}");
                completed
            })
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn map_key_gets_one_value_wherever_a_call_is_dropped() {
    for caller in CALLERS {
        let fixture = Fixture::start(2, caller).await;
        for call in CALLS {
            for_each_point(async |point| {
                let id = format!("{caller:?} {call} at {point}");
                let map = OnceMap::<u32, u32>::writer(&fixture.node, id.as_str());
                let calling = async {
                    match call {
                        "write" => _ = map.write(7, 1).await.unwrap(),
                        "claim" => _ = map.claim(7, 1).await.unwrap(),
                        _ => _ = map.get_or_init(7, slow_one).await.unwrap(),
                    }
                };
                let completed = drop_at(point, calling).await.is_some();
                let value = within(&id, PROMPTLY, map.get_or_init(7, async || 2)).await;
                let value = value.unwrap();
                assert!(value == 1 || !completed, "{id}");
                let remote = OnceMap::<u32, u32>::reader(&fixture.witness, id.as_str());
                assert_eq!(remote.get(&7).await, Ok(Some(value)), "{id}");
                completed
            })
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn winner_learns_that_it_has_won_wherever_claim_pending_is_dropped() {
    for caller in CALLERS {
        let fixture = Fixture::start(3, caller).await;
        for kind in ["cell", "map", "expiring map"] {
            for_each_point(async |point| {
                let id = format!("{caller:?} {kind} at {point}");
                let cell = Once::<u32>::writer(&fixture.node, &*id);
                let map = match kind {
                    "map" => OnceMap::<u32, u32>::writer(&fixture.node, &*id),
                    _ => OnceMap::expiring(&fixture.node, &*id, Duration::from_secs(3_600)),
                };
                let claim = async |pending: &mut Pending<u32>| match kind {
                    "cell" => cell.claim_pending(pending).await.unwrap(),
                    _ => map.claim_pending(7, pending).await.unwrap(),
                };
                let (mut mine, mut other) = (Pending::from(1), Pending::from(1));
                let first = drop_at(point, claim(&mut mine)).await;
                let second = within(&id, PROMPTLY, claim(&mut mine)).await;
                assert!(second.is_won(), "{id}");
                assert!(first.iter().all(|first| *first == second), "{id}");
                let lost = claim(&mut other).await;
                assert!(!lost.is_won() && lost.version() == second.version(), "{id}");
                first.is_some()
            })
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_claim_wins_once_wherever_the_first_is_dropped() {
    for caller in CALLERS {
        let fixture = Fixture::start(4, caller).await;
        for kind in ["cell", "map", "expiring map"] {
            for_each_point(async |point| {
                let id = format!("{caller:?} {kind} at {point}");
                // Each claim has a new handle, because it is the node that remembers.
                let claim = async || {
                    let (node, hour) = (&fixture.node, Duration::from_secs(3_600));
                    let claim = match kind {
                        "cell" => Once::<u32>::writer(node, &*id).claim(1).await,
                        "map" => OnceMap::<u32, u32>::writer(node, &*id).claim(7, 1).await,
                        _ => {
                            OnceMap::<u32, u32>::expiring(node, &*id, hour)
                                .claim(7, 1)
                                .await
                        }
                    };
                    claim.unwrap().is_won()
                };

                let first = drop_at(point, claim()).await;
                let second = within(&id, PROMPTLY, claim()).await;
                assert!(first.unwrap_or(second), "{id}");
                assert_eq!(second, first.is_none(), "{id}");
                assert!(!claim().await, "{id}");
                first.is_some()
            })
            .await;
        }
    }
}
