//! `once members` and `once status`: who votes, who is up, and how operators change that.

use std::convert::Infallible;
use std::time::Duration;

use raft_once::{BrokenLink, MemberRole, MemberStatus, MembersError, NetworkStatus, VoterHealth};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::args::Common;
use crate::args::cluster::{MembersArgs, MembersVerb, SetVoters};
use crate::error::{ExitResult, FAILED, Problem, UNAVAILABLE};
use crate::output::node_status::{StatusView, millis};
use crate::output::{confirm, console};
use crate::store::TaskStore;
use crate::store::cluster::{Cluster, ask_again};

/// How long `status` waits until a majority answers.
const STATUS_WITHIN: Duration = Duration::from_secs(5);

/// How long `status` waits to learn why a voter does not answer.
const REASON_WITHIN: Duration = Duration::from_secs(1);

const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// When it is time to say why a change takes long.
const SAY_AFTER: Duration = Duration::from_secs(5);

/// The pause between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// How the leaders of all releases begin the error of a lagging member.
const CATCHES_UP: &str = "it catches up";

pub(crate) fn cluster(store: &TaskStore) -> Result<&Cluster, Problem> {
    match store {
        TaskStore::Cluster(cluster) => Ok(cluster),
        TaskStore::Local(_) => Err(Problem::usage(
            "this needs a cluster: name the file of a ticket with --ticket-file",
        )),
    }
}

pub(crate) async fn members(store: &TaskStore, common: &Common, args: &MembersArgs) -> ExitResult {
    let cluster = cluster(store)?;
    if let Some(MembersVerb::Set(args)) = &args.verb
        && !args.yes
        && confirm::is_interactive()
    {
        keeps_all_that_run(&cluster.network.members().await?, args)?;
    }
    let done = change(cluster, &args.verb);
    let slowly = async {
        sleep(SAY_AFTER).await;
        if args.verb.is_some() {
            let text =
                "new voters must answer, and get a copy of all data first; this can take long";
            console::note(common.json, text);
        }
        std::future::pending().await
    };
    let members = tokio::select! {
        members = done => members?,
        never = slowly => never,
        never = print_progress(cluster, &args.verb) => match never {},
    };
    if let Some(MembersVerb::Set(args)) = &args.verb
        && let Some(text) = elsewhere(&members, args)
    {
        console::note(common.json, &text);
    }
    console::result(common.json, &json(&members), || table(&members))
}

/// Prints on standard error how far the replacement voter has caught up, whenever that changes.
async fn print_progress(cluster: &Cluster, verb: &Option<MembersVerb>) -> Infallible {
    let Some(MembersVerb::Replace { name }) = verb else {
        return std::future::pending().await;
    };
    let mut printed = String::new();
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let status = NetworkStatus::refresh(&cluster.network, false).await;
        let voter = status.voters.iter().find(|voter| voter.name == *name);
        let health = voter.and_then(|voter| voter.health);
        let Some(health) = health.filter(|health| health.lag > 0) else {
            continue;
        };
        let progress = health.fault().unwrap_or_else(|| {
            let megabytes = health.received_bytes as f64 / 1e6;
            format!(
                "{megabytes:.1} MB received, {} log entries behind",
                health.lag
            )
        });
        if progress != printed {
            console::note(cluster.json, &format!("{name}: {progress}"));
            printed = progress;
        }
    }
}

/// A list that names only what is new would remove all others for good.
fn keeps_all_that_run(members: &[MemberStatus], args: &SetVoters) -> Result<(), Problem> {
    let is_named = |member: &MemberStatus| args.voters.iter().any(|(name, _)| *name == member.name);
    let runs = |member: &&MemberStatus| {
        member.error.is_none() && matches!(member.role, MemberRole::Leader | MemberRole::Voter)
    };
    let removed = members
        .iter()
        .filter(runs)
        .filter(|member| !is_named(member));
    let removed: Vec<&str> = removed.map(|member| member.name.as_str()).collect();
    if removed.is_empty() {
        return Ok(());
    }
    Err(Problem::usage(format!(
        "these voters run, and would be removed for good: {}. Name all voters that are to stay, or \
         add --yes",
        removed.join(", ")
    )))
}

