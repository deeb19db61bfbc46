//! The steps: what the program does to the cluster, and what the nodes must see as a result.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::cluster::{Cluster, OBSERVER, VOTERS, Views};
use super::node::WRITE_TIMEOUT_MS;
use super::protocol::{Decision, Request, Response};
use super::screen::Screen;

/// The result of the race. It must never change again.
struct Decided {
    value: String,
    decision: Decision,
    version: u64,
}

pub async fn run(screen: &Screen) -> Result<(), String> {
    screen.title("raft-once: three voters and an observer, four processes, one write-once cell");

    screen.step("Start the voters a, b, c and the observer");
    let mut cluster = Cluster::start(screen).await?;
    wait_until_connected(&mut cluster, 4).await?;
    screen.passed("all nodes are connected, and the cell is empty");

    screen.step("All four write the cell concurrently");
    let mut decided = race(&mut cluster, screen).await?;

    screen.step("Kill the leader; another voter writes");
    let leader = find_leader(&mut cluster).await?;
    screen.node(leader, "leads");
    let other = other_than(leader);
    cluster.kill(leader)?;
    write_to_decided_cell(&mut cluster, screen, other, &mut decided).await?;

    screen.step(&format!("Restart {leader}"));
    cluster.restart(leader).await?;
    wait_until_connected(&mut cluster, 4).await?;
    wait_for_agreement(&mut cluster, &mut decided).await?;
    screen.passed(&format!("{leader} is back and reads {:?}", decided.value));

    screen.step("Kill two voters; the third one writes");
    for voter in VOTERS.into_iter().filter(|voter| *voter != leader) {
        cluster.kill(voter)?;
    }
    write_without_quorum(&mut cluster, screen, leader, &decided).await?;

    screen.step("Kill the rest; restart all");
    cluster.kill(leader)?;
    cluster.kill(OBSERVER)?;
    for voter in VOTERS {
        cluster.restart(voter).await?;
    }
    cluster.start_observer().await?;
    wait_until_connected(&mut cluster, 4).await?;
    wait_for_agreement(&mut cluster, &mut decided).await?;
    screen.passed(&format!("all four still read {:?}", decided.value));
    write_to_decided_cell(&mut cluster, screen, OBSERVER, &mut decided).await?;

    screen.step("Shut all nodes down");
    cluster.stop().await?;
    screen.passed("all four processes exited with 0");
    screen.end();
    Ok(())
}

fn other_than(name: &str) -> &'static str {
    if VOTERS[0] == name {
        VOTERS[1]
    } else {
        VOTERS[0]
    }
}

/// Waits until all nodes are connected to all voters.
async fn wait_until_connected(cluster: &mut Cluster, nodes: usize) -> Result<Views, String> {
    let all_see_all = |views: &Views| {
        let mut all = views.values();
        let full = views.len() == nodes;
        full && all.all(|view| view.online && view.voters == VOTERS.len() && view.ready)
    };
    let expected = "all nodes online and connected to all voters";
    cluster.wait_until(expected, all_see_all).await
}

async fn race(cluster: &mut Cluster, screen: &Screen) -> Result<Decided, String> {
    let proposal = |name: &str| format!("{name} was first");
    let responses = cluster
        .request_all(|name| Request::Claim(proposal(name)))
        .await?;
    for (name, response) in &responses {
        let outcome = match response {
            Response::Won { version } => format!("won, at version {version}"),
            Response::Lost { winner } => format!("lost to {winner:?}"),
            other => format!("{other:?}"),
        };
        screen.node(
            name,
            &format!("claimed it with {:?}: {outcome}", proposal(name)),
        );
    }
    let won = responses
        .iter()
        .filter_map(|(name, response)| match response {
            Response::Won { version } => Some((*name, *version)),
            _ => None,
        });
    let won: Vec<(&str, u64)> = won.collect();
    let [(winner, won_at)] = won[..] else {
        return Err(format!("expected exactly one winner; saw {responses:?}"));
    };
    let value = proposal(winner);
    for (name, response) in responses.iter().filter(|(name, _)| **name != winner) {
        let lost = Response::Lost {
            winner: value.clone(),
        };
        if *response != lost {
            return Err(format!(
                "expected {lost:?} for {name}'s claim; saw {response:?}"
            ));
        }
    }
    let views = cluster
        .wait_until("four equal views of the decided cell", |views| {
            views.len() == 4 && views.values().all(|view| view.value.is_some()) && are_equal(views)
        })
        .await?;
    let Some(view) = views.values().next() else {
        return Err("expected four views; saw none".into());
    };
    let Some(decision) = view.decision.clone() else {
        return Err(format!("expected a decision; saw {view:?}"));
    };
    let is_same_winner = cluster.node_id(winner) == Some(&*decision.winner);
    if !is_same_winner || decision.version != won_at || view.value.as_ref() != Some(&value) {
        return Err(format!(
            "expected {value:?}, decided by {winner} at version {won_at}; saw {view:?}"
        ));
    }
    screen.passed(&format!(
        "{winner} won at version {won_at}, and all four see that; now at version {}",
        view.version
    ));
    Ok(Decided {
        value,
        decision,
        version: view.version,
    })
}

