//! Each kind of call keeps succeeding while far more arrive than the cluster serves, although the
//! callers have no timeout but the library's own. Each bound allows for the requests that its call
//! makes: from one for a claim to about eight for the first claim in a map.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::machines::{SimCluster, settings};
use crate::engine::peer::TicketScope;
use crate::{Network, Once, OnceMap, Reserve};

/// The requests per second that the voter can serve.
const CAPACITY: u32 = 300;
const OFFERED_PER_SECOND: u32 = 5 * CAPACITY;

/// Longer than the write timeout, so that the queue has reached its full length.
const WARM_UP_S: u32 = 7;
const MEASURED_S: u32 = 4;

#[derive(Clone, Serialize, Deserialize)]
struct Own(u32);

/// Returns how many calls succeed per second on an observer.
async fn goodput<F>(call: impl Fn(Network, u32) -> F) -> u32
where
    F: Future<Output = bool> + Send + 'static,
{
    let mut cluster = SimCluster::new(1);
    let voter = cluster.start_with('a', settings("a")).await.unwrap();
    cluster.ready('a').await;

    let ticket = voter.ticket_for(TicketScope::admin()).unwrap();
    let node = Network::join_simulated(ticket, &cluster.net).await.unwrap();
    assert!(node.ready().await);
    voter.server().unwrap().rate.set(Some(CAPACITY));

    // This shows the node the latency without load.
    Once::writer(&node, "first").write(0_u8).await.unwrap();

    let served = Arc::new(AtomicU32::new(0));
    let (began, mut calls) = (Instant::now(), JoinSet::new());
    for number in 0..OFFERED_PER_SECOND * (WARM_UP_S + MEASURED_S) {
        sleep_until(began + Duration::from_secs(number.into()) / OFFERED_PER_SECOND).await;
        if number == OFFERED_PER_SECOND * WARM_UP_S {
            served.store(0, Relaxed);
        }

        let (call, served) = (call(node.clone(), number), served.clone());
        calls.spawn(async move { served.fetch_add(call.await.into(), Relaxed) });
    }
    served.load(Relaxed) / MEASURED_S
}

fn cell(node: &Network, number: u32) -> Once<Own> {
    Once::writer(node, format!("cell {number}"))
}

#[tokio::test(start_paused = true)]
async fn claims_do_not_all_start_just_before_their_deadline() {
    let claim = async |node, number| cell(&node, number).claim(Own(number)).await.is_ok();
    let served = goodput(claim).await;
    assert!(served >= CAPACITY * 9 / 10, "{served}");
}

#[tokio::test(start_paused = true)]
async fn reads_of_empty_cells_wait_for_admission_once() {
    let read = async |node, number| cell(&node, number).read_linearizable().await.is_ok();
    let served = goodput(read).await;
    assert!(served >= CAPACITY / 3, "{served}");
}

#[tokio::test(start_paused = true)]
async fn check_of_a_new_map_overtakes_the_calls_that_need_it() {
    let reserve = async |node, key| {
        let map = OnceMap::<u32, u32>::writer(&node, "map");
        match map.try_reserve(key).await {
            Ok(Some(Reserve::Granted(reservation))) => reservation.commit(key).await.is_ok(),
            _ => false,
        }
    };
    let served = goodput(reserve).await;
    assert!(served >= CAPACITY / 10, "{served}");
}

#[tokio::test(start_paused = true)]
async fn checks_of_many_new_maps_leave_room_for_their_claims() {
    let claim = async |node, number| {
        let map = OnceMap::<u32, u32>::writer(&node, format!("map {number}"));
        map.claim(0, 0).await.is_ok()
    };
    let served = goodput(claim).await;
    assert!(served >= CAPACITY / 40, "{served}");
}
