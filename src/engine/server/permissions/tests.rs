//! Whose name stands under what the holder of a ticket does.

use std::fs::{self, File};

use tokio::time::Instant;

use super::*;
use crate::engine::state_machine::job::{JobCommand, JobId, JobStep, Slot};
use crate::engine::state_machine::{Proposal, SlotKey};
use crate::id::{ProposalId, Version};

/// What goes on to the leader when the ticket `maria` asks this.
fn limited(ask: Ask) -> Ask {
    let mut asked = CheckedAsk {
        command: ask.check().unwrap(),
        ask,
        hops_left: 0,
        deadline: Instant::now(),
        from: None,
        ticket: None,
    };
    let scope = TicketScope::admin().name("maria");
    limit(&mut asked, &scope, NodeId::from_u64(1)).unwrap();
    asked.ask
}

fn commit(group: GroupId, op: Op) -> Ask {
    Ask::Commit(Command { group, op }.encode())
}

#[test]
fn operators_get_the_name_of_their_ticket_and_executors_keep_theirs() {
    let (id, seen) = (task::ClaimId([1; 16]), Version::ZERO);
    let of_task = |step, by: &str| {
        let step = task::TaskCommand {
            task: "t".into(),
            id,
            by: by.into(),
            seen,
            at_ms: 0,
            step,
        };
        commit(GroupId::of_tasks("shop"), Op::Task(step))
    };
    let of_job = |step, by: &str| {
        let step = JobCommand {
            job: JobId::NONE,
            id,
            by: by.into(),
            seen,
            at_ms: 0,
            step,
        };
        commit(GroupId::of_jobs("shop"), Op::JobStep(step))
    };
    let claim = task::TaskStep::Claim(task::TaskSpec::default());
    for (step, by) in [(task::TaskStep::Delete, "maria"), (claim, "host")] {
        assert_eq!(limited(of_task(step.clone(), "host")), of_task(step, by));
    }
    let (slot, attempt) = (Slot::Now(seen), 1);
    let claim = JobStep::Claim { slot, attempt };
    for (step, by) in [(JobStep::Delete, "maria"), (claim, "host")] {
        assert_eq!(limited(of_job(step.clone(), "host")), of_job(step, by));
    }
}

#[test]
fn log_says_who_revokes_a_ticket_or_changes_the_voters() {
    let set = |group, slot: SlotKey| {
        let proposal = Proposal {
            id: ProposalId::new([0; 16], NodeId::from_u64(1), [0; 16], &[]),
            value: Vec::new().into(),
            proposed_at_ms: 0,
        };
        let name = None;
        let op = Op::Set {
            slot,
            proposal,
            name,
        };
        commit(group, op)
    };
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let subscriber = tracing_subscriber::fmt().with_writer(File::create(&log).unwrap());
    let ask = || {
        limited(set(tickets::group(), tickets::revoked("web")));
        // A key of another map may look the same.
        limited(set(GroupId::of_map("m", "u64"), tickets::revoked("key")));
        limited(Ask::Members(MembersAsk::Replace("a".into())));
    };
    // tracing keeps what it learns at the first use of a line. Another test must not be the first
    // while this one listens: the line would stay silent.
    ask();
    tracing::subscriber::with_default(subscriber.finish(), ask);
    let said = fs::read_to_string(&log).unwrap();
    assert_eq!(said.matches(r#"by "maria""#).count(), 2, "{said}");
    assert!(said.contains(r#"revoke ticket "web" by "maria""#), "{said}");
}
