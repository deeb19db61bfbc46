//! Tests that a ticket holder's actions are attributed to the ticket.

use std::fs::{self, File};

use tokio::time::Instant;

use super::*;
use crate::engine::state_machine::job::{JobCommand, JobId, JobStep, Slot};
use crate::engine::state_machine::{Proposal, SlotKey};
use crate::id::{ProposalId, Version};

/// Returns the request that reaches the leader when the ticket `maria` sends `body`.
fn enforced(body: RequestBody) -> RequestBody {
    let mut checked = ValidatedRequest {
        command: body.validate().unwrap(),
        body,
        hops_left: 0,
        deadline: Instant::now(),
        from: None,
        ticket: None,
    };
    let scope = TicketScope::admin().name("maria");
    enforce_scope(&mut checked, &scope, NodeId::from_u64(1)).unwrap();
    checked.body
}

fn commit(group: GroupId, op: Op) -> RequestBody {
    RequestBody::Commit(Command { group, op }.encode())
}

#[test]
fn operators_get_the_name_of_their_ticket_and_executors_keep_theirs() {
    let (id, seen) = (task::ClaimId([1; 16]), Version::ZERO);
    let task_commit = |step, by: &str| {
        let step = task::TaskCommand {
            task: "t".into(),
            id,
            by: by.into(),
            read_version: seen,
            at_ms: 0,
            step,
        };
        commit(GroupId::of_tasks("shop"), Op::Task(step))
    };
    let job_commit = |step, by: &str| {
        let step = JobCommand {
            job: JobId::NONE,
            id,
            by: by.into(),
            read_version: seen,
            at_ms: 0,
            step,
        };
        commit(GroupId::of_jobs("shop"), Op::JobStep(step))
    };
    let claim = task::TaskStep::Claim(task::TaskSpec::default());
    for (step, by) in [(task::TaskStep::Delete, "maria"), (claim, "host")] {
        assert_eq!(
            enforced(task_commit(step.clone(), "host")),
            task_commit(step, by)
        );
    }
    let (slot, attempt) = (Slot::Now(seen), 1);
    let claim = JobStep::Claim { slot, attempt };
    for (step, by) in [(JobStep::Delete, "maria"), (claim, "host")] {
        assert_eq!(
            enforced(job_commit(step.clone(), "host")),
            job_commit(step, by)
        );
    }
}

#[test]
fn audit_log_names_who_revokes_a_ticket_or_changes_voters() {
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
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let subscriber = tracing_subscriber::fmt().with_writer(File::create(&log).unwrap());
    let send_requests = || {
        enforced(set(tickets::group(), tickets::revoked_slot("web")));
        // The same slot key in another map is not a revocation.
        enforced(set(
            GroupId::of_map("m", "u64"),
            tickets::revoked_slot("key"),
        ));
        enforced(RequestBody::Members(MembersRequest::Replace("a".into())));
    };
    // tracing caches a callsite's interest on first use. Register the callsites now, or another
    // test could do so while this subscriber is active and leave them disabled.
    send_requests();
    tracing::subscriber::with_default(subscriber.finish(), send_requests);
    let output = fs::read_to_string(&log).unwrap();
    assert_eq!(output.matches(r#"by "maria""#).count(), 2, "{output}");
    assert!(
        output.contains(r#"revoke ticket "web" by "maria""#),
        "{output}"
    );
}