/// The voters of a list that are at another port. A voter tells its address when it starts, so the
/// list does not change it.
fn elsewhere(members: &[MemberStatus], args: &SetVoters) -> Option<String> {
    let port = |addr: &str| addr.rsplit_once(':').map(|(_, port)| port.to_owned());
    let moved = args.voters.iter().filter_map(|(name, addr)| {
        let member = members.iter().find(|member| member.name == *name)?;
        let is_there = port(&member.addr) == port(addr);
        (!is_there).then(|| format!("{name} is at {}, not at {addr}", member.addr))
    });
    let moved: Vec<String> = moved.collect();
    (!moved.is_empty()).then(|| {
        format!(
            "{}: to move a voter, start it with its new address",
            moved.join("; ")
        )
    })
}

async fn change(
    cluster: &Cluster,
    verb: &Option<MembersVerb>,
) -> Result<Vec<MemberStatus>, MembersError> {
    let network = &cluster.network;
    let change = || async {
        match verb {
            None => network.members().await,
            Some(MembersVerb::Set(args)) => network.set_voters(args.voters.clone()).await,
            Some(MembersVerb::Replace { name }) => network.replace_voter(name).await,
        }
    };
    ask_again(cluster.answer_within, MembersError::Offline, change).await
}

const HEAD: [&str; 4] = ["NAME", "ADDRESS", "ROLE", "STATE"];

fn role(member: &MemberStatus) -> &'static str {
    match member.role {
        MemberRole::Leader => "leader",
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
        MemberRole::Guest => "guest",
        _ => "unknown",
    }
}

fn table(members: &[MemberStatus]) -> String {
    let rows = members.iter().map(|member| {
        let state = member.error.as_deref().unwrap_or("up");
        [&*member.name, &member.addr, role(member), state].map(String::from)
    });
    console::plain_table(HEAD, rows)
}

fn json(members: &[MemberStatus]) -> Vec<Value> {
    let members = members.iter().map(|member| {
        json!({
            "name": member.name,
            "nodeId": member.node_id.to_string(),
            "address": member.addr,
            "role": role(member),
            "up": member.error.is_none(),
            "error": member.error,
        })
    });
    members.collect()
}

/// How the voters see each other. The exit code tells whether one more of them may be lost.
pub(crate) async fn status(store: &TaskStore, common: &Common) -> ExitResult {
    let cluster = cluster(store)?;
    let answer = timeout(STATUS_WITHIN, cluster.network.members()).await;
    // Each voter is linked then, or it is known why not.
    wait_for_reasons(cluster).await;
    let (members, seen) = with_health(cluster, answer.ok().and_then(Result::ok)).await;
    let broken = broken_pairs(&seen, cluster.network.broken_links().await);
    let (summary, code) = match (&members, &seen.failure) {
        (Some(members), _) => summary(members, &broken, &seen),
        (None, Some(failure)) => (failure.clone(), UNAVAILABLE),
        (None, None) if !seen.waiting_for.is_empty() => (seen.waiting_for.clone(), UNAVAILABLE),
        (None, None) => (why_unavailable(&seen), UNAVAILABLE),
    };
    if common.json {
        let status = StatusView::of(&seen);
        let mut all = serde_json::to_value(status).expect("texts and numbers are JSON");
        all["majority"] = members.is_some().into();
        all["members"] = members.map(|members| json(&members)).into();
        let broken = broken.iter();
        let broken =
            broken.map(|link| json!({ "between": [link.from, link.to], "error": link.reason }));
        all["brokenLinks"] = broken.collect();
        console::print_json(&all)?;
        return Ok(code);
    }
    let table = match members {
        Some(members) => seen_by_leader(&members, &seen),
        None => seen_from_here(&seen),
    };
    let broken = broken.iter().map(|link| {
        let (from, to, reason) = (&link.from, &link.to, &link.reason);
        let advice = if reason.contains("no answer") {
            ". Let UDP packets of 1,228 bytes pass between them, both ways"
        } else {
            ""
        };
        let text = format!("{from} and {to} do not reach each other: {reason}{advice}");
        console::plain(&text) + "\n"
    });
    let broken: String = broken.collect();
    console::print(&format!("{table}{broken}{summary}\n"))?;
    Ok(code)
}

