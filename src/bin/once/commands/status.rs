//! `once status`: the health and connectivity of the voters, and the cluster's failure tolerance.
//!
//! It combines the leader's view of the members with a probe of each voter, and falls back to this
//! node's own view if no leader responds. Failure tolerance accounts for partial partitions.

mod moved_voters;
mod next_step;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use raft_once::admin::{
    BrokenLink, MemberRole, MemberStatus, NetworkStatus, VoterHealth, VoterStatus,
};
use raft_once::internal::{ALL_EMPTY_ADVICE, ReportedFault};
use serde_json::json;
use tokio::time::timeout;

use self::next_step::{Cause, Condition};
use super::members::{self, is_voter, members_json, require_cluster, role};
use super::outdated_ticket;
use crate::error::{ExitResult, FAILED, UNAVAILABLE};
use crate::output::node_status::{StatusView, millis};
use crate::output::{console, table};
use crate::store::TaskStore;
use crate::store::cluster::{Cluster, wait_for_connection_errors};

/// How long `status` waits for a quorum.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Show the status of the cluster. Exit with 0 if it can tolerate another failure.
///
/// Exit with 1 if another voter failure would stop all writes; a voter that is behind or cannot
/// fsync counts as failed. Exit with 69 if there is no quorum. In a single-voter cluster, exit
/// with 0 if that voter is healthy.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket status
  once --ticket-file ticket status --json")]
pub(super) struct StatusArgs;

/// Prints the health and connectivity of the voters. The exit code shows whether the cluster can
/// tolerate another failure.
pub(super) async fn status(store: &TaskStore, _: &StatusArgs) -> ExitResult {
    let cluster = require_cluster(store)?;
    cluster.network.dial_all_voters();

    // Retry, because one attempt can time out while this client is still checking a restored voter
    // for a split brain.
    let response = timeout(STATUS_TIMEOUT, members::list(cluster)).await;
    let listed = response.ok().and_then(Result::ok);

    // After this wait, each voter is normally either connected or has a known error.
    wait_for_connection_errors(cluster).await;
    moved_voters::dial(cluster, listed.as_deref().unwrap_or_default()).await;
    let (mut members, mut status) = with_health(cluster, listed).await;
    let reports = cluster.network.broken_links().await;
    let diverged = mark_diverged(
        &reports,
        members.as_deref_mut().unwrap_or_default(),
        &mut status,
    );
    let broken = broken_pairs(&status, reports);

    let (mut summary, mut code) = match &members {
        Some(members) => summarize_health(members, &broken, &status),
        None => (unavailable_reason(cluster, &status, &broken), UNAVAILABLE),
    };
    if !diverged.is_empty() {
        let names = console::escape(&Vec::from_iter(diverged).join(", "));
        summary = format!("voters have decided different values (stopped: {names}); {summary}");
        code = code.max(FAILED);
    }

    if console::is_json() {
        let mut object = json!(StatusView::of(&status));
        object["majority"] = members.is_some().into();
        object["members"] = members.map(|members| members_json(&members)).into();
        object["brokenLinks"] = broken
            .iter()
            .map(|link| json!({ "between": [link.from, link.to], "error": link.reason }))
            .collect();
        console::print_json(&object)?;
        return Ok(code);
    }

    let warnings = warnings(cluster, members.as_deref(), &status, &broken);
    let next = if let Some(cause) = summary.strip_suffix(ALL_EMPTY_ADVICE) {
        summary = cause.trim_end_matches([':', ' ']).into();
        Some(ALL_EMPTY_ADVICE.into())
    } else {
        choose_next_step(members.as_deref(), &status, &broken)
    };
    let next = match next {
        Some(step) if !summary.ends_with(&step) => format!("next: {}\n", console::escape(&step)),
        _ => String::new(),
    };
    let table = match members {
        Some(members) => leader_view_table(&members, &status),
        None => local_view_table(&status),
    };

    console::print(&format!("{table}{warnings}{summary}\n{next}"))?;
    Ok(code)
}

