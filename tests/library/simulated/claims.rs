//! Exactly one claimant wins, and every claimant gets the correct result, whichever messages are
//! lost.

use crate::support::simulated::*;
use futures::future::join_all;
use raft_once::testing::SimNet;
use raft_once::{Claim, Network, Once, OnceError, OnceWriter, Pending, Version};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

/// Retries one proposal until it has a result.
async fn claim_with_retries(cell: &OnceWriter<u32>, value: impl Into<Pending<u32>>) -> Claim<u32> {
    let mut pending = value.into();
    let retrying = async {
        loop {
            match cell.claim_pending(&mut pending).await {
                Err(OnceError::Offline(_)) => {}
                result => return result.expect("a claim ends with a result or with Offline"),
            }
        }
    };
    within("the result of a claim", 4 * STEP_TIMEOUT, retrying).await
}

/// Makes a claim that must fail with `Offline`.
async fn offline(cell: &OnceWriter<u32>, value: u32) -> Pending<u32> {
    let started = Instant::now();
    let mut pending = Pending::from(value);
    let result = cell.claim_pending(&mut pending).await;
    assert!(matches!(result, Err(OnceError::Offline(_))), "{result:?}");
    assert!(
        started.elapsed() <= WRITE_TIMEOUT + ms(100),
        "{:?}",
        started.elapsed()
    );
    assert_eq!(*pending.value(), value);
    pending
}

fn winning_version(cell: &OnceWriter<u32>) -> Version {
    cell.decision().expect("decided").version
}

/// Asserts that exactly one of the results is `Won`, that the others name its value, and that all
/// agree with the cell. `proposed` has the value of each claim.
fn assert_one_winner(cell: &OnceWriter<u32>, proposed: &[u32], results: &[Claim<u32>]) {
    let value = cell.read().expect("decided");
    let decided = winning_version(cell);
    let mut winners = Vec::new();
    for (mine, result) in proposed.iter().zip(results) {
        match result {
            Claim::Won(version) => {
                assert_eq!((*mine, *version), (value, decided));
                winners.push(*mine);
            }
            Claim::Lost {
                winner,
                version,
                offered,
                ..
            } => assert_eq!((*winner, *version, *offered), (value, decided, *mine)),
        }
    }
    assert_eq!(winners, [value], "exactly one claim wins: {results:?}");
}

#[tokio::test(start_paused = true)]
async fn one_of_32_claimants_on_4_nodes_wins_and_the_others_learn_the_winner() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for (round, delay) in [0, 1, 20, 100].into_iter().enumerate() {
        cluster.net.set_delay(ms(0), ms(delay));
        let id = format!("slot {round}");
        let claims = (0..32_u32).map(|n| {
            let cell = Once::<u32>::writer(&nodes[n as usize % 4], &id);
            tokio::spawn(async move { cell.claim(n).await.unwrap() })
        });
        let results = within("all results", STEP_TIMEOUT, join_all(claims)).await;
        let results: Vec<_> = results.into_iter().map(Result::unwrap).collect();
        let cells = writers(&nodes, &id);
        agreed_value(&cells).await;
        let proposed: Vec<u32> = (0..32).collect();
        assert_one_winner(&cells[0], &proposed, &results);
    }
}

/// What happens to the claimant's node while its claim is in flight.
#[derive(Clone, Copy, Debug)]
enum Fault {
    ResponsesLost,
    InboundCut,
    Isolated,
}

fn inject(net: &SimNet, nodes: &[Network], victim: usize, fault: Fault) {
    let victim = nodes[victim].local_addr();
    let others = nodes
        .iter()
        .map(Network::local_addr)
        .filter(|other| *other != victim);
    match fault {
        Fault::Isolated => net.isolate(victim),
        Fault::ResponsesLost => others.for_each(|other| net.drop_replies(other, victim)),
        Fault::InboundCut => others.for_each(|other| net.cut_one_way(other, victim)),
    }
}