/// Tests the voters, and gives each member that fails an error. The members are dropped if the leader
/// is lost meanwhile, because without it a lagging voter could pass.
async fn with_health(
    cluster: &Cluster,
    members: Option<Vec<MemberStatus>>,
) -> (Option<Vec<MemberStatus>>, NetworkStatus) {
    let network = &cluster.network;
    let Some(mut members) = members else {
        return (None, NetworkStatus::refresh(network, true).await);
    };
    let Ok(seen) = NetworkStatus::probe(network).await else {
        return (None, network.status());
    };
    for member in &mut members {
        if let Some(health) = health_of(member, &seen) {
            // The leader judges lag by a count of entries, which a busy cluster can exceed.
            let is_other = |error: &String| !error.starts_with(CATCHES_UP);
            member.error = health.fault().or(member.error.take().filter(is_other));
        }
    }
    (Some(members), seen)
}

fn health_of(member: &MemberStatus, seen: &NetworkStatus) -> Option<VoterHealth> {
    let mut voters = seen.voters.iter();
    voters
        .find(|voter| voter.node_id == Some(member.node_id))?
        .health
}

fn why_unavailable(seen: &NetworkStatus) -> String {
    let linked = seen.voters.iter().filter(|voter| voter.linked).count();
    if linked > seen.voters.len() / 2 {
        seen.with_delays("a quorum is connected, but no leader responds in time")
    } else {
        "no majority of the voters answers".into()
    }
}

/// One entry for each two voters that run and do not reach each other.
fn broken_pairs(seen: &NetworkStatus, links: Vec<BrokenLink>) -> Vec<BrokenLink> {
    let runs = |name: &str| {
        seen.voters
            .iter()
            .any(|voter| voter.name == name && voter.linked)
    };
    let mut pairs: Vec<BrokenLink> = Vec::new();
    for link in links {
        let is_known = pairs
            .iter()
            .any(|known| known.from == link.to && known.to == link.from);
        if !is_known && runs(&link.from) && runs(&link.to) {
            pairs.push(link);
        }
    }
    pairs
}

fn summary(members: &[MemberStatus], broken: &[BrokenLink], seen: &NetworkStatus) -> (String, u8) {
    let is_voter =
        |member: &&MemberStatus| matches!(member.role, MemberRole::Leader | MemberRole::Voter);
    let voters = members.iter().filter(is_voter);
    let all = voters.clone().count();
    let mut up = Vec::new();
    let mut down = 0;
    let mut troubles = Vec::new();
    for voter in voters {
        let name = voter.name.as_str();
        match health_of(voter, seen) {
            _ if voter.error.is_none() => up.push(name),
            Some(health) if health.is_disk_stalled => troubles.push(format!("{name} cannot fsync")),
            Some(health) if health.is_behind => troubles.push(format!("{name} is behind")),
            _ => down += 1,
        }
    }
    if down > 0 {
        troubles.insert(0, format!("{down} of {all} voters down"));
    } else if !broken.is_empty() {
        troubles.push("not all voters reach each other".into());
    }
    let trouble = console::plain(&troubles.join(", "));
    match all {
        1 if trouble.is_empty() => {
            let text = "all voters are up, and there is only one: its loss stops all writes";
            (text.into(), 0)
        }
        _ if trouble.is_empty() => ("all voters are up".into(), 0),
        _ if up.len() <= all / 2 => (format!("{trouble}: writes are stalled"), FAILED),
        _ if can_lose_one(all, &up, broken) => (format!("{trouble}: writes go on"), 0),
        _ => (format!("{trouble}: the next loss stops all writes"), FAILED),
    }
}