/// Returns the lines between the table and the summary.
fn warnings(
    cluster: &Cluster,
    members: Option<&[MemberStatus]>,
    status: &NetworkStatus,
    broken: &[BrokenLink],
) -> String {
    let broken = broken.iter().map(|link| {
        let BrokenLink {
            from, to, reason, ..
        } = link;
        let advice = if link.fault() == ReportedFault::NoAnswer {
            ". Let UDP packets of 1,228 bytes pass between them, both ways"
        } else {
            ""
        };
        format!("{from} and {to} do not reach each other: {reason}{advice}")
    });

    let reported = status.voters.iter().flat_map(|voter| {
        let health = voter.health.unwrap_or_default();
        let warnings = [health.clock_warning(), health.disk_warning()];
        let warnings = warnings.into_iter().flatten();
        warnings.map(|warning| format!("{}: {warning}", voter.name))
    });

    // The leader's view shows that a voter responds, but not that its disk works.
    let is_untested =
        |member: &&MemberStatus| member.error.is_none() && health_of(member, status).is_none();
    let voters = members.into_iter().flatten().filter(is_voter);
    let untested = voters.filter(is_untested).map(|member| {
        let name = &member.name;
        format!("{name}: its disk was not tested, because it has sent this client no report")
    });

    let ticket = members.and_then(|it| outdated_ticket::warning(&cluster.ticket_voters, it));

    let lines = broken.chain(reported).chain(untested).chain(ticket);
    lines.map(|line| console::escape(&line) + "\n").collect()
}

/// Returns what the operator should do next, if a voter needs attention.
fn choose_next_step(
    members: Option<&[MemberStatus]>,
    status: &NetworkStatus,
    broken: &[BrokenLink],
) -> Option<String> {
    match members {
        Some(members) => {
            let voters = members.iter().filter(is_voter);
            let voters = voters.map(|voter| {
                let condition = if awaits_replacement(voter, members) {
                    Condition::NoData
                } else {
                    member_condition(voter, status)
                };
                (&*voter.name, condition)
            });
            let step = next_step::with_leader(&voters.collect::<Vec<_>>());
            step.or_else(|| abandoned_learner_step(members))
        }
        // This node has stopped, and its failure message already contains the remedy.
        None if status.failure.is_some() => None,
        None => {
            let voters = status.voters.iter();
            let voters = voters.map(|voter| (&*voter.name, observed_condition(voter)));
            let cause = cause_without_leader(status, broken);
            next_step::without_leader(&voters.collect::<Vec<_>>(), cause)
        }
    }
}

fn cause_without_leader(status: &NetworkStatus, broken: &[BrokenLink]) -> Cause {
    let mut reports = status.voters.iter().filter_map(|voter| voter.health);

    if !status.waiting_for.is_empty() {
        Cause::Bootstrapping
    } else if !broken.is_empty() || reports.any(|health| health.is_disk_stalled) {
        Cause::Shown
    } else {
        Cause::Unknown
    }
}

/// Returns whether a running learner has the name of this missing voter, as after a replacement
/// that was interrupted.
fn awaits_replacement(voter: &MemberStatus, members: &[MemberStatus]) -> bool {
    let is_replacement = |member: &MemberStatus| {
        member.name == voter.name && member.role == MemberRole::Learner && is_running(member)
    };
    voter.error.is_some() && members.iter().any(is_replacement)
}

/// Returns how to remove a learner that is down although it was to replace a voter, as after the old
/// disk has returned during the copy.
fn abandoned_learner_step(members: &[MemberStatus]) -> Option<String> {
    let is_abandoned = |member: &&MemberStatus| {
        let mut voters = members.iter().filter(is_voter);
        let has_voter = voters.any(|voter| voter.name == member.name && is_running(voter));
        member.role == MemberRole::Learner && !is_running(member) && has_voter
    };

    let name = &members.iter().find(is_abandoned)?.name;
    Some(format!(
        "run `once members replace {name}`, which keeps the voter {name} and removes its learner"
    ))
}

/// Returns whether the leader replicates to this member, which may lag.
fn is_running(member: &MemberStatus) -> bool {
    member.error.is_none() || member.fault() == Some(ReportedFault::CatchingUp)
}

/// Returns a member's condition from the leader's report and, if that is inconclusive, from this
/// node's own view.
fn member_condition(member: &MemberStatus, status: &NetworkStatus) -> Condition {
    let Some(error) = &member.error else {
        return Condition::Voting;
    };
    if let Some(condition) = Condition::of_data_error(error) {
        return condition;
    }

    // A voter that lags is connected to the leader, even if this node does not reach it.
    if member.fault() == Some(ReportedFault::CatchingUp) {
        return Condition::Voting;
    }
    observed(member, status).map_or(Condition::Unreachable, observed_condition)
}