/// Each node in turn claims without a rival, and suffers the fault at many points of its claim. The
/// fault ends before the connections time out, after that, or after the claim's deadline. However
/// often the claim is retried, it must win at the version at which the cell was decided.
async fn assert_sole_claimant_wins(fault: Fault) {
    for node in 0..4 {
        let cluster = Cluster::start(1, 3).await;
        let nodes = cluster.with_observer().await;
        for fault_after_ms in [1, 15, 35, 55, 75, 95, 115] {
            for healed_after in [1_000, 2_500, 7_000] {
                cluster.net.set_delay(ms(10), ms(10));
                let case =
                    format!("{fault:?}, node {node}, {fault_after_ms} ms, {healed_after} ms");
                let cells = writers(&nodes, &case);
                all_online(&cells).await;
                let cell = cells[node].clone();
                let claim = tokio::spawn(async move { claim_with_retries(&cell, 1).await });
                tokio::time::sleep(ms(fault_after_ms)).await;
                inject(&cluster.net, &nodes, node, fault);
                tokio::time::sleep(ms(healed_after)).await;
                cluster.net.heal_all();
                let result = claim.await.expect("a result");
                agreed_value(&cells).await;
                assert_eq!(result, Claim::Won(winning_version(&cells[0])), "{case}");
                cluster.net.set_delay(ms(0), ms(0));
                cluster.heal().await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn claim_whose_responses_are_lost_still_reports_that_it_won() {
    assert_sole_claimant_wins(Fault::ResponsesLost).await;
}

#[tokio::test(start_paused = true)]
async fn claimant_that_receives_nothing_still_learns_that_it_won() {
    assert_sole_claimant_wins(Fault::InboundCut).await;
}

#[tokio::test(start_paused = true)]
async fn partitioned_claimant_still_learns_that_it_won() {
    assert_sole_claimant_wins(Fault::Isolated).await;
}

#[tokio::test(start_paused = true)]
async fn claimant_under_faults_and_its_rival_agree_on_the_winner() {
    let mut won = [0, 0];
    for fault in [Fault::ResponsesLost, Fault::InboundCut, Fault::Isolated] {
        for node in 0..4 {
            let cluster = Cluster::start(1, 3).await;
            let nodes = cluster.with_observer().await;
            for fault_after_ms in [1, 15, 35, 55, 75, 95, 115] {
                cluster.net.set_delay(ms(10), ms(10));
                let case = format!("{fault:?}, node {node}, {fault_after_ms} ms");
                let cells = writers(&nodes, &case);
                all_online(&cells).await;
                let cell = cells[node].clone();
                let claim = tokio::spawn(async move { claim_with_retries(&cell, 1).await });
                tokio::time::sleep(ms(fault_after_ms)).await;
                inject(&cluster.net, &nodes, node, fault);
                let rival = claim_with_retries(&cells[(node + 1) % 3], 2).await;
                tokio::time::sleep(ms(7_000)).await;
                cluster.net.heal_all();
                let results = [claim.await.expect("a result"), rival];
                agreed_value(&cells).await;
                assert_one_winner(&cells[0], &[1, 2], &results);
                won[usize::from(results[1].is_won())] += 1;
                cluster.net.set_delay(ms(0), ms(0));
                cluster.heal().await;
            }
        }
    }
    assert!(
        won.iter().all(|won| *won > 0),
        "faults came both before and after the commit: {won:?}"
    );
}

/// Commits a claim of node `n`, which receives no response.
async fn commit_without_response(
    cluster: &Cluster,
    nodes: &[Network],
    cells: &[OnceWriter<u32>],
    n: usize,
) -> Pending<u32> {
    all_online(cells).await;
    inject(&cluster.net, nodes, n, Fault::InboundCut);
    let pending = offline(&cells[n], 1).await;
    let others: Vec<_> = (0..3)
        .filter(|other| *other != n)
        .map(|o| cells[o].clone())
        .collect();
    assert_eq!(agreed_value(&others).await, 1, "it is committed");
    assert_eq!(cells[n].read(), None, "and the claimant does not know");
    pending
}

#[tokio::test(start_paused = true)]
async fn pending_claim_that_was_committed_reports_that_it_won() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let cells = writers(&nodes, "the same handle");
    let pending = commit_without_response(&cluster, &nodes, &cells, 3).await;
    let rival = claim_with_retries(&cells[0], 2).await;
    cluster.heal().await;
    let claim = claim_with_retries(&cells[3], pending).await;
    assert_one_winner(&cells[1], &[1, 2], &[claim, rival]);

    // Any handle in the process will do, a new one, and one of another node.
    for other in [3, 1] {
        let cells = writers(&nodes, &format!("through node {other}"));
        let pending = commit_without_response(&cluster, &nodes, &cells, 3).await;
        cluster.heal().await;
        let new = Once::<u32>::writer(&nodes[other], format!("through node {other}"));
        let claim = claim_with_retries(&new, pending).await;
        assert_eq!(claim, Claim::Won(winning_version(&cells[0])));
    }
}

#[tokio::test(start_paused = true)]
async fn pending_claim_that_was_never_sent_wins_or_loses_as_it_happens() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for node in 0..4 {
        for contended in [false, true] {
            let cells = writers(&nodes, &format!("node {node}, contended: {contended}"));
            all_online(&cells).await;
            cluster.net.isolate(nodes[node].local_addr());
            let mut pending = offline(&cells[node], 1).await;
            // A retry fails too while the node is partitioned.
            let retry = cells[node].claim_pending(&mut pending).await;
            assert!(matches!(retry, Err(OnceError::Offline(_))), "{retry:?}");
            let rival = if contended {
                Some(claim_with_retries(&cells[(node + 1) % 3], 2).await)
            } else {
                None
            };
            cluster.heal().await;
            let claim = claim_with_retries(&cells[node], pending).await;
            assert_eq!(agreed_value(&cells).await, if contended { 2 } else { 1 });
            match rival {
                Some(rival) => assert_one_winner(&cells[node], &[1, 2], &[claim, rival]),
                None => assert_one_winner(&cells[node], &[1], &[claim]),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn value_taken_out_of_a_pending_claim_is_a_new_proposal() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let cells = writers(&nodes, "cell");
    let pending = commit_without_response(&cluster, &nodes, &cells, 3).await;
    cluster.heal().await;
    let value = pending.into_value();
    match claim_with_retries(&cells[3], value).await {
        Claim::Lost {
            winner,
            version,
            offered,
            ..
        } => assert_eq!(
            (winner, version, offered),
            (1, winning_version(&cells[0]), 1)
        ),
        won => panic!("the old proposal won, not this one: {won:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn pending_claim_on_another_cell_is_a_new_proposal() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let cells = writers(&nodes, "first");
    let pending = commit_without_response(&cluster, &nodes, &cells, 3).await;
    cluster.heal().await;
    let others = writers(&nodes, "second");
    assert!(claim_with_retries(&others[0], 5).await.version() > Version::ZERO);
    match claim_with_retries(&others[3], pending).await {
        Claim::Lost { winner, .. } => assert_eq!(winner, 5),
        won => panic!("nothing that happened in the first cell counts here: {won:?}"),
    }
}

/// Injects random partitions and delays for a while, then heals all partitions.
async fn inject_random_faults(net: SimNet, nodes: Vec<Network>, mut rng: StdRng) {
    for _ in 0..rng.random_range(3..16) {
        let a = rng.random_range(0..nodes.len());
        let b = (a + rng.random_range(1..nodes.len())) % nodes.len();
        let (a, b) = (nodes[a].local_addr(), nodes[b].local_addr());
        match rng.random_range(0..8) {
            0 | 1 => net.cut(a, b),
            2 => net.cut_one_way(a, b),
            3 => net.isolate(a),
            4 => net.drop_replies(a, b),
            5 => net.heal(a, b),
            6 => net.heal_all(),
            _ => net.set_delay(ms(0), ms(rng.random_range(0..60))),
        }
        let interval_ms = if rng.random_bool(0.5) {
            rng.random_range(0..200)
        } else {
            rng.random_range(0..3_000)
        };
        tokio::time::sleep(ms(interval_ms)).await;
    }
    net.heal_all();
}

/// Claims each of two cells from all four nodes, some of which make two claims.
async fn claim_under_random_faults(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let cluster = Cluster::start(seed, 3).await;
    let nodes = cluster.with_observer().await;
    cluster.net.set_delay(ms(0), ms(rng.random_range(0..20)));
    let chaos = StdRng::seed_from_u64(rng.random());
    let chaos = tokio::spawn(inject_random_faults(
        cluster.net.clone(),
        nodes.clone(),
        chaos,
    ));
    let mut claims = Vec::new();
    for cell in 0..2 {
        for n in 0..6_u32 {
            let cell = Once::<u32>::writer(&nodes[n as usize % 4], format!("cell {cell}"));
            let delay = ms(rng.random_range(0..8_000));
            claims.push(tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                claim_with_retries(&cell, n).await
            }));
        }
    }
    let results = join_all(claims).await;
    let results: Vec<_> = results
        .into_iter()
        .map(|result| result.expect("a result"))
        .collect();
    within("the end of the faults", 4 * STEP_TIMEOUT, chaos)
        .await
        .unwrap();
    cluster.net.heal_all();
    let proposed: Vec<u32> = (0..6).collect();
    for (cell, results) in results.chunks(6).enumerate() {
        let cells = writers(&nodes, &format!("cell {cell}"));
        let value = agreed_value(&cells).await;
        assert_one_winner(&cells[0], &proposed, results);
        for cell in &cells {
            assert_eq!(cell.read_linearizable().await, Ok(Some(value)));
        }
    }
}

#[test]
fn one_claim_wins_each_cell_under_random_delays_and_partitions() {
    for_seeds(0..50, claim_under_random_faults);
}