/// Whether one of the voters that are `up` still reaches a majority, whichever other one is lost.
fn can_lose_one(voters: usize, up: &[&str], broken: &[BrokenLink]) -> bool {
    let reaches = |one: &str, other: &str| {
        let is_between = |link: &BrokenLink| {
            (link.from == one && link.to == other) || (link.from == other && link.to == one)
        };
        !broken.iter().any(is_between)
    };
    up.iter().all(|lost| {
        let left = || up.iter().filter(|voter| *voter != lost);
        left().any(|leader| left().filter(|voter| reaches(leader, voter)).count() > voters / 2)
    })
}

/// Waits briefly until this node knows why it does not reach a voter.
async fn wait_for_reasons(cluster: &Cluster) {
    let until = Instant::now() + REASON_WITHIN;
    loop {
        let status = cluster.network.status();
        let mut voters = status.voters.iter();
        let is_open = voters.any(|voter| !voter.linked && voter.error.is_none());
        if !is_open || Instant::now() >= until {
            return;
        }
        sleep(LOOK_AGAIN).await;
    }
}

const STATUS_HEAD: [&str; 7] = ["NAME", "ADDRESS", "ROLE", "LAG", "RTT", "FSYNC", "STATE"];

fn status_row([name, addr, role, state]: [&str; 4], health: Option<VoterHealth>) -> [String; 7] {
    let time = |time: Option<Duration>| Some(format!("{:.1}ms", millis(time?)));
    let [lag, round_trip, fsync] = [
        health.map(|health| health.lag.to_string()),
        health.and_then(|health| time(health.round_trip)),
        health.and_then(|health| time(health.fsync)),
    ]
    .map(|cell| cell.unwrap_or_else(|| "-".into()));
    [name, addr, role, &lag, &round_trip, &fsync, state].map(String::from)
}

fn seen_by_leader(members: &[MemberStatus], seen: &NetworkStatus) -> String {
    let rows = members.iter().map(|member| {
        let state = member.error.as_deref().unwrap_or("up");
        let cells = [&*member.name, &member.addr, role(member), state];
        status_row(cells, health_of(member, seen))
    });
    console::plain_table(STATUS_HEAD, rows)
}

fn seen_from_here(status: &NetworkStatus) -> String {
    let rows = status.voters.iter().map(|voter| {
        let fault = voter.health.and_then(|health| health.fault());
        let state = if voter.linked {
            fault.as_deref().unwrap_or("answers")
        } else {
            voter.error.as_deref().unwrap_or("no link")
        };
        status_row([&voter.name, &voter.addr, "voter", state], voter.health)
    });
    console::plain_table(STATUS_HEAD, rows)
}

#[cfg(test)]
mod tests {
    use raft_once::internal::fixtures::{broken_link, member};

    use super::*;

    #[test]
    fn list_without_a_voter_that_runs_is_asked_about() {
        let members = [
            member("a", None),
            member("b", None),
            member("c", Some("down")),
        ];
        let set = |names: &[&str]| SetVoters {
            voters: names
                .iter()
                .map(|name| (name.to_string(), String::new()))
                .collect(),
            yes: false,
        };
        assert_eq!(keeps_all_that_run(&members, &set(&["a", "b", "d"])), Ok(()));
        let refused = keeps_all_that_run(&members, &set(&["a"])).unwrap_err();
        assert!(
            refused.message.contains("for good: b."),
            "{}",
            refused.message
        );
    }

    #[test]
    fn next_loss_stops_writes_if_the_rest_does_not_reach_each_other() {
        let broken = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter().map(|(from, to)| broken_link(from, to));
            pairs.collect::<Vec<_>>()
        };
        let three = ["a", "b", "c"];
        assert!(can_lose_one(3, &three, &[]));
        assert!(!can_lose_one(3, &three[1..], &[]));
        assert!(!can_lose_one(3, &three, &broken(&[("a", "b")])));
        let five = ["a", "b", "c", "d", "e"];
        assert!(can_lose_one(5, &five[1..], &[]) && !can_lose_one(5, &five[2..], &[]));
        assert!(can_lose_one(5, &five, &broken(&[("a", "b")])));
        assert!(!can_lose_one(
            5,
            &five[1..],
            &broken(&[("b", "c"), ("c", "d"), ("b", "d")])
        ));
    }
}