/// Returns this node's own view of a member.
fn observed<'a>(member: &MemberStatus, status: &'a NetworkStatus) -> Option<&'a VoterStatus> {
    status.voters.iter().find(|voter| voter.name == member.name)
}

fn observed_condition(voter: &VoterStatus) -> Condition {
    if !voter.linked {
        let error = voter.error.as_deref().unwrap_or_default();
        match ReportedFault::parse(error) {
            ReportedFault::Rejecting => Condition::Rejecting,
            _ => Condition::of_data_error(error).unwrap_or(Condition::Unreachable),
        }
    } else if voter.health.is_some_and(|health| health.is_state_corrupt) {
        Condition::Corrupt
    } else {
        Condition::Voting
    }
}

/// Removes the advice from an error about a voter's data, because the next step replaces it.
fn without_advice(error: &str) -> &str {
    match (Condition::of_data_error(error), error.split_once("; ")) {
        (Some(_), Some((cause, _))) => cause,
        _ => error,
    }
}

/// Returns the voters that another voter reports as diverged, and sets that report as their error.
/// A diverged voter has exited, so only the voters that were connected to it know the cause.
fn mark_diverged(
    reports: &[BrokenLink],
    members: &mut [MemberStatus],
    status: &mut NetworkStatus,
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for report in reports
        .iter()
        .filter(|report| report.fault() == ReportedFault::Diverged)
    {
        for member in members.iter_mut() {
            if member.name == report.to {
                member.error = Some(report.reason.clone());
            }
        }
        for voter in &mut status.voters {
            if voter.name == report.to {
                voter.error = Some(report.reason.clone());
            }
        }
        names.insert(report.to.clone());
    }
    names
}

/// Probes the voters and sets an error on each unhealthy member. Returns no members if the leader
/// is lost meanwhile, because without it a lagging voter could pass as healthy.
async fn with_health(
    cluster: &Cluster,
    members: Option<Vec<MemberStatus>>,
) -> (Option<Vec<MemberStatus>>, NetworkStatus) {
    let network = &cluster.network;
    let Some(mut members) = members else {
        return (None, NetworkStatus::refresh(network, true).await);
    };
    let Ok(status) = NetworkStatus::probe(network).await else {
        return (None, network.status());
    };

    for member in &mut members {
        if let Some(health) = health_of(member, &status) {
            // The voter's own report replaces the leader's verdict on lag, because the leader
            // judges by a count of entries, which a busy cluster can exceed.
            if member.fault() == Some(ReportedFault::CatchingUp) {
                member.error = None;
            }
            if let Some(fault) = health.fault() {
                member.error = Some(fault);
            }
        } else if member.error.is_some()
            && let Some(error) = observed(member, &status).and_then(|voter| voter.error.clone())
            && let Some(condition) = Condition::of_data_error(&error)
            && !(condition == Condition::NoData && member.fault() == Some(ReportedFault::NoData))
        {
            // Prefer this node's error if it is about the voter's data. The leader may not have
            // dialed the voter again since that voter restarted with unusable data. But only the
            // leader knows whether an empty voter is about to rejoin.
            member.error = Some(error);
        }
    }
    (Some(members), status)
}

fn health_of(member: &MemberStatus, status: &NetworkStatus) -> Option<VoterHealth> {
    let voter = status
        .voters
        .iter()
        .find(|voter| voter.node_id == Some(member.node_id))?;
    voter.health
}

/// Explains why no leader responded, based on this node's own connections.
fn unavailable_reason(cluster: &Cluster, status: &NetworkStatus, broken: &[BrokenLink]) -> String {
    if let Some(failure) = &status.failure {
        return failure.clone();
    }
    if !status.waiting_for.is_empty() {
        return status.waiting_for.clone();
    }

    let diagnosis = cluster.network.diagnose();
    let summary = console::escape(&diagnosis.summary());
    if diagnosis.is_quorum_linked() && !broken.is_empty() {
        format!("not all voters reach each other; {summary}")
    } else {
        summary
    }
}