/// Returns whether all nodes see the same value, version and decision.
fn are_equal(views: &Views) -> bool {
    let seen = views.values();
    let seen: Vec<_> = seen.map(|v| (&v.value, v.version, &v.decision)).collect();
    seen.windows(2).all(|pair| pair[0] == pair[1])
}

/// Waits until all running nodes see the same, at the known version or a later one. Checks that the
/// value and its winner are unchanged.
async fn wait_for_agreement(cluster: &mut Cluster, decided: &mut Decided) -> Result<(), String> {
    let version = decided.version;
    let expected = format!("equal views at version {version} or later");
    let views = cluster.wait_until(&expected, |views| {
        are_equal(views) && views.values().all(|view| view.version >= version)
    });
    for (name, view) in &views.await? {
        let is_same = view.value.as_ref() == Some(&decided.value);
        if !is_same || view.decision.as_ref() != Some(&decided.decision) {
            return Err(format!(
                "expected {name} to see {:?}, {:?}; saw {view:?}",
                decided.value, decided.decision
            ));
        }
        decided.version = view.version;
    }
    Ok(())
}

/// Returns the Raft leader, as soon as all voters that know a leader name the same one.
async fn find_leader(cluster: &mut Cluster) -> Result<&'static str, String> {
    let named = |views: &Views| -> BTreeSet<String> {
        let voters = VOTERS.iter().filter_map(|name| views.get(name));
        voters.filter_map(|view| view.leader.clone()).collect()
    };
    let expected = "the voters to name one leader";
    let views = cluster
        .wait_until(expected, |views| named(views).len() == 1)
        .await?;
    let leader = named(&views).into_iter().next().unwrap_or_default();
    let leader = cluster.name_of(&leader);
    let voter = VOTERS.into_iter().find(|voter| *voter == leader);
    voter.ok_or_else(|| format!("expected a voter to lead; saw {leader}"))
}

async fn write_to_decided_cell(
    cluster: &mut Cluster,
    screen: &Screen,
    writer: &'static str,
    decided: &mut Decided,
) -> Result<(), String> {
    let started_at = Instant::now();
    let (value, before) = (format!("{writer} comes too late"), decided.version);
    screen.node(writer, &format!("writes {value:?}"));
    let written = match cluster.request(writer, Request::Write(value)).await? {
        Response::Written { version } if version > before => version,
        other => {
            return Err(format!(
                "expected {writer}'s write to be acknowledged at a version after {before}; \
                 saw {other:?}"
            ));
        }
    };
    let elapsed = started_at.elapsed().as_secs_f64();
    decided.version = written;
    wait_for_agreement(cluster, decided).await?;
    screen.passed(&format!(
        "acknowledged after {elapsed:.1} s, at version {written}, and ignored: still {:?}",
        decided.value
    ));
    Ok(())
}

async fn write_without_quorum(
    cluster: &mut Cluster,
    screen: &Screen,
    voter: &'static str,
    decided: &Decided,
) -> Result<(), String> {
    let started_at = Instant::now();
    let value = format!("{voter} is alone");
    screen.node(voter, &format!("writes {value:?}"));
    let response = cluster
        .request(voter, Request::Write(value.clone()))
        .await?;
    let elapsed = started_at.elapsed();
    if response != Response::Offline(value.clone()) {
        return Err(format!(
            "expected Offline and {value:?} back; saw {response:?}"
        ));
    }
    if elapsed > Duration::from_millis(WRITE_TIMEOUT_MS + 1_000) {
        return Err(format!(
            "expected Offline after the write timeout of {WRITE_TIMEOUT_MS} ms; saw it after {elapsed:?}"
        ));
    }
    let expected = format!("{voter} offline, its value as before");
    let as_before = |views: &Views| {
        views
            .get(voter)
            .is_some_and(|view| !view.online && view.value.as_ref() == Some(&decided.value))
    };
    cluster.wait_until(&expected, as_before).await?;
    screen.passed(&format!(
        "Offline after {:.1} s, {value:?} returned; the cell still reads {:?}",
        elapsed.as_secs_f64(),
        decided.value
    ));
    Ok(())
}