/// Returns one entry for each pair of running voters that cannot reach each other.
fn broken_pairs(status: &NetworkStatus, links: Vec<BrokenLink>) -> Vec<BrokenLink> {
    let is_running = |name: &str| {
        status
            .voters
            .iter()
            .any(|voter| voter.name == name && voter.linked)
    };

    let mut pairs: Vec<BrokenLink> = Vec::new();
    for link in links {
        let is_duplicate = pairs
            .iter()
            .any(|pair| pair.from == link.to && pair.to == link.from);
        if !is_duplicate && is_running(&link.from) && is_running(&link.to) {
            pairs.push(link);
        }
    }
    pairs
}

/// Returns the summary of `once status`, and its exit code.
fn summarize_health(
    members: &[MemberStatus],
    broken: &[BrokenLink],
    status: &NetworkStatus,
) -> (String, u8) {
    let voters = members.iter().filter(is_voter);
    let total = voters.clone().count();

    let mut up = Vec::new();
    let mut down = 0;
    let mut doomed = 0;
    let mut without_dir = 0;
    let mut with_room = 0;
    let mut faults = Vec::new();
    for voter in voters {
        let name = voter.name.as_str();
        let health = health_of(voter, status);
        if voter.error.is_none() && health.is_none_or(|it| it.disk_room_bytes != Some(0)) {
            with_room += 1;
        }

        match health {
            _ if voter.error.is_none() => up.push(name),
            Some(health) if health.is_state_corrupt => {
                doomed += 1;
                faults.push(format!("{name} has a corrupt state"));
            }
            Some(health) if health.is_data_dir_missing => {
                doomed += 1;
                without_dir += 1;
                faults.push(format!("{name} has lost its data directory"));
            }
            Some(health) if health.is_disk_stalled => faults.push(format!("{name} cannot fsync")),
            Some(health) if health.is_behind => faults.push(format!("{name} is behind")),
            _ => match member_condition(voter, status) {
                Condition::Refused => faults.push(format!("{name} is refused because of its disk")),
                Condition::NoData => faults.push(format!("{name} has no data")),
                _ => down += 1,
            },
        }
    }

    if down > 0 {
        faults.insert(0, format!("{down} of {total} voters down"));
    } else if !broken.is_empty() {
        faults.push("not all voters reach each other".into());
    }
    let fault_list = console::escape(&faults.join(", "));

    let quorum = total / 2 + 1;
    if let Some(shortage) = disk_shortage(quorum, up.len(), with_room, doomed) {
        let others = if fault_list.is_empty() {
            "all voters are up"
        } else {
            &fault_list
        };
        return (format!("{others}, but {shortage}"), FAILED);
    }

    if fault_list.is_empty() {
        let text = match total {
            1 => "all voters are up, and there is only one: its loss stops all writes",
            _ => "all voters are up",
        };
        return (text.into(), 0);
    }

    // A doomed voter still votes, but may stop at any time.
    let (consequence, code) = if up.len() + doomed < quorum {
        ("writes are stalled", FAILED)
    } else if without_dir > 0 && with_room + doomed < quorum + without_dir {
        ("new data is refused", FAILED)
    } else if up.len() >= quorum && tolerates_another_failure(total, &up, broken) {
        ("writes go on", 0)
    } else {
        ("the next loss stops all writes", FAILED)
    };
    (format!("{fault_list}: {consequence}"), code)
}

/// Describes the full disks among the voters that are `up`, if they leave no failure to spare.
fn disk_shortage(
    quorum: usize,
    up: usize,
    with_room: usize,
    doomed: usize,
) -> Option<&'static str> {
    if up >= quorum && with_room + doomed < quorum {
        Some("too few disks have room: new data is refused")
    } else if up > quorum && with_room <= quorum {
        Some("a disk is full: the next loss stops new data")
    } else {
        None
    }
}

/// Returns whether, after the loss of any one voter in `up`, some remaining voter could still reach
/// a quorum.
fn tolerates_another_failure(voters: usize, up: &[&str], broken: &[BrokenLink]) -> bool {
    let reaches = |a: &str, b: &str| {
        let is_between = |link: &BrokenLink| {
            (link.from == a && link.to == b) || (link.from == b && link.to == a)
        };
        !broken.iter().any(is_between)
    };

    // A voter reaches itself, so each count includes the would-be leader.
    let quorum = voters / 2 + 1;
    up.iter().all(|lost| {
        let survivors = || up.iter().filter(|voter| *voter != lost);
        survivors()
            .any(|leader| survivors().filter(|voter| reaches(leader, voter)).count() >= quorum)
    })
}

const STATUS_HEADER: [&str; 7] = ["NAME", "ADDRESS", "ROLE", "LAG", "RTT", "FSYNC", "STATE"];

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

fn leader_view_table(members: &[MemberStatus], status: &NetworkStatus) -> String {
    let rows = members.iter().map(|member| {
        let state = member.error.as_deref().map_or("up", without_advice);
        let cells = [&*member.name, &member.addr, role(member), state];
        status_row(cells, health_of(member, status))
    });
    table::format(STATUS_HEADER, rows)
}

/// Renders the voters as this node sees them, for when no leader responds.
fn local_view_table(status: &NetworkStatus) -> String {
    let rows = status.voters.iter().map(|voter| {
        let fault = voter.health.and_then(|health| health.fault());
        let state = if voter.linked {
            fault.as_deref().unwrap_or("answers")
        } else {
            voter.error.as_deref().map_or("no link", without_advice)
        };
        status_row([&voter.name, &voter.addr, "voter", state], voter.health)
    });
    table::format(STATUS_HEADER, rows)
}

#[cfg(test)]
mod tests {
    use raft_once::internal::fixtures::{broken_link, member};

    use super::*;

    #[test]
    fn interrupted_replacement_is_recognized_by_its_learner() {
        let learner = |name| {
            let mut learner = member(name, None);
            learner.role = MemberRole::Learner;
            learner
        };
        let missing = member("c", Some("not linked"));

        assert!(awaits_replacement(&missing, &[learner("c")]));
        assert!(!awaits_replacement(&missing, &[learner("d")]));
        assert!(!awaits_replacement(&member("c", None), &[learner("c")]));
    }

    #[test]
    fn learner_that_is_catching_up_is_a_replacement_and_not_abandoned() {
        let missing = member("c", Some("not linked"));
        let mut learner = member("c", Some("catching up: 412 log entries behind"));
        learner.role = MemberRole::Learner;

        assert!(awaits_replacement(&missing, &[learner.clone()]));
        assert_eq!(
            abandoned_learner_step(&[missing.clone(), learner.clone()]),
            None
        );

        learner.error = Some("not linked".into());
        assert_eq!(abandoned_learner_step(&[missing, learner]), None);
    }

    #[test]
    fn learner_that_a_returning_disk_has_left_behind_gets_a_next_step() {
        let members = |name, error| {
            let mut learner = member(name, error);
            learner.role = MemberRole::Learner;
            [member("c", None), learner]
        };

        let step = abandoned_learner_step(&members("c", Some("not linked"))).unwrap();
        assert!(step.contains("`once members replace c`"), "{step}");
        assert_eq!(abandoned_learner_step(&members("c", None)), None);
        assert_eq!(
            abandoned_learner_step(&members("d", Some("not linked"))),
            None
        );
    }

    #[test]
    fn full_disk_counts_beside_other_faults() {
        let of_five = |up, with_room, doomed| disk_shortage(3, up, with_room, doomed);
        let next_loss = Some("a disk is full: the next loss stops new data");

        assert_eq!(of_five(5, 4, 0), None);
        assert_eq!(of_five(4, 4, 0), None);
        assert_eq!(of_five(4, 3, 0), next_loss);
        assert_eq!(of_five(4, 2, 1), next_loss);
        assert!(of_five(4, 2, 0).unwrap().ends_with("new data is refused"));
    }

    #[test]
    fn failure_tolerance_accounts_for_broken_links() {
        let broken = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter().map(|(from, to)| broken_link(from, to));
            pairs.collect::<Vec<_>>()
        };
        let three = ["a", "b", "c"];
        assert!(tolerates_another_failure(3, &three, &[]));
        assert!(!tolerates_another_failure(3, &three[1..], &[]));
        assert!(!tolerates_another_failure(
            3,
            &three,
            &broken(&[("a", "b")])
        ));
        let five = ["a", "b", "c", "d", "e"];
        assert!(
            tolerates_another_failure(5, &five[1..], &[])
                && !tolerates_another_failure(5, &five[2..], &[])
        );
        assert!(tolerates_another_failure(5, &five, &broken(&[("a", "b")])));
        assert!(!tolerates_another_failure(
            5,
            &five[1..],
            &broken(&[("b", "c"), ("c", "d"), ("b", "d")])
        ));
    }
}
